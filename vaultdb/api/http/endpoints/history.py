"""The endpoints that read earlier revisions: GET /key/<key>?revision=, GET /history and GET /diff.

A future revision is rejected with 400. If no changes of a key were kept, its history lists only the current value. If
older changes were purged or pruned, `oldest_revision` is the revision of the last entry. In a diff, `before` or `after`
is null if the key did not exist.

In a historical scan (scans.py), one discarded value causes the whole page to fail. The error's `oldest_revision` is
then the first revision at which that page can be read in full.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.endpoints import changes, reads
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.protocol import params, responses
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, parameters
from vaultdb.api.http.protocol.json_rows import change_members, member
from vaultdb.api.http.protocol.params import optional_number, parse_level, parse_revision_or_time
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.history import HistorySpec, format_time
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadResult
from vaultdb.errors import BadRequest
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.wire import ipc
from vaultdb.wire.history import HistoryReply, KeyState

ROWS_DEFAULT = 100
ROWS_MAX = 1_000
"""The maximum number of changes or keys in one page."""

READ_PARAMETERS: Parameters = {**params.LEVEL_PARAMETERS, "revision": None, "at": None}
_PERIOD: Parameters = {**params.RANGE_PARAMETERS, "from_revision": None, "from": None, "to_revision": None, "to": None}
_OF_KEY: Parameters = {"key": None, "revision": None, "at": None}
_OF_RANGE: Parameters = {**_PERIOD, "format": ("json", "csv")}
HISTORY_PARAMETERS: Parameters = {**_OF_KEY, **_OF_RANGE, "limit": None, **params.LEVEL_PARAMETERS}
DIFF_PARAMETERS: Parameters = {**_PERIOD, "limit": None, "cursor": None, **params.LEVEL_PARAMETERS}


class HistoryPlan(NamedTuple):
    """A parsed request that reads earlier revisions."""

    spec: HistorySpec
    read: HttpReadPlan | None = None
    """For a request that reads an earlier value of one key, this is the same request parsed as an ordinary read. It
    determines the format of the response. It is None for /history and /diff.
    """
    is_csv: bool = False
    """Whether all changes of a range are wanted, as one CSV file."""
    head: bool = False
    """Whether the method is HEAD, so that the file is not sent."""
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


def plan_get(key: bytes, query: bytes, headers: Headers) -> HttpReadPlan | HistoryPlan:
    """Parse a request for GET or HEAD /key/<key>, which may ask for the current or an earlier revision. Raises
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
    revision, time_ms = parse_revision_or_time(given, "revision", "at")
    spec = HistorySpec(ipc.VALUE, Range.of_key(key), revision, level=plan.level, time_ms=time_ms)
    return HistoryPlan(spec, plan)


def plan_history(_: bytes, query: bytes, _headers: Headers) -> HistoryPlan:
    """Parse a request for GET /history."""
    given = parameters(query, HISTORY_PARAMETERS)
    if "key" not in given:
        return _plan_changes(given)
    if others := given.keys() & _OF_RANGE.keys():
        raise BadRequest(f"{min(others)}= is for the history of a range, and cannot be combined with key=")
    key = Range.of_key(params.parse_key("key", given["key"]))
    revision, time_ms = parse_revision_or_time(given, "revision", "at")
    spec = HistorySpec(ipc.VERSIONS, key, revision, level=parse_level(given), limit=_limit(given), time_ms=time_ms)
    return HistoryPlan(spec)


def _plan_changes(given: Mapping[str, str]) -> HistoryPlan:
    listed = params.parse_range(given)
    if listed is None:
        raise BadRequest("key= is missing: the key whose history is wanted; or prefix=, for all keys under it")
    if others := given.keys() & _OF_KEY.keys():
        raise BadRequest(f"{min(others)}= is for the history of a key; for a range, use to_revision= or to=")
    is_csv = given.get("format") == "csv"
    if is_csv and "limit" in given:
        raise BadRequest("limit= cannot be combined with format=csv, which returns all changes at once")
    return HistoryPlan(changes.parse_spec(given, listed, ROWS_MAX if is_csv else _limit(given)), is_csv=is_csv)


