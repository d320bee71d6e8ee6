"""Every route of the HTTP API, in one table. The index page, OPTIONS, the Allow header of a 405, /openapi.json, /docs,
the table in docs/developing/http.md and the Flask application are all generated from it. A new route is one entry here,
with its schemas in schemas/bodies.py.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import cache
from itertools import groupby

from vaultdb import __version__
from vaultdb.api.auth.rights import ARCHIVE, BACKUP, MEMBERS, METRICS, TOKENS
from vaultdb.api.http.endpoints import archiving, auth, cluster, history, retention, scans, space, watches, writes
from vaultdb.api.http.endpoints.scans import ScanPlan
from vaultdb.api.http.endpoints.watches import WatchPlan
from vaultdb.api.http.protocol import head as http_head
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import Headers, parameters
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.routing import openapi
from vaultdb.api.http.routing.route import (
    ANY_TOKEN,
    JSON,
    KEYS,
    PUBLIC,
    RAW,
    WRITE,
    Endpoint,
    InfoPlan,
    Plan,
    Planner,
    Route,
)
from vaultdb.api.http.schemas import header_schemas
from vaultdb.api.model.node import Node
from vaultdb.api.status import metrics
from vaultdb.errors import MethodNotAllowed, NotFound


def _info(answer: Callable[[Node], Awaitable[HttpResponse]]) -> Planner:
    info_plan = InfoPlan(answer)

    def plan(_name: bytes, query: bytes, _headers: Headers) -> InfoPlan:
        parameters(query, {})
        return info_plan

    return plan


def _static_page(make: Callable[[], HttpResponse]) -> Planner:
    """Return the request parser for a page that does not depend on the node. `make` builds the page, and is called only
    once.
    """
    cached = cache(make)

    async def answer(_: Node) -> HttpResponse:
        return cached()

    return _info(answer)


def _index() -> HttpResponse:
    listed = [
        {
            "path": route.path,
            "methods": route.methods.split(", "),
            "what": "; ".join(f"{method} {operation.summary}" for method, operation in route.documented.items()),
        }
        for route in ROUTES
    ]
    links = {"status": "/status", "metrics": "/metrics", "live": "/health/live", "ready": "/health/ready"}
    return responses.document({"name": "VaultDB", "version": __version__, "routes": listed, "links": links})


def _docs() -> HttpResponse:
    return responses.page(b"text/html; charset=utf-8", openapi.page(ROUTES).encode())


async def _status(node: Node) -> HttpResponse:
    return responses.document(await node.status())


async def _metrics(node: Node) -> HttpResponse:
    return responses.page(metrics.CONTENT_TYPE, metrics.exposition(await node.status()))


async def _load(node: Node) -> HttpResponse:
    return responses.document(await node.load())


def _plan_health(_name: bytes, query: bytes, headers: Headers) -> InfoPlan:
    parameters(query, {})
    scheme, _, token = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
    bearer = token.strip() if scheme.lower() == "bearer" else ""

    async def answer(node: Node) -> HttpResponse:
        return responses.document(await node.health(bearer))

    return InfoPlan(answer)


async def _digest(node: Node) -> HttpResponse:
    return responses.document((await node.digest())._asdict())


async def _ready(node: Node) -> HttpResponse:
    await node.ready()
    return responses.document({"ready": True})


_INCREMENT = b"/increment"


def _for_increment_suffix(operation: Endpoint) -> Endpoint:
    """Return the same endpoint for a key that ends in /increment. Only POST treats that suffix as an operation; for
    other methods it is part of the key.
    """
    planner = operation.plan
    return operation._replace(
        path="/key/<key>/increment",
        plan=lambda name, query, headers: planner(name + _INCREMENT, query, headers),
        summary="",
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
_LIMITS = {"reads": None, "writes": 100, "written_bytes": None, "connections": None}
_LIMITS_SET = {"name": "desk", "limits": _LIMITS, "revision": 4711}
_LOAD = {"node": "node0", "window_s": 5.0, "keys": [{"key": "price", "reads_per_s": 2000.0, "writes_per_s": 0.0}]}
_MEMBERS = {"leader": 1, "term": 4, "members": [{"id": 1, "name": "node0", "role": "voter"}]}
_VERSIONS = {"in_use": {"log": 2, "commands": 2}, "newest": {"log": 2, "commands": 2}, "obstacles": []}
_RULE = {"prefix": "risk/", "age_ms": None, "count": None}
_USAGE = {
    "prefix": "",
    "revision": 4711,
    "keys": 3,
    "bytes": 60,
    "accuracy": "exact",
    "entries": [{"name": "prices/", "folder": True, "keys": 3, "bytes": 60, "accuracy": "exact"}],
    "other": {"keys": 0, "bytes": 0},
    "next": None,
}
_DISK = {
    "node": "node0",
    "data_bytes": 60,
    "data_accuracy": "exact",
    "history_bytes": 200,
    "retained_bytes": 0,
    "database_bytes": 90_000,
    "log_bytes": 4_096,
    "snapshot_bytes": 0,
    "free_bytes": 10_000_000_000,
    "reserve_bytes": 67_108_864,
}
_COMPACTION = {"state": "running", "progress": 0.0, "error": None}
_CHANGE = {"change": "promote", "id": 5}

_ARCHIVER = {"owner": "vault0-5d1f2a9c", "timeline": "20261220T103159Z-9c3be1f0"}
_REPORT = {
    **_ARCHIVER,
    "index": 5000,
    "lag_ms": 800,
    **dict.fromkeys(("active_since_ms", "base_ms", "check_ms"), 1_700_000_000_000),
    "base_interval_ms": 21_600_000,
    "check_interval_ms": 14_400_000,
    "gap_ms": 0,
    **dict.fromkeys(("log_fault", "base_fault", "check_fault")),
}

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
    Endpoint("GET", "/key/<key>", history.plan_get, KEYS,
        "reads a key as JSON or raw bytes",
        {"price": "100.5"}, query=history.READ_PARAMETERS, types=(JSON, RAW),
        returns="Value", headers=header_schemas.READ),
    Endpoint("PUT", "/key/<key>", writes.plan_put, KEYS,
        "sets a key to the request body",
        _REVISION, b"100.5", writes.PUT_PARAMETERS, returns="Written", headers=header_schemas.PUT),
    Endpoint("DELETE", "/key/<key>", writes.plan_delete, KEYS,
        "deletes a key", _DELETED, query=writes.DELETE_PARAMETERS,
        returns="Deleted", headers=header_schemas.DELETE),
)  # fmt: skip

_OPERATIONS = (
    Endpoint("GET", "/", _static_page(_index), PUBLIC,
        "lists the routes", {"name": "VaultDB", "routes": []}, returns="Index"),
    Endpoint("GET", "/openapi.json", _static_page(lambda: responses.document(openapi.document(ROUTES))), PUBLIC,
        "describes the API in OpenAPI 3.1", {"openapi": "3.1.0"}, returns="OpenApi"),
    Endpoint("GET", "/docs", _static_page(_docs), PUBLIC,
        "describes the API, with examples", types=("text/html",)),
    Endpoint("POST", "/key", writes.plan_put_many, KEYS,
        "sets several keys atomically",
        _REVISION, {"price": "100.5", "size": "3"}, writes.PUT_PARAMETERS,
        takes="KeysToSet", returns="Written", headers=header_schemas.PUT_MANY, required=_BODY),
    Endpoint("POST", "/key/<key>/increment", writes.plan_increment, KEYS,
        "increments a counter",
        {"revision": 4711, "value": 8}, {"by": 1, "min": 0, "max": 100},
        takes="Increment", returns="Incremented", headers=header_schemas.INCREMENT),
    *map(_for_increment_suffix, _KEY_OPERATIONS),
    *_KEY_OPERATIONS,
    Endpoint("POST", "/append", writes.plan_append, KEYS,
        "stores the request body as the next entry of a tape",
        {"key": "trades/00000000000000000008", "number": 8, "revision": 4711}, b"100.5", writes.APPEND_PARAMETERS,
        page="tapes.md", returns="Appended", headers=header_schemas.INCREMENT, required=("prefix",)),
    Endpoint("GET", "/keys", scans.plan_scan, KEYS,
        "scans a range, in pages or as a stream",
        {"revision": 4711, "keys": [], "more": False, "cursor": None}, query=scans.SCAN_PARAMETERS,
        types=(JSON, "application/x-ndjson"), page="reads.md",
        returns="Scan", items="ScanLine", headers=header_schemas.SCAN),
    Endpoint("DELETE", "/keys", writes.plan_delete_range, KEYS,
        "deletes a range of keys",
        {**_DELETED, "more": False}, query=writes.DELETE_RANGE_PARAMETERS,
        returns="RangeDeleted", headers=header_schemas.WRITE),
    Endpoint("GET", "/watch", watches.plan_watch, KEYS,
        "streams changes as Server-Sent Events",
        query=watches.WATCH_PARAMETERS, types=("text/event-stream",), page="watch.md",
        items="WatchEvent", headers=header_schemas.WATCH),
    Endpoint("GET", "/history", history.plan_history, KEYS,
        "lists the changes to a key or a range of keys",
        _HISTORY, query=history.HISTORY_PARAMETERS, page="history.md", returns="AnyHistory",
        types=(JSON, "text/csv"), headers=header_schemas.HISTORY),
    Endpoint("DELETE", "/history", retention.plan_purge, MEMBERS,
        "erases a key's earlier values (the `--purge` right also allows this)",
        {"key": "price", "revision": 4711}, query=retention.KEY, returns="Purged", required=("key",)),
    Endpoint("GET", "/diff", history.plan_diff, KEYS,
        "compares a range at two revisions",
        _DIFF, query=history.DIFF_PARAMETERS, page="history.md", returns="Diff"),
    Endpoint("GET", "/retention", retention.plan_list, MEMBERS,
        "lists the retention rules", {"rules": [_RULE]}, page="history.md",
        returns="Rules"),
    Endpoint("PUT", "/retention", retention.plan_retain, MEMBERS,
        "sets a retention rule",
        {**_RULE, "revision": 4711}, query=retention.RULE, returns="RuleSet", required=("prefix",)),
    Endpoint("DELETE", "/retention", retention.plan_forget, MEMBERS,
        "removes a rule and discards any history that is no longer retained",
        {"prefix": "risk/", "revision": 4711}, query=retention.PREFIX,
        returns="RuleRemoved", required=("prefix",)),
    Endpoint("GET", "/usage", space.plan_usage, KEYS,
        "reports key counts and sizes, grouped by path segment",
        _USAGE, query=space.USAGE_PARAMETERS, page="disks.md", returns="Usage"),
    Endpoint("POST", "/txn", writes.plan_transaction, KEYS,
        "executes a transaction",
        {"revision": 4711, "succeeded": True, "results": []},
        {"compare": [{"key": "price", "exists": True}], "then": [{"get": "price"}], "else": []}, page="writes.md",
        takes="Transaction", returns="TransactionResult", headers=header_schemas.WRITE, required=_BODY),
    Endpoint("POST", "/batch", writes.plan_batch, KEYS,
        "executes independent operations",
        {"results": [{"status": 200, "revision": 4711}]},
        {"operations": [{"put": "price", "value": "100.5"}, {"get": "size"}]}, page="writes.md",
        takes="Batch", returns="BatchResult", headers=header_schemas.BATCH, required=_BODY),
    Endpoint("POST", "/lease", writes.plan_grant, WRITE,
        "grants a lease", _LEASE, _TTL, status=201, page="data-model.md",
        takes="Lifetime", returns="Lease", headers=header_schemas.CREATE, required=_BODY),
    Endpoint("DELETE", "/lease/<id>", writes.plan_revoke, WRITE, "revokes a lease and deletes its keys", _ENDED,
        returns="LeaseEnded", headers=header_schemas.WRITE),
    Endpoint("POST", "/lease/<id>/keepalive", writes.plan_keepalive, WRITE,
        "renews a lease", _LEASE, returns="Lease", headers=header_schemas.WRITE),
    Endpoint("POST", "/session", writes.plan_open, WRITE,
        "opens a session for exactly-once writes",
        {**_SESSION, **_TTL}, _TTL, status=201, page="exactly-once.md",
        takes="Lifetime", returns="SessionOpened", headers=header_schemas.CREATE, required=_BODY),
    Endpoint("DELETE", "/session/<id>", writes.plan_close, WRITE, "closes a session", _SESSION,
        returns="Session", headers=header_schemas.WRITE),
    Endpoint("POST", "/session/<id>/keepalive", writes.plan_session_keepalive, WRITE,
        "renews a session", _SESSION, returns="Session", headers=header_schemas.WRITE),
    Endpoint("GET", "/status", _info(_status), METRICS,
        "returns this node's status",
        {"node": "node0", "role": "leader", "ready": True}, returns="Status"),
    Endpoint("GET", "/metrics", _info(_metrics), METRICS,
        "returns Prometheus metrics", types=("text/plain",), page="metrics.md"),
    Endpoint("GET", "/load", _info(_load), METRICS,
        "lists this node's busiest clients, busiest keys and slow requests", _LOAD, page="load.md", returns="Load"),
    Endpoint("PUT", "/log-level", cluster.plan_log_level, MEMBERS,
        "changes this node's log level until the next restart",
        {"level": "debug", "configured": "info"}, {"level": "debug"}, page="failures.md",
        takes="NewLogLevel", returns="LogLevel", required=_BODY),
    Endpoint("GET", "/disk", space.plan_disk, METRICS,
        "reports this node's disk usage", _DISK, page="disks.md", returns="Disk"),
    Endpoint("POST", "/compact", space.plan_compact, MEMBERS,
        "starts a compaction on this node", _COMPACTION, page="disks.md", returns="Compaction"),
    Endpoint("GET", "/compact", space.plan_compaction, MEMBERS,
        "returns the status of the latest compaction", _COMPACTION, returns="Compaction"),
    Endpoint("GET", "/digest", _info(_digest), METRICS,
        "returns a hash of this node's data", {"applied_index": 5000, "revision": 4711, "keys": 3, "digest": "5d1f2a"},
        returns="Digest"),
    Endpoint("GET", "/cluster/members", cluster.plan_members, ANY_TOKEN,
        "lists the members",
        _MEMBERS, query=cluster.CONSISTENCY, page="members.md", returns="Members"),
    Endpoint("POST", "/cluster/members", cluster.plan_change, MEMBERS,
        "adds, promotes, demotes or removes members", _MEMBERS, _CHANGE,
        takes="MemberChanges", returns="Members", required=_BODY),
    Endpoint("DELETE", "/cluster/members/<id>", cluster.plan_removal, MEMBERS, "removes a member", _MEMBERS,
        returns="Members"),
    Endpoint("POST", "/cluster/leader", cluster.plan_transfer, MEMBERS,
        "transfers leadership", {"leader": 2, "term": 5}, {"id": 2},
        takes="NewLeader", returns="Leader"),
    Endpoint("GET", "/cluster/health", _plan_health, METRICS,
        "reports problems, even without a leader",
        {"serves": True, "leader": "node0", "findings": []}, page="health.md", returns="Health"),
    Endpoint("GET", "/cluster/version", cluster.plan_versions, ANY_TOKEN,
        "lists active and supported format versions", _VERSIONS, page="upgrading.md",
        returns="Versions"),
    Endpoint("POST", "/cluster/version", cluster.plan_upgrade, MEMBERS,
        "activates the newest formats that all members support", _VERSIONS, {},
        takes="NoFields", returns="Versions"),
    Endpoint("POST", "/cluster/backup", cluster.plan_backup, BACKUP,
        "streams a backup (works without a leader if `consistency=stale`)",
        query=cluster.CONSISTENCY, types=("application/x-tar",), page="backup.md",
        headers=header_schemas.BACKUP),
    Endpoint("GET", "/cluster/log", archiving.plan_log, ARCHIVE,
        "returns committed log entries to the archiver",
        query=archiving.AFTER, types=(archiving.MSGPACK,), page="archive.md"),
    Endpoint("PUT", "/cluster/archiver", archiving.plan_claim, ARCHIVE,
        "acquires or renews the archiver's lease", _ARCHIVER, query=archiving.CLAIM,
        returns="Archiver", required=("owner", "timeline")),
    Endpoint("DELETE", "/cluster/archiver", archiving.plan_release, ARCHIVE,
        "releases the archiver's lease", {"released": True}, query=archiving.OWNER,
        returns="Released", required=("owner",)),
    Endpoint("PUT", "/cluster/archiver/report", archiving.plan_report, ARCHIVE,
        "reports the archive status to this node", {}, _REPORT,
        takes="ArchiverReport", returns="NoFields", required=_BODY),
    Endpoint("GET", "/auth/tokens", auth.plan_list, TOKENS,
        "lists the tokens", {"tokens": [_TOKEN]}, page="security.md", returns="Tokens"),
    Endpoint("POST", "/auth/tokens", auth.plan_create, TOKENS,
        "creates a token and returns its secret once",
        {**_TOKEN, "token": "…", "revision": 4711}, {"name": "desk", **_RIGHTS, **_TTL}, status=201,
        takes="NewToken", returns="TokenCreated", required=_BODY),
    Endpoint("DELETE", "/auth/tokens/<name>", auth.plan_revoke, TOKENS,
        "revokes a token", {"name": "desk", "revision": 4711}, returns="Removed"),
    Endpoint("POST", "/auth/tokens/<name>/limits", auth.plan_limit_token, TOKENS,
        "changes a token's limits", _LIMITS_SET, {"writes": 100}, page="load.md",
        takes="NewLimits", returns="LimitsSet", required=_BODY),
    Endpoint("GET", "/auth/roles", auth.plan_list_roles, TOKENS,
        "lists the roles", {"roles": [{"name": "desk", **_RIGHTS}]}, page="security.md",
        returns="Roles"),
    Endpoint("PUT", "/auth/roles/<name>", auth.plan_set_role, TOKENS,
        "sets a role's rights", {"name": "desk", **_RIGHTS, "revision": 4711}, _RIGHTS,
        takes="NewRole", returns="RoleSet", required=_BODY),
    Endpoint("DELETE", "/auth/roles/<name>", auth.plan_delete_role, TOKENS,
        "deletes an unused role", {"name": "desk", "revision": 4711}, returns="Removed"),
    Endpoint("POST", "/auth/roles/<name>/limits", auth.plan_limit_role, TOKENS,
        "changes a role's limits", _LIMITS_SET, {"writes": 100}, page="load.md",
        takes="NewLimits", returns="LimitsSet", required=_BODY),
    Endpoint("GET", "/auth/self", auth.plan_self, ANY_TOKEN, "describes the caller's token", _TOKEN,
        returns="Token"),
    Endpoint("GET", "/health/live", _static_page(lambda: responses.document({"live": True})), PUBLIC,
        "returns 200 while the process is running", {"live": True}, returns="Live"),
    Endpoint("GET", "/health/ready", _info(_ready), PUBLIC,
        "returns 200 if linearizable reads work", {"ready": True}, returns="Ready"),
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
    """Return the pattern of the route that matches `path`, such as "/key/<key>", or "unknown"."""
    try:
        return _find(path)[0].path
    except NotFound:
        return "unknown"


def plan(method: str, path: bytes, query: bytes, headers: Headers) -> Plan:
    """Find a request's route, and parse the request up to its body. `path` is percent-decoded. Raises NotFound,
    MethodNotAllowed, or another Rejected when the request can be refused without its body.
    """
    if path == b"*" and method == "OPTIONS":
        return _options_plan(http_head.METHODS)
    route, name = _find(path)
    operation = route.operations.get("GET" if method == "HEAD" else method)
    if operation is not None:
        planned = operation.plan(name, query, headers)
        if method == "HEAD" and isinstance(planned, ScanPlan | WatchPlan | history.HistoryPlan):
            return planned._replace(head=True)
        return planned
    if method != "OPTIONS":
        raise MethodNotAllowed(method, route.methods)
    return _options_plan(route.methods)


def _find(path: bytes) -> tuple[Route, bytes]:
    """Return the route for a path, and the part of the path that its placeholder matched. Raises NotFound."""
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


def _options_plan(methods: str) -> InfoPlan:
    """Return a parsed OPTIONS request, whose response lists `methods` in its Allow header."""

    async def answer(_: Node) -> HttpResponse:
        return responses.empty(204, [(b"allow", methods.encode())])

    return InfoPlan(answer)
