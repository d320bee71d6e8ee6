"""The endpoints for retention rules and purges. They take no body, and become an `AdminRequest` with this operation:

    GET    /retention                          retention    lists the rules
    PUT    /retention?prefix=&age_ms=&count=   retain       sets one; argument (prefix, age_ms, count), 0 is no limit
    DELETE /retention?prefix=                  forget       removes one; argument: its prefix
    DELETE /history?key=                       purge        argument: the key

gateway/retention.py executes them.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.protocol import params
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, admin_parameters, parameters
from vaultdb.api.http.protocol.params import optional_number
from vaultdb.api.model.admin import FORGET, PURGE, RETAIN, RETENTION
from vaultdb.errors import BadRequest
from vaultdb.kv.retention import PrefixRule

PREFIX: Parameters = {"prefix": None}
RULE: Parameters = {"prefix": None, "age_ms": None, "count": None}
KEY: Parameters = {"key": None}
_AGE_MS_MIN = 60_000
_COUNT_MAX = 1_000_000_000


def plan_list(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /retention. Raises Rejected."""
    parameters(query, {})
    return AdminPlan(RequestKind.READ, RETENTION)


def plan_retain(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for PUT /retention."""
    given = admin_parameters(query, headers, RULE)
    age_ms = optional_number(given, "age_ms", _AGE_MS_MIN, limits.TTL_MS_MAX, default=0)
    count = optional_number(given, "count", 1, _COUNT_MAX, default=0)
    return AdminPlan(RequestKind.PUT, RETAIN, argument=PrefixRule(_prefix_in(given), age_ms, count))


def plan_forget(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for DELETE /retention."""
    return AdminPlan(RequestKind.DELETE, FORGET, argument=_prefix_in(admin_parameters(query, headers, PREFIX)))


def plan_purge(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for DELETE /history."""
    given = admin_parameters(query, headers, KEY)
    if "key" not in given:
        raise BadRequest("key= is missing: the key whose past is to be erased")
    return AdminPlan(RequestKind.DELETE, PURGE, argument=params.parse_key("key", given["key"]))


def _prefix_in(given: dict[str, str]) -> bytes:
    if "prefix" not in given:
        raise BadRequest("prefix= is missing: what the keys begin with; an empty prefix is every key")
    return params.parse_key("prefix", given["prefix"], may_be_empty=True)