def plan_diff(_: bytes, query: bytes, _headers: Headers) -> HistoryPlan:
    """Parse a request for GET /diff."""
    given = parameters(query, DIFF_PARAMETERS)
    if given.keys().isdisjoint(("from_revision", "from")):
        raise BadRequest("from_revision= is missing: the revision to compare with; or from=, a time")
    (begin, begin_ms), (until, until_ms) = (
        parse_revision_or_time(given, f"{name}_revision", name) for name in ("from", "to")
    )
    if begin > until != ipc.NOW:
        raise BadRequest(f"from_revision is {begin}, which is after to_revision, {until}")
    compared = params.parse_range(given) or Range()
    start = _start_of(given["cursor"], compared) if "cursor" in given else None
    level, limit = parse_level(given), _limit(given)
    spec = HistorySpec(ipc.DIFFERENCES, compared, begin, until, level, limit, start, begin_ms, until_ms)
    return HistoryPlan(spec)


def _start_of(cursor: str, compared: Range) -> bytes:
    """Decode the cursor of a diff. It is simply the first key of the next page, so it is valid on every node."""
    key = cursors.from_base64(cursor)
    if key < compared.start or (compared.end and key >= compared.end):
        raise BadRequest("cursor= belongs to another range; send it with the same prefix, or start and end")
    return key


def _limit(given: Mapping[str, str]) -> int:
    return optional_number(given, "limit", 1, ROWS_MAX, default=ROWS_DEFAULT)


async def respond(node: Node, plan: HistoryPlan) -> HttpResponse | ResponseStream:
    """Read earlier revisions, and return the response. Raises Rejected."""
    page = await node.history(plan.spec)
    spec, found, staleness_ms, versioned, _ = page
    if plan.is_csv:
        stream = changes.csv_response(node, page)
        return stream.without_body() if plan.head else stream
    if spec.what == ipc.CHANGE_LIST:
        return changes.page_response(page)
    if plan.read is None:
        return _versions_response(spec, found) if spec.what == ipc.VERSIONS else _diff_response(spec, found)
    value, revision, *_ = versioned or (None, 0)
    result = ReadResult(value, revision, found.applied_index, found.revision, staleness_ms)
    return reads.read_response(plan.read, result, at=spec.revision)


def _versions_response(spec: HistorySpec, found: HistoryReply) -> HttpResponse:
    rows = [f"{{{change_members(*row)}}}" for row in found.result.rows]
    fields = {
        "revision": found.revision if spec.revision < 0 else spec.revision,
        "oldest_revision": found.oldest - 1,
        "more": found.result.next_revision is not None,
        "next_revision": found.result.next_revision,
        "purges": [_purge_fields(*purge) for purge in found.purges],
    }
    return _document(member("key", spec.range.start), "changes", rows, fields)


def _purge_fields(revision: int, time_ms: int, by: str | None) -> dict[str, Any]:
    fields = {"revision": revision, "time": time_ms and format_time(time_ms), "by": by}
    return {name: value for name, value in fields.items() if value}


def _diff_response(spec: HistorySpec, found: HistoryReply) -> HttpResponse:
    until = found.revision if spec.until < 0 else spec.until
    rows = [
        f'{{{member("key", key)},"before":{_state_json(before)},"after":{_state_json(after)}}}'
        for key, before, after in found.result.rows
        if isinstance(before, int) or (before and before[VALUE_FIELD]) != (after and after[VALUE_FIELD])
    ]
    next_key = found.result.next_key
    fields = {"more": next_key is not None, "cursor": None if next_key is None else cursors.to_base64(next_key)}
    return _document(f'"from_revision":{spec.revision},"to_revision":{until}', "keys", rows, fields)


def _state_json(state: KeyState) -> str:
    if state is None:
        return "null"
    if isinstance(state, int):
        return f'{{"oldest_revision":{state}}}'
    value, revision, *bounds = state
    bound = ',"bound":true' if bounds else ""
    return f'{{{member("value", value)},"revision":{revision}{bound}}}'


def _document(first: str, name: str, rows: Sequence[str], fields: dict[str, Any]) -> HttpResponse:
    return responses.json_text(f'{{{first},"{name}":[{",".join(rows)}],{json.dumps(fields)[1:-1]}}}')
