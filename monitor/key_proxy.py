"""Forwards the requests of the page that involve keys to the nodes.

Each request carries the token of the logged-in user. The monitor's own token is never used here. The header
Vaultdb-Node names the node that answered.
"""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import closing, suppress
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

import flask
from flask import Blueprint, g, request

from monitor import limits
from monitor.collector import Collector, TrackedNode
from monitor.login_api import session_id
from monitor.logins import LoginSessions
from monitor.request_checks import read_body, require_same_site
from vaultdb.client.node_http import Response
from vaultdb.errors import BadRequest, Busy, Forbidden, Unavailable, Unknown
from vaultdb.health import load
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import hosts
from vaultdb.net.tls import trust_of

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
_PROXY_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Real-Ip", "Via")
"""Headers which show that a request came through a proxy, so that the client may not be local."""


def create_blueprint(collector: Collector, logins: LoginSessions | None) -> Blueprint:
    blueprint = Blueprint("keys", __name__, url_prefix="/api")
    may_write = logins is not None and collector.config.monitor.writes
    slots = asyncio.Semaphore(limits.KEY_REQUESTS_MAX)

    @blueprint.before_request
    async def admit() -> None:
        require_same_site(collector.config)
        is_proxied = any(name in request.headers for name in _PROXY_HEADERS)
        g.shows_keys = logins is not None or (hosts.is_loopback(request.remote_addr or "") and not is_proxied)
        if not g.shows_keys and request.endpoint != "keys.cluster_load":
            raise Forbidden(
                "authentication is disabled, so keys can be browsed only from the monitor's own machine; for remote"
                " access, set up the cluster with `vaultdb config init --secure`"
            )
        g.token = _NO_TOKEN if logins is None else await logins.check(session_id())
        if slots.locked():
            raise Busy(f"the monitor is at its limit of {limits.KEY_REQUESTS_MAX} concurrent key requests; try again")
        g.has_slot = await slots.acquire()

    @blueprint.teardown_request
    def release(_: BaseException | None) -> None:
        if g.pop("has_slot", False):
            slots.release()

    @blueprint.get("/keys", defaults={"path": "/keys"})
    @blueprint.get("/key/history", defaults={"path": "/history"})
    @blueprint.get("/key/elements", defaults={"path": "/elements"})
    @blueprint.get("/key/usage", defaults={"path": "/usage"})
    @blueprint.get("/key/token", defaults={"path": "/auth/self"})
    async def pass_on(path: str) -> flask.Response:
        return _response(await _forward(collector, "GET", f"{path}?{request.query_string.decode('latin-1')}"))

    @blueprint.get("/key/tapes")
    async def tapes() -> flask.Response:
        """Return the last number of the tape at each `prefix`, as the results of a transaction."""
        return _response(await _forward(collector, "POST", "/txn", body=_last_numbers_request(request.query_string)))

    @blueprint.get("/key")
    async def value() -> flask.Response:
        """Return the bytes of `key`, and its remaining TTL in Vaultdb-Ttl-Ms."""
        target = _target_of(request.query_string)
        answer = await _forward(collector, "GET", target, [("Accept", "application/octet-stream")])
        response = _response(answer)
        response.headers["Allow"] = "GET, PUT, DELETE" if may_write else "GET"
        is_stale = answer.headers.get("vaultdb-consistency") == "stale"  # Log time does not advance without a leader.
        if (deadline_ms := answer.headers.get("vaultdb-expires-at")) and not is_stale:
            now_ms = await _log_time_ms(collector, answer.headers["vaultdb-node"])
            response.headers["Vaultdb-Ttl-Ms"] = str(max(0, int(deadline_ms) - now_ms))
        return response

    async def change() -> flask.Response:
        target, condition = _target_of(request.query_string), request.headers.get("If-Match", "")
        if not re.fullmatch(r'"[0-9]+"', condition):
            raise BadRequest("changing a key requires an If-Match header with its current revision")
        body = read_body(limits.KEY_VALUE_BYTES_MAX) if request.method == "PUT" else b""
        return _response(await _forward(collector, request.method, target, [("If-Match", condition)], body))

    if may_write:
        blueprint.add_url_rule("/key", view_func=change, methods=["PUT", "DELETE"])

    @blueprint.get("/load")
    async def cluster_load() -> dict[str, Any]:
        merged = await _merged_load(collector)
        if g.shows_keys:
            return merged
        slow = [row | {"key": None, "key_base64": None} for row in merged["slow"]]
        return merged | {"hidden_keys": len(merged["keys"]), "keys": [], "prefixes": [], "slow": slow}

    return blueprint


