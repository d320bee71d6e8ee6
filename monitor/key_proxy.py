"""Forwards the requests of the page that involve keys to the nodes.

    GET /api/keys                  like GET /keys of a node
    GET /api/key/history           like GET /history
    GET /api/key/usage             like GET /usage
    GET /api/key/tapes?prefix=P…   the last number of each of these tapes, as the results of a transaction
    GET /api/key/token             like GET /auth/self
    GET /api/key?key=K             the bytes of a value, with the key's remaining TTL in Vaultdb-Ttl-Ms
    PUT, DELETE /api/key?key=K     requires If-Match, and the setting `monitor.writes`
    GET /api/load                  the load of all nodes (vaultdb.health.load), and in `missing` why some gave none

Each request carries the token of the logged-in user. The monitor's own token is never used here. The header
Vaultdb-Node names the node that answered.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Awaitable, Callable, Mapping
from urllib.parse import parse_qsl, quote, urlencode

from monitor import limits, same_site
from monitor.collector import Collector, TrackedNode
from monitor.logins import LoginSessions
from vaultdb.client.node_http import Response
from vaultdb.errors import BadRequest, Busy, Forbidden, Unavailable, Unknown
from vaultdb.health import load
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import hosts
from vaultdb.net.tls import trust_of

PageResponse = tuple[int, list[tuple[bytes, bytes]], bytes]
"""The status, headers and body of a response to the browser."""

VALUE = "/api/key"
_TAPES = "/api/key/tapes"
_LOAD = "/api/load"
_ROUTES = {
    "/api/keys": "/keys",
    "/api/key/history": "/history",
    "/api/key/usage": "/usage",
    "/api/key/token": "/auth/self",
}
PATHS = frozenset((VALUE, _TAPES, _LOAD, *_ROUTES))

_NO_TOKEN = "none"
"""A placeholder token that is sent to clusters that require no tokens. Without it, a forwarded request could get the
rights of the monitor's own client certificate.
"""
_FORWARDED_HEADERS = (
    "content-type",
    "etag",
    "retry-after",
    "vaultdb-revision",
    "vaultdb-lease",
    "vaultdb-consistency",
    "vaultdb-node",
)
_PROXY_HEADERS = (b"forwarded", b"x-forwarded-for", b"x-real-ip", b"via")
"""Headers which show that a request came through a proxy, so that the client may not be local."""


class KeyProxy:
    """Checks and forwards requests for keys, at most `limits.KEY_REQUESTS_MAX` at a time."""

    def __init__(self, collector: Collector, logins: LoginSessions | None) -> None:
        self._collector = collector
        self._logins = logins
        self._in_flight = 0

    def methods(self, path: str) -> tuple[str, ...]:
        may_write = path == VALUE and self._logins is not None and self._collector.config.monitor.writes
        return ("GET", "PUT", "DELETE") if may_write else ("GET",)

    async def handle(
        self,
        method: str,
        path: str,
        query: bytes,
        headers: Mapping[bytes, bytes],
        client_host: str,
        body: Callable[[], Awaitable[bytes]],
    ) -> PageResponse:
        """Forward one request, and return the node's response. `method` must be one of `methods(path)`. Raises Rejected
        or Unknown.
        """
        same_site.check(self._collector.config, headers)
        is_local = hosts.is_loopback(client_host) and headers.keys().isdisjoint(_PROXY_HEADERS)
        shows_keys = self._logins is not None or is_local
        if not shows_keys and path != _LOAD:
            raise Forbidden(
                "without tokens, the keys are shown only to browsers on the monitor's own machine;"
                " `vaultdb config init --secure` sets up a cluster with tokens"
            )
        token = _NO_TOKEN if self._logins is None else await self._logins.check(headers.get(b"cookie", b""))
        if self._in_flight >= limits.KEY_REQUESTS_MAX:
            raise Busy(f"{limits.KEY_REQUESTS_MAX} other requests for keys are in progress")
        self._in_flight += 1
        try:
            if path == _LOAD:
                return await self._load(token, shows_keys=shows_keys)
            if path == _TAPES:
                return _response(await self._forward(token, "POST", "/txn", body=_last_numbers_request(query)))
            if path != VALUE:
                return _response(await self._forward(token, "GET", f"{_ROUTES[path]}?{query.decode('latin-1')}"))
            target = _target_of(query)
            if method == "GET":
                return await self._value(token, target)
            condition = headers.get(b"if-match", b"")
            if not re.fullmatch(rb'"[0-9]+"', condition):
                raise BadRequest("a change needs If-Match with the revision that was shown")
            conditions = [("If-Match", condition.decode())]
            return _response(
                await self._forward(token, method, target, conditions, b"" if method == "DELETE" else await body())
            )
        finally:
            self._in_flight -= 1

    async def _load(self, token: str, *, shows_keys: bool) -> PageResponse:
        """Return the merged load of the nodes. Raises Unavailable if none reports it."""
        reports: list[load.LoadReport] = []
        missing: dict[str, str] = {}

        async def fetch(node: TrackedNode) -> None:
            client = self._client(node, token, limits.LOAD_TIMEOUT_MS)
            try:
                reports.append(await load.fetch(client))
            except NoAnswer as error:
                missing[node.address.name] = str(error)
            finally:
                client.close()

        await asyncio.gather(*map(fetch, self._collector.nodes))
        missing = dict(sorted(missing.items()))
        if not reports:
            raise Unavailable("no node reports its load; {}: {}".format(*next(iter(missing.items()))))
        merged = load.merge(reports) | {"missing": missing}
        if not shows_keys:
            slow = [row | {"key": None, "key_base64": None} for row in merged["slow"]]
            merged |= {"hidden_keys": len(merged["keys"]), "keys": [], "prefixes": [], "slow": slow}
        return _response(Response(200, {"content-type": "application/json"}, json.dumps(merged).encode()))

    async def _value(self, token: str, target: str) -> PageResponse:
        answer = await self._forward(token, "GET", target, [("Accept", "application/octet-stream")])
        status, headers, body = _response(answer)
        headers.append((b"allow", ", ".join(self.methods(VALUE)).encode()))
        is_stale = (
            answer.headers.get("vaultdb-consistency") == "stale"
        )  # the clock by which keys expire does not advance without a leader
        if (deadline_ms := answer.headers.get("vaultdb-expires-at")) and not is_stale:
            now_ms = _log_time_ms(await self._forward(token, "GET", "/status"))
            headers.append((b"vaultdb-ttl-ms", b"%d" % max(0, int(deadline_ms) - now_ms)))
        return status, headers, body

    async def _forward(
        self, token: str, method: str, target: str, headers: list[tuple[str, str]] | None = None, body: bytes = b""
    ) -> Response:
        """Return the response of the first node that answers. Raises Unavailable or Unknown.

        Ready nodes are tried first, in a fixed order, so that a scan cursor usually returns to its node. A write is
        never retried on another node.
        """
        last_error = ""
        for node in sorted(self._collector.nodes, key=lambda node: (not node.is_up, not node.reachable)):
            client = self._client(node, token, limits.KEY_TIMEOUT_MS)
            try:
                answer = await client.request(
                    method, target, body, headers or [], bytes_max=limits.KEY_ANSWER_BYTES_MAX
                )
                return Response(
                    answer.status, {**answer.headers, "vaultdb-node": quote(node.address.name)}, answer.body
                )
            except NoAnswer as error:
                last_error = f"{node.address.name}: {error}"
                if method in ("PUT", "DELETE"):
                    raise Unknown(
                        f"the key may have changed or not, because no answer came from {last_error}"
                    ) from error
            finally:
                client.close()
        raise Unavailable(f"no node answers; {last_error}")

    def _client(self, node: TrackedNode, token: str, timeout_ms: int) -> StatusClient:
        return StatusClient(node.address, timeout_ms, trust_of(self._collector.config.security), token=token)


def _parameters(query: bytes, count_max: int) -> list[tuple[str, str]]:
    try:
        return parse_qsl(query.decode("latin-1"), keep_blank_values=True, max_num_fields=count_max, errors="strict")
    except ValueError as error:
        raise BadRequest(f"the parameters must be UTF-8, and at most {count_max}") from error


def _last_numbers_request(query: bytes) -> bytes:
    """Convert the query `prefix=P&...` into a transaction that reads the number of the last entry of each tape (a
    sequence of numbered entries under a key prefix). Raises BadRequest.
    """
    pairs = _parameters(query, limits.TAPES_MAX)
    if {name for name, _ in pairs} != {"prefix"}:
        raise BadRequest("the parameter prefix is needed, and no other")
    return json.dumps({"then": [{"last": prefix} for _, prefix in pairs]}).encode()


def _target_of(query: bytes) -> str:
    """Convert the query `key=K&...` into the node's URL `/key/K?...`. Raises BadRequest."""
    pairs = _parameters(query, 8)
    keys = [value for name, value in pairs if name == "key"]
    if len(keys) != 1 or not keys[0]:
        raise BadRequest("the parameter key is needed, once")
    return f"/key/{quote(keys[0], safe='')}?{urlencode([pair for pair in pairs if pair[0] != 'key'])}"


def _response(answer: Response) -> PageResponse:
    headers = [
        (name.encode(), answer.headers[name].encode("latin-1")) for name in _FORWARDED_HEADERS if name in answer.headers
    ]
    return answer.status, [*headers, (b"cache-control", b"no-store")], answer.body


def _log_time_ms(answer: Response) -> int:
    """Return the current time of the cluster's replicated clock, by which keys expire, from a /status response.

    Raises Unavailable if it is missing, because editing the key would otherwise drop its TTL.
    """
    try:
        return int(json.loads(answer.body)["consensus"]["log_time_ms"])
    except (ValueError, KeyError, TypeError) as error:
        raise Unavailable("no node tells the log time, so it is not known when this key ends; try again") from error
