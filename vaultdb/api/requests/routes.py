"""Every route of the HTTP API, in one table. The index page, OPTIONS, the Allow header of a 405, /openapi.json, /docs,
the table in docs/http.md and the Flask application all come from here. A new route is one entry, and its schemas are
in schemas.py.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import cache
from itertools import groupby

from vaultdb import __version__
from vaultdb.api import metrics
from vaultdb.api.access.rights import BACKUP, MEMBERS, METRICS, TOKENS
from vaultdb.api.http import head as http_head
from vaultdb.api.node.node import Node
from vaultdb.api.requests import (
    actions,
    cluster_requests,
    header_schemas,
    openapi,
    past_requests,
    range_requests,
    responses,
    retention_requests,
    token_requests,
)
from vaultdb.api.requests.checks import Headers, parameters
from vaultdb.api.requests.range_requests import ScanPlan, WatchPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.route import (
    ANY_TOKEN,
    JSON,
    KEYS,
    PUBLIC,
    RAW,
    WRITE,
    InquiryPlan,
    Operation,
    Plan,
    Planner,
    Route,
)
from vaultdb.errors import MethodNotAllowed, NotFound


def _inquiry(answer: Callable[[Node], Awaitable[Response]]) -> Planner:
    inquiry = InquiryPlan(answer)

    def plan(_name: bytes, query: bytes, _headers: Headers) -> InquiryPlan:
        parameters(query, {})
        return inquiry

    return plan


def _page(make: Callable[[], Response]) -> Planner:
    """An inquiry that asks no node, and is made only once."""
    made = cache(make)

    async def answer(_: Node) -> Response:
        return made()

    return _inquiry(answer)


def _index() -> Response:
    listed = [
        {
            "path": route.path,
            "methods": route.methods.split(", "),
            "what": "; ".join(f"{method} {operation.what}" for method, operation in route.documented.items()),
        }
        for route in ROUTES
    ]
    links = {"status": "/status", "metrics": "/metrics", "live": "/health/live", "ready": "/health/ready"}
    return responses.document({"name": "VaultDB", "version": __version__, "routes": listed, "links": links})


def _docs() -> Response:
    return responses.page(b"text/html; charset=utf-8", openapi.page(ROUTES).encode())


async def _status(node: Node) -> Response:
    return responses.document(await node.status())


async def _metrics(node: Node) -> Response:
    return responses.page(metrics.CONTENT_TYPE, metrics.exposition(await node.status()))


def _plan_health(_name: bytes, query: bytes, headers: Headers) -> InquiryPlan:
    parameters(query, {})
    scheme, _, token = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
    shown = token.strip() if scheme.lower() == "bearer" else ""

    async def answer(node: Node) -> Response:
        return responses.document(await node.health(shown))

    return InquiryPlan(answer)


async def _digest(node: Node) -> Response:
    return responses.document((await node.digest())._asdict())


async def _ready(node: Node) -> Response:
    await node.ready()
    return responses.document({"ready": True})


_INCREMENT = b"/increment"


def _of_whole_path(operation: Operation) -> Operation:
    """The same operation on a key that ends in /increment: only for POST does /key/<key>/increment mean the number
    under <key>.
    """
    planner = operation.plan
    return operation._replace(
        path="/key/<key>/increment",
        plan=lambda name, query, headers: planner(name + _INCREMENT, query, headers),
        what="",
    )


_BODY = ("body",)
_REVISION = {"revision": 4711}
_DELETED = {"revision": 4711, "deleted": 1}
_LEASE = {"lease": "5d1f2a", "ttl_ms": 60_000, "revision": 4711}
_ENDED = {"lease": "5d1f2a", **_DELETED}
_SESSION = {"session": "9c3be1", "revision": 4711}
_TTL = {"ttl_ms": 60_000}
_RIGHTS = {"read": ["prices/"], "write": ["orders/"], "purge": [], "may": ["metrics"]}
_TOKEN = {"name": "desk", "role": None, **_RIGHTS, "expires_ms": 0, "created_ms": 1_700_000_000_000}
_MEMBERS = {"leader": 1, "term": 4, "members": [{"id": 1, "name": "node0", "role": "voter"}]}
_VERSIONS = {"in_use": {"log": 2, "commands": 2}, "newest": {"log": 2, "commands": 2}, "obstacles": []}
_RULE = {"prefix": "risk/", "age_ms": None, "count": None}
_CHANGE = {"change": "promote", "id": 5}

_HISTORY = {
    "key": "price",
    "changes": [{"revision": 4711, "time": "2026-12-20T10:32:00.123Z", "value": "100.5"}],
    "revision": 4711,
    "oldest_revision": 0,
    "purges": [],
    "more": False,
    "next_revision": None,
}
_DIFF = {
    "from_revision": 4700,
    "to_revision": 4711,
    "keys": [{"key": "price", "before": None, "after": {"value": "100.5", "revision": 4711}}],
    "more": False,
    "cursor": None,
}

_KEY_OPERATIONS = (
    Operation("GET", "/key/<key>", past_requests.plan_read, KEYS,
        "the value of a key, with its revision as ETag; the plain bytes with `Accept: application/octet-stream`, or if"
        " they are not text",
        {"price": "100.5"}, query=past_requests.READ_PARAMETERS, types=(JSON, RAW),
        returns="Value", headers=header_schemas.READ),
    Operation("PUT", "/key/<key>", actions.plan_put, KEYS,
        "sets a key to the bytes of the body; 412 if `If-Match` or `If-None-Match: *` does not hold",
        _REVISION, b"100.5", actions.PUT_PARAMETERS, returns="Written", headers=header_schemas.PUT),
    Operation("DELETE", "/key/<key>", actions.plan_delete, KEYS,
        "deletes a key; 412 if `If-Match` does not hold", _DELETED, query=actions.DELETE_PARAMETERS,
        returns="Deleted", headers=header_schemas.DELETE),
)  # fmt: skip

_OPERATIONS = (
    Operation("GET", "/", _page(_index), PUBLIC, "this list", {"name": "VaultDB", "routes": []}, returns="Index"),
    Operation("GET", "/openapi.json", _page(lambda: responses.document(openapi.document(ROUTES))), PUBLIC,
        "this list for programs, as OpenAPI 3.1", {"openapi": "3.1.0"}, returns="OpenApi"),
    Operation("GET", "/docs", _page(_docs), PUBLIC, "this list as a page, with examples", types=("text/html",)),
    Operation("POST", "/key", actions.plan_put_many, KEYS,
        "sets all keys of a JSON object of strings, or none of them",
        _REVISION, {"price": "100.5", "size": "3"}, actions.PUT_PARAMETERS,
        takes="KeysToSet", returns="Written", headers=header_schemas.PUT_MANY, required=_BODY),
    Operation("POST", "/key/<key>/increment", actions.plan_increment, KEYS,
        "adds to the number under a key; 409 if the result would be out of bounds",
        {"revision": 4711, "value": 8}, {"by": 1, "min": 0, "max": 100},
        takes="Increment", returns="Incremented", headers=header_schemas.INCREMENT),
    *map(_of_whole_path, _KEY_OPERATIONS),
    *_KEY_OPERATIONS,
    Operation("GET", "/keys", range_requests.plan_scan, KEYS,
        "a range of keys from one consistent view, in pages, or as a stream with `Accept: application/x-ndjson`",
        {"revision": 4711, "keys": [], "more": False, "cursor": None}, query=range_requests.SCAN_PARAMETERS,
        types=(JSON, "application/x-ndjson"), page="reads.md",
        returns="Scan", items="ScanLine", headers=header_schemas.SCAN),
    Operation("DELETE", "/keys", actions.plan_delete_range, KEYS,
        "deletes a range of up to 10,000 keys in one revision",
        {**_DELETED, "more": False}, query=actions.DELETE_RANGE_PARAMETERS,
        returns="RangeDeleted", headers=header_schemas.ACTION),
    Operation("GET", "/watch", range_requests.plan_watch, KEYS,
        "every change of a range of keys, as Server-Sent Events; `Last-Event-ID` resumes on any node",
        query=range_requests.WATCH_PARAMETERS, types=("text/event-stream",), page="watch.md",
        items="WatchEvent", headers=header_schemas.WATCH),
    Operation("GET", "/history", past_requests.plan_history, KEYS,
        "the changes of a key, the last one first",
        _HISTORY, query=past_requests.HISTORY_PARAMETERS, page="history.md", returns="History", required=("key",)),
    Operation("DELETE", "/history", retention_requests.plan_purge, MEMBERS,
        "erases all earlier values of a key from the past; a token with a `purge` prefix of the key may do so too",
        {"key": "price", "revision": 4711}, query=retention_requests.KEY, returns="Purged", required=("key",)),
    Operation("GET", "/diff", past_requests.plan_diff, KEYS,
        "the keys of a range that differ between two revisions",
        _DIFF, query=past_requests.DIFF_PARAMETERS, page="history.md", returns="Diff"),
    Operation("GET", "/retention", retention_requests.plan_list, MEMBERS,
        "the rules about how much of the past is kept of which keys", {"rules": [_RULE]}, page="history.md",
        returns="Rules"),
    Operation("PUT", "/retention", retention_requests.plan_retain, MEMBERS,
        "keeps the changes of the keys that begin with `prefix`: all, those of a time, or the last ones",
        {**_RULE, "revision": 4711}, query=retention_requests.RULE, returns="RuleSet", required=("prefix",)),
    Operation("DELETE", "/retention", retention_requests.plan_forget, MEMBERS,
        "removes a rule, and what only it has kept",
        {"prefix": "risk/", "revision": 4711}, query=retention_requests.PREFIX,
        returns="RuleRemoved", required=("prefix",)),
    Operation("POST", "/txn", actions.plan_transaction, KEYS,
        "compares keys, then reads and writes any others, in one atomic step",
        {"revision": 4711, "succeeded": True, "results": []},
        {"compare": [{"key": "price", "exists": True}], "then": [{"get": "price"}], "else": []}, page="writes.md",
        takes="Transaction", returns="TransactionResult", headers=header_schemas.ACTION, required=_BODY),
    Operation("POST", "/batch", actions.plan_batch, KEYS,
        "up to 1,000 independent operations, each with its own result",
        {"results": [{"status": 200, "revision": 4711}]},
        {"operations": [{"put": "price", "value": "100.5"}, {"get": "size"}]}, page="writes.md",
        takes="Batch", returns="BatchResult", headers=header_schemas.BATCH, required=_BODY),
    Operation("POST", "/lease", actions.plan_grant, WRITE,
        "grants a lease, which keys can be bound to", _LEASE, _TTL, status=201, page="data-model.md",
        takes="Lifetime", returns="Lease", headers=header_schemas.OPENING, required=_BODY),
    Operation("DELETE", "/lease/<id>", actions.plan_revoke, WRITE, "ends a lease and deletes its keys", _ENDED,
        returns="LeaseEnded", headers=header_schemas.ACTION),
    Operation("POST", "/lease/<id>/keepalive", actions.plan_keepalive, WRITE,
        "begins the time of a lease anew", _LEASE, returns="Lease", headers=header_schemas.ACTION),
    Operation("POST", "/session", actions.plan_open, WRITE,
        "opens a session, for writes that happen exactly once",
        {**_SESSION, **_TTL}, _TTL, status=201, page="data-model.md",
        takes="Lifetime", returns="SessionOpened", headers=header_schemas.OPENING, required=_BODY),
    Operation("DELETE", "/session/<id>", actions.plan_close, WRITE, "ends a session", _SESSION,
        returns="Session", headers=header_schemas.ACTION),
    Operation("POST", "/session/<id>/keepalive", actions.plan_session_keepalive, WRITE,
        "begins the time of a session anew", _SESSION, returns="Session", headers=header_schemas.ACTION),
    Operation("GET", "/status", _inquiry(_status), METRICS,
        "this node: role, term, indexes, leader, followers, processes",
        {"node": "node0", "role": "leader", "ready": True}, returns="Status"),
    Operation("GET", "/metrics", _inquiry(_metrics), METRICS,
        "this node's figures for Prometheus", types=("text/plain",), page="metrics.md"),
    Operation("PUT", "/log-level", cluster_requests.plan_log_level, MEMBERS,
        "changes what this node logs, until it is restarted",
        {"level": "debug", "configured": "info"}, {"level": "debug"}, page="failures.md",
        takes="NewLogLevel", returns="LogLevel", required=_BODY),
    Operation("GET", "/digest", _inquiry(_digest), METRICS,
        "a hash of this node's data", {"applied_index": 5000, "revision": 4711, "keys": 3, "digest": "5d1f2a"},
        returns="Digest"),
    Operation("GET", "/cluster/members", cluster_requests.plan_members, ANY_TOKEN,
        "the members of the cluster, as its leader knows them",
        _MEMBERS, query=cluster_requests.CONSISTENCY, page="members.md", returns="Members"),
    Operation("POST", "/cluster/members", cluster_requests.plan_change, MEMBERS,
        "adds, promotes, demotes or removes members", _MEMBERS, _CHANGE,
        takes="MemberChanges", returns="Members", required=_BODY),
    Operation("DELETE", "/cluster/members/<id>", cluster_requests.plan_removal, MEMBERS, "removes a member", _MEMBERS,
        returns="Members"),
    Operation("POST", "/cluster/leader", cluster_requests.plan_transfer, MEMBERS,
        "transfers leadership to the member named, or to any", {"leader": 2, "term": 5}, {"id": 2},
        takes="NewLeader", returns="Leader"),
    Operation("GET", "/cluster/health", _plan_health, METRICS,
        "what is wrong in the cluster, and what to do; needs no leader",
        {"serves": True, "leader": "node0", "findings": []}, page="health.md", returns="Health"),
    Operation("GET", "/cluster/version", cluster_requests.plan_versions, ANY_TOKEN,
        "the versions of the shared formats: in use, and understood by each member", _VERSIONS, page="upgrading.md",
        returns="Versions"),
    Operation("POST", "/cluster/version", cluster_requests.plan_upgrade, MEMBERS,
        "switches on the newest formats that all members understand", _VERSIONS, {},
        takes="NoFields", returns="Versions"),
    Operation("POST", "/cluster/backup", cluster_requests.plan_backup, BACKUP,
        "a backup as a tar with every write acknowledged so far; `consistency=stale` needs no leader",
        query=cluster_requests.CONSISTENCY, types=("application/x-tar",), page="backup.md",
        headers=header_schemas.BACKUP),
    Operation("GET", "/auth/tokens", token_requests.plan_list, TOKENS,
        "all tokens and their rights", {"tokens": [_TOKEN]}, page="security.md", returns="Tokens"),
    Operation("POST", "/auth/tokens", token_requests.plan_create, TOKENS,
        "creates a token, whose text is in this answer only; it has its own rights, or those of a `role`",
        {**_TOKEN, "token": "…", "revision": 4711}, {"name": "desk", **_RIGHTS, **_TTL}, status=201,
        takes="NewToken", returns="TokenCreated", required=_BODY),
    Operation("DELETE", "/auth/tokens/<name>", token_requests.plan_revoke, TOKENS,
        "revokes a token", {"name": "desk", "revision": 4711}, returns="Removed"),
    Operation("GET", "/auth/roles", token_requests.plan_list_roles, TOKENS,
        "all roles: rights that several tokens share", {"roles": [{"name": "desk", **_RIGHTS}]}, page="security.md",
        returns="Roles"),
    Operation("PUT", "/auth/roles/<name>", token_requests.plan_set_role, TOKENS,
        "sets the rights of a role, and so of all its tokens", {"name": "desk", **_RIGHTS, "revision": 4711}, _RIGHTS,
        takes="NewRole", returns="RoleSet", required=_BODY),
    Operation("DELETE", "/auth/roles/<name>", token_requests.plan_delete_role, TOKENS,
        "deletes a role that no token has", {"name": "desk", "revision": 4711}, returns="Removed"),
    Operation("GET", "/auth/self", token_requests.plan_self, ANY_TOKEN, "the token of this request", _TOKEN,
        returns="Token"),
    Operation("GET", "/health/live", _page(lambda: responses.document({"live": True})), PUBLIC,
        "200 while the process runs", {"live": True}, returns="Live"),
    Operation("GET", "/health/ready", _inquiry(_ready), PUBLIC,
        "200 when linearizable reads can be served", {"ready": True}, returns="Ready"),
)  # fmt: skip

ROUTES: tuple[Route, ...] = tuple(
    Route(path, {one.method: one for one in operations})
    for path, operations in groupby(_OPERATIONS, key=lambda one: one.path)
)

_KEY_PREFIX = b"/key/"
_INCREMENT_ROUTE, _KEY_ROUTE = (route for route in ROUTES if "<key>" in route.path)
_BY_PATH = {route.path.encode(): route for route in ROUTES if "<" not in route.path}
_BY_PATTERN = [
    (re.compile(re.sub("<(id|name)>", "([^/]+)", route.path).encode()), route)
    for route in ROUTES
    if "<id>" in route.path or "<name>" in route.path
]
_PUBLIC = {path for path, route in _BY_PATH.items() if all(one.right == PUBLIC for one in route.operations.values())}


def is_public(method: str, path: bytes) -> bool:
    """Whether the request is answered without a token, even if the node requires one for others. OPTIONS always is."""
    return path in _PUBLIC or method == "OPTIONS"


def pattern_of(path: bytes) -> str:
    """The path of the route that serves this one, or "unknown"."""
    try:
        return _find(path)[0].path
    except NotFound:
        return "unknown"


def plan(method: str, path: bytes, query: bytes, headers: Headers) -> Plan:
    """Plan a request. `path` is percent-decoded. Raises NotFound, MethodNotAllowed, or another Rejected when the
    request can be refused without its body.
    """
    if path == b"*" and method == "OPTIONS":
        return _described(http_head.METHODS)
    route, name = _find(path)
    operation = route.operations.get("GET" if method == "HEAD" else method)
    if operation is not None:
        planned = operation.plan(name, query, headers)
        if method == "HEAD" and isinstance(planned, ScanPlan | WatchPlan):
            return planned._replace(head=True)
        return planned
    if method != "OPTIONS":
        raise MethodNotAllowed(method, route.methods)
    return _described(route.methods)


def _find(path: bytes) -> tuple[Route, bytes]:
    """The route of a path, and the part of the path that the route names. Raises NotFound."""
    if path.startswith(_KEY_PREFIX):
        key = path[len(_KEY_PREFIX) :]
        if key.endswith(_INCREMENT):
            return _INCREMENT_ROUTE, key[: -len(_INCREMENT)]
        return _KEY_ROUTE, key
    if (route := _BY_PATH.get(path)) is not None:
        return route, b""
    for pattern, route in _BY_PATTERN:
        if (found := pattern.fullmatch(path)) is not None:
            return route, found[1]
    raise NotFound("there is no such route")


def _described(methods: str) -> InquiryPlan:
    """The answer to OPTIONS."""

    async def answer(_: Node) -> Response:
        return responses.empty(204, [(b"allow", methods.encode())])

    return InquiryPlan(answer)
