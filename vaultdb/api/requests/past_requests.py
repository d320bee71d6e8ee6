"""Requests for the past: GET /key/<key>?revision=, GET /history and GET /diff become plans. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from vaultdb.api.requests import cursors, levels, operations, ranges
from vaultdb.api.requests.checks import Headers, Parameters, parameters
from vaultdb.api.requests.levels import level_of, number_in
from vaultdb.api.requests.operations import KeyPlan
from vaultdb.api.requests.range_requests import PastPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.requests.times import state_in
from vaultdb.errors import BadRequest
from vaultdb.wire import ipc

ROWS_DEFAULT = 100
ROWS_MAX = 1_000
"""The most changes or keys in one page."""

READ_PARAMETERS: Parameters = {**levels.PARAMETERS, "revision": None, "at": None}
HISTORY_PARAMETERS: Parameters = {"key": None, "revision": None, "at": None, "limit": None, **levels.PARAMETERS}
DIFF_PARAMETERS: Parameters = {
    **ranges.PARAMETERS,
    "from_revision": None,
    "from": None,
    "to_revision": None,
    "to": None,
    "limit": None,
    "cursor": None,
    **levels.PARAMETERS,
}


def plan_read(key: bytes, query: bytes, headers: Headers) -> KeyPlan | PastPlan:
    """GET and HEAD /key/<key>. This and all other planners here raise Rejected."""
    if b"revision" not in query and b"at=" not in query:
        return operations.plan_read(key, query, headers)
    given = parameters(query, READ_PARAMETERS)
    if given.keys().isdisjoint(("revision", "at")):
        return operations.plan_read(key, query, headers)
    plan = operations.plan_read(key, b"", headers)
    if plan.if_match:
        raise BadRequest("If-Match does not go with revision= or at=, which name the state to read")
    plan = plan._replace(level=level_of(given))
    revision, moment_ms = state_in(given, "revision", "at")
    return PastPlan(ipc.VALUE, Range.of_key(key), revision, level=plan.level, moment_ms=moment_ms, read=plan)


def plan_history(_: bytes, query: bytes, _headers: Headers) -> PastPlan:
    """GET /history."""
    given = parameters(query, HISTORY_PARAMETERS)
    if "key" not in given:
        raise BadRequest("key= is missing: the key whose history is wanted")
    key = Range.of_key(ranges.key_of("key", given["key"]))
    revision, moment_ms = state_in(given, "revision", "at")
    return PastPlan(ipc.VERSIONS, key, revision, level=level_of(given), limit=_limit(given), moment_ms=moment_ms)


def plan_diff(_: bytes, query: bytes, _headers: Headers) -> PastPlan:
    """GET /diff."""
    given = parameters(query, DIFF_PARAMETERS)
    if given.keys().isdisjoint(("from_revision", "from")):
        raise BadRequest("from_revision= is missing: the revision to compare with; or from=, a time")
    (begin, begin_ms), (until, until_ms) = (state_in(given, f"{name}_revision", name) for name in ("from", "to"))
    if begin > until != ipc.NOW:
        raise BadRequest(f"from_revision is {begin}, which is after to_revision, {until}")
    compared = ranges.range_of(given) or Range()
    start = _start_of(given["cursor"], compared) if "cursor" in given else None
    level, limit = level_of(given), _limit(given)
    return PastPlan(ipc.DIFFERENCES, compared, begin, until, level, limit, start, begin_ms, until_ms)


def _start_of(cursor: str, compared: Range) -> bytes:
    """The cursor of a difference is the key with which its page begins, so it is valid on every node."""
    key = cursors.bytes_of(cursor)
    if key < compared.start or (compared.end and key >= compared.end):
        raise BadRequest("cursor= belongs to another range; send it with the same prefix, or start and end")
    return key


def _limit(given: Mapping[str, str]) -> int:
    return number_in(given, "limit", 1, ROWS_MAX, default=ROWS_DEFAULT)