async def _merged_load(collector: Collector) -> dict[str, Any]:
    """Return the load of all nodes, and in `missing` why some gave none. Raises Unavailable if none reports it."""
    reports: list[load.LoadReport] = []
    missing: dict[str, str] = {}

    async def fetch(node: TrackedNode) -> None:
        client = _client(collector, node, limits.LOAD_TIMEOUT_MS)
        try:
            reports.append(await load.fetch(client))
        except NoAnswer as error:
            missing[node.address.name] = str(error)
        finally:
            client.close()

    await asyncio.gather(*map(fetch, collector.nodes))
    if not reports:
        raise Unavailable("cannot get load statistics from any node ({}: {})".format(*min(missing.items())))
    return load.merge(reports) | {"missing": missing}


async def _forward(
    collector: Collector, method: str, target: str, headers: list[tuple[str, str]] | None = None, body: bytes = b""
) -> Response:
    """Return the response of the first node that answers. Raises Unavailable or Unknown.

    Ready nodes are tried first, in a fixed order, so that a scan cursor usually returns to its node. A write is
    never retried on another node.
    """
    last_error = ""
    for node in sorted(collector.nodes, key=lambda node: (not node.is_up, not node.reachable)):
        client = _client(collector, node, limits.KEY_TIMEOUT_MS)
        try:
            answer = await client.request(method, target, body, headers or [], bytes_max=limits.KEY_ANSWER_BYTES_MAX)
            return Response(answer.status, {**answer.headers, "vaultdb-node": quote(node.address.name)}, answer.body)
        except NoAnswer as error:
            last_error = f"{node.address.name}: {error}"
            if method in ("PUT", "DELETE"):
                raise Unknown(
                    f"the request to {node.address.name} failed ({error}); the write may or may not have been applied"
                ) from error
        finally:
            client.close()
    raise Unavailable(f"cannot reach any node ({last_error}); check that the cluster is running")


def _client(collector: Collector, node: TrackedNode, timeout_ms: int) -> StatusClient:
    return StatusClient(node.address, timeout_ms, trust_of(collector.config.security), token=g.token)


def _parameters(query: bytes, count_max: int) -> list[tuple[str, str]]:
    try:
        return parse_qsl(query.decode("latin-1"), keep_blank_values=True, max_num_fields=count_max, errors="strict")
    except UnicodeError as error:
        raise BadRequest("the query string is not valid UTF-8") from error
    except ValueError as error:
        raise BadRequest(f"the query string has more than {count_max} parameters") from error


def _last_numbers_request(query: bytes) -> bytes:
    """Convert the query `prefix=P&...` into a transaction that reads the number of the last entry of each tape (a
    sequence of numbered entries under a key prefix). Raises BadRequest.
    """
    pairs = _parameters(query, limits.TAPES_MAX)
    if unknown := [name for name, _ in pairs if name != "prefix"]:
        raise BadRequest(f'unknown parameter {unknown[0][:40]!r}; only "prefix" is allowed')
    if not pairs:
        raise BadRequest('the parameter "prefix" is missing')
    return json.dumps({"then": [{"last": prefix} for _, prefix in pairs]}).encode()


def _target_of(query: bytes) -> str:
    """Convert the query `key=K&...` into the node's URL `/key/K?...`. Raises BadRequest."""
    pairs = _parameters(query, 8)
    keys = [value for name, value in pairs if name == "key"]
    if len(keys) != 1 or not keys[0]:
        problem = "repeated" if len(keys) > 1 else "empty" if keys else "missing"
        raise BadRequest(f'the parameter "key" is {problem}')
    return f"/key/{quote(keys[0], safe='')}?{urlencode([pair for pair in pairs if pair[0] != 'key'])}"


def _response(answer: Response) -> flask.Response:
    headers = {name: answer.headers[name] for name in _FORWARDED_HEADERS if name in answer.headers}
    return flask.Response(answer.body, answer.status, {"content-type": "application/octet-stream"} | headers)


async def _log_time_ms(collector: Collector, quoted_name: str) -> int:
    """Return the current time of the cluster's replicated clock, by which keys expire, on the node with this name.

    Raises Unavailable if it is missing, because editing the key would otherwise drop its TTL.
    """
    for node in collector.nodes:
        if quote(node.address.name) == quoted_name:
            with suppress(NoAnswer), closing(_client(collector, node, limits.KEY_TIMEOUT_MS)) as client:
                if (time_ms := (await client.fetch()).log_time_ms) is not None:
                    return time_ms
    raise Unavailable("cannot compute the TTL of this key because the cluster's current time is unavailable; try again")
