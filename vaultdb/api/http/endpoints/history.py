"""The endpoints that read earlier revisions: GET /key/<key>?revision=, GET /history and GET /diff."""

from __future__ import annotations

from collections.abc import Mapping

from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.endpoints import reads
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.scans import HistorySpec
from vaultdb.api.http.protocol.checks import Headers, Parameters, parameters
from vaultdb.api.http.protocol.params import parse_revision_or_time
from vaultdb.api.model import levels, ranges
from vaultdb.api.model.levels import optional_number, parse_level
from vaultdb.api.model.ranges import Range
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


def plan_read(key: bytes, query: bytes, headers: Headers) -> HttpReadPlan | HistorySpec:
    """Plan GET and HEAD /key/<key>, for the current or an earlier revision. Like all planners here, it raises
    Rejected.
    """
    if b"revision" not in query and b"at=" not in query:
        return reads.plan_read(key, query, headers)
    given = parameters(query, READ_PARAMETERS)
    if given.keys().isdisjoint(("revision", "at")):
        return reads.plan_read(key, query, headers)
    plan = reads.plan_read(key, b"", headers)
    if plan.if_match:
        raise BadRequest("If-Match does not go with revision= or at=, which name the state to read")
    plan = plan._replace(level=parse_level(given))
    revision, moment_ms = parse_revision_or_time(given, "revision", "at")
    return HistorySpec(ipc.VALUE, Range.of_key(key), revision, level=plan.level, moment_ms=moment_ms, read=plan)


def plan_history(_: bytes, query: bytes, _headers: Headers) -> HistorySpec:
    """Plan GET /history."""
    given = parameters(query, HISTORY_PARAMETERS)
    if "key" not in given:
        raise BadRequest("key= is missing: the key whose history is wanted")
    key = Range.of_key(ranges.parse_key("key", given["key"]))
    revision, moment_ms = parse_revision_or_time(given, "revision", "at")
    return HistorySpec(ipc.VERSIONS, key, revision, level=parse_level(given), limit=_limit(given), moment_ms=moment_ms)


def plan_diff(_: bytes, query: bytes, _headers: Headers) -> HistorySpec:
    """Plan GET /diff."""
    given = parameters(query, DIFF_PARAMETERS)
    if given.keys().isdisjoint(("from_revision", "from")):
        raise BadRequest("from_revision= is missing: the revision to compare with; or from=, a time")
    (begin, begin_ms), (until, until_ms) = (
        parse_revision_or_time(given, f"{name}_revision", name) for name in ("from", "to")
    )
    if begin > until != ipc.NOW:
        raise BadRequest(f"from_revision is {begin}, which is after to_revision, {until}")
    compared = ranges.parse_range(given) or Range()
    start = _start_of(given["cursor"], compared) if "cursor" in given else None
    level, limit = parse_level(given), _limit(given)
    return HistorySpec(ipc.DIFFERENCES, compared, begin, until, level, limit, start, begin_ms, until_ms)


def _start_of(cursor: str, compared: Range) -> bytes:
    """Decode the cursor of a diff. It is simply the first key of the next page, so it is valid on every node."""
    key = cursors.from_base64(cursor)
    if key < compared.start or (compared.end and key >= compared.end):
        raise BadRequest("cursor= belongs to another range; send it with the same prefix, or start and end")
    return key


def _limit(given: Mapping[str, str]) -> int:
    return optional_number(given, "limit", 1, ROWS_MAX, default=ROWS_DEFAULT)
