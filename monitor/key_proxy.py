"""Forwards the requests of the page's key browser to a node.

    GET /api/keys                  like GET /keys of a node
    GET /api/key/history           like GET /history
    GET /api/key/token             like GET /auth/self
    GET /api/key?key=K             the bytes of a value, with the key's remaining TTL in Vaultdb-Ttl-Ms
    PUT, DELETE /api/key?key=K     requires If-Match, and the setting `monitor.writes`

Each request carries the token of the logged-in user. The monitor's own token is never used here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from ipaddress import ip_address
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from monitor import limits
from monitor.collector import Collector
from monitor.logins import LoginSessions
from vaultdb.client.node_http import Response
from vaultdb.errors import BadRequest, Busy, Forbidden, Unavailable, Unknown, shown
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import hosts
from vaultdb.net.tls import trust_of

PageResponse = tuple[int, list[tuple[bytes, bytes]], bytes]
"""The status, headers and body of a response to the browser."""

VALUE = "/api/key"
_ROUTES = {"/api/keys": "/keys", "/api/key/history": "/history", "/api/key/token": "/auth/self"}
PATHS = frozenset((VALUE, *_ROUTES))

_NO_TOKEN = "none"
"""A placeholder token that is sent to clusters that require no tokens. Without it, a forwarded request could get the
rights of the monitor's own client certificate.
"""
_FORWARDED_HEADERS = ("content-type", "etag", "retry-after", "vaultdb-revision", "vaultdb-lease")
_PROXY_HEADERS = (b"forwarded", b"x-forwarded-for", b"x-real-ip", b"via")
"""Headers which show that a request came through a proxy, so that the client may not be local."""
_SAME_SITE_VALUES = (b"same-origin", b"none")
"""The values of the header Sec-Fetch-Site which mean that a request comes from the monitor's own page, or from no web
page at all.
"""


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
        self._check_site(headers)
        if self._logins is None and not (hosts.is_loopback(client_host) and headers.keys().isdisjoint(_PROXY_HEADERS)):
            raise Forbidden(
                "without tokens, the keys are shown only to browsers on the monitor's own machine;"
                " `vaultdb config init --secure` sets up a cluster with tokens"
            )
        token = _NO_TOKEN if self._logins is None else await self._logins.check(headers.get(b"cookie", b""))
        if self._in_flight >= limits.KEY_REQUESTS_MAX:
            raise Busy(f"{limits.KEY_REQUESTS_MAX} other requests for keys are in progress")
        self._in_flight += 1
        try:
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

    def _check_site(self, headers: Mapping[bytes, bytes]) -> None:
        """Raise Forbidden for requests from pages of other sites.

        A site can also point its own name at this machine (DNS rebinding). That gains nothing if logins are required,
        because the browser sends the cookie only to the name that set it. Without logins, the Host header must be a
        trusted name.
        """
        host, origin = headers.get(b"host", b""), headers.get(b"origin")
        is_foreign = origin is not None and not hosts.is_origin_of(origin, host)
        if is_foreign or headers.get(b"sec-fetch-site", b"none") not in _SAME_SITE_VALUES:
            raise Forbidden("a web page of another site may not use the keys")
        if self._logins is None and not self._is_trusted_host(host.decode("latin-1")):
            raise Forbidden(
                f"the keys are not shown at the address {shown(host.decode('latin-1'))}, which could be that of another"
                " site; use an IP address, localhost or a host name of the configuration"
            )

    def _is_trusted_host(self, authority: str) -> bool:
        config = self._collector.config
        try:
            name = urlsplit(f"//{authority}").hostname or ""
            trusted = {"localhost", config.monitor.host.lower(), *(node.host.lower() for node in config.nodes)}
            return name in trusted or bool(ip_address(name))
        except ValueError:
            return False

    async def _value(self, token: str, target: str) -> PageResponse:
        answer = await self._forward(token, "GET", target, [("Accept", "application/octet-stream")])
        status, headers, body = _response(answer)
        headers.append((b"allow", ", ".join(self.methods(VALUE)).encode()))
        if deadline_ms := answer.headers.get("vaultdb-expires-at"):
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
        trust = trust_of(self._collector.config.security)
        last_error = ""
        for node in sorted(self._collector.nodes, key=lambda node: not node.is_up):
            client = StatusClient(node.address, limits.KEY_TIMEOUT_MS, trust, token=token)
            try:
                return await client.request(method, target, body, headers or [], bytes_max=limits.KEY_ANSWER_BYTES_MAX)
            except NoAnswer as error:
                last_error = f"{node.address.name}: {error}"
                if method != "GET":
                    raise Unknown(
                        f"the key may have changed or not, because no answer came from {last_error}"
                    ) from error
            finally:
                client.close()
        raise Unavailable(f"no node answers; {last_error}")


def _target_of(query: bytes) -> str:
    """Convert the query `key=K&...` into the node's URL `/key/K?...`. Raises BadRequest."""
    try:
        pairs = parse_qsl(query.decode("latin-1"), keep_blank_values=True, max_num_fields=8, errors="strict")
    except ValueError as error:
        raise BadRequest("the parameters must be UTF-8, and at most 8") from error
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
