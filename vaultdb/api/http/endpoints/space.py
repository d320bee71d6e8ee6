"""The endpoints about space. They take no body, and become an `AdminRequest` with this operation:

    GET  /usage     usage        keys and bytes by path segment; argument: a UsageSpec
    GET  /disk      disk         the sizes of this node's files
    POST /compact   compact      starts a compaction on this node
    GET  /compact   compaction   the state of the latest compaction

gateway/space.py executes them.
"""

from __future__ import annotations

from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.protocol import params
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, admin_parameters, parameters
from vaultdb.api.model.admin import COMPACT, COMPACTION, DISK, USAGE, UsageSpec
from vaultdb.errors import BadRequest

USAGE_PARAMETERS: Parameters = {
    "prefix": None,
    "separator": None,
    "order": ("size", "name"),
    "start": None,
    "limit": None,
    **params.LEVEL_PARAMETERS,
}
_ENTRIES_DEFAULT, ENTRIES_MAX = 100, 1_000


def plan_usage(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /usage. Raises Rejected."""
    given = parameters(query, USAGE_PARAMETERS)
    prefix, start = (params.parse_key(name, given.get(name, ""), may_be_empty=True) for name in ("prefix", "start"))
    separator = params.parse_key("separator", given.get("separator", "/"), may_be_empty=True)
    if not separator:
        raise BadRequest("separator= is empty; it must be what separates the segments of keys, such as / or :")
    if start and not start.startswith(prefix):
        raise BadRequest("start= must begin with the prefix")
    limit = params.optional_number(given, "limit", 1, ENTRIES_MAX, default=_ENTRIES_DEFAULT)
    spec = UsageSpec(prefix, start, separator, given.get("order") == "name", limit, params.parse_level(given))
    return AdminPlan(RequestKind.READ, USAGE, argument=spec)


def plan_disk(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /disk."""
    parameters(query, {})
    return AdminPlan(RequestKind.READ, DISK)


def plan_compaction(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /compact."""
    parameters(query, {})
    return AdminPlan(RequestKind.READ, COMPACTION)


def plan_compact(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for POST /compact."""
    admin_parameters(query, headers, {})
    return AdminPlan(RequestKind.POST, COMPACT, argument=())
