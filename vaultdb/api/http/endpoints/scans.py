"""The endpoint GET /keys, which returns a range of keys as a page, a count or a stream."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.protocol import sse
from vaultdb.api.http.protocol.checks import JSON_TYPE, Headers, Parameters, RequestKind, parameters, weights
from vaultdb.api.http.protocol.params import parse_revision_or_time
from vaultdb.api.model import levels, ranges
from vaultdb.api.model.levels import (
    LINEARIZABLE,
    REVISION_MAX,
    ConsistencyLevel,
    optional_number,
    parse_level,
    parse_number,
)
from vaultdb.api.model.ranges import Range
from vaultdb.errors import BadRequest
from vaultdb.wire import ipc

NDJSON = b"application/x-ndjson"

PAGE_KEYS_DEFAULT = 1_000
PAGE_KEYS_MAX = 10_000
"""The most keys in one page. Streams have no such limit."""
STREAM_KEYS_MAX = REVISION_MAX

_FLAG: tuple[str, ...] = ("true", "false")
SCAN_PARAMETERS: Parameters = {
    **ranges.PARAMETERS,
    **levels.PARAMETERS,
    "limit": None,
    "cursor": None,
    "keys_only": _FLAG,
    "reverse": _FLAG,
    "count": _FLAG,
    "revision_at_least": None,
    "at_revision": None,
    "at": None,
}
_CURRENT_STATE_ONLY = {"count", "reverse", "revision_at_least"}
"""The parameters that cannot be combined with an earlier revision."""
WATCH_PARAMETERS: Parameters = {
    **ranges.PARAMETERS,
    "key": None,
    "from_revision": None,
    "conflate": _FLAG,
    "keys_only": _FLAG,
}


class ScanSpec(NamedTuple):
    """GET /keys. With `cursor`, which is as the client sent it, the scan continues there; range, level and flags are
    then those of the cursor.
    """

    range: Range = Range()
    level: ConsistencyLevel = LINEARIZABLE
    limit: int | None = None
    """The most keys in the answer. None stands for PAGE_KEYS_DEFAULT in a page, and for all keys in a stream."""
    cursor: str | None = None
    keys_only: bool = False
    reverse: bool = False
    counted: bool = False
    revision_at_least: int = 0
    streamed: bool = False
    revision: int = ipc.NOW
    """The earlier revision whose state is read."""
    moment_ms: int | None = None
    """The time of day that takes the place of `revision`."""
    head: bool = False
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


class WatchSpec(NamedTuple):
    """GET /watch."""

    range: Range
    position: int | None = None
    """The watch begins after this revision. None stands for the current revision."""
    keys_only: bool = False
    conflate: bool = False
    is_over: bool = False
    """Set if an EventSource reconnects after it was told `compacted`. The answer 204 makes it stop."""
    head: bool = False
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


class HistorySpec(NamedTuple):
    """A question about earlier revisions (history.py)."""

    what: int
    """VALUE, VERSIONS, DIFFERENCES or KEYS of wire/ipc.py. The first two are about one key."""
    range: Range
    revision: int
    until: int = ipc.NOW
    level: ConsistencyLevel = LINEARIZABLE
    limit: int = 1
    """The most rows in the answer."""
    start: bytes | None = None
    """The first key of this page, if it is not that of the range."""
    moment_ms: int | None = None
    """The time of day that takes the place of `revision`."""
    until_ms: int | None = None
    """The same for `until`."""
    read: HttpReadPlan | None = None
    """For a VALUE, the same read of the present state, which says how to answer."""
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


RangePlan = ScanSpec | WatchSpec | HistorySpec


def plan_scan(_: bytes, query: bytes, headers: Headers) -> ScanSpec:
    """Plan GET /keys. Raises Rejected."""
    given = parameters(query, SCAN_PARAMETERS)
    streamed = _prefers_ndjson(headers.get(b"accept", b""))
    limit = optional_number(given, "limit", 1, STREAM_KEYS_MAX if streamed else PAGE_KEYS_MAX, default=None)
    if "cursor" in given:
        if others := given.keys() - {"cursor", "limit"}:
            raise BadRequest(f"with cursor= there can be limit= only, not {min(others)}=: the cursor knows the rest")
        return ScanSpec(limit=limit, cursor=given["cursor"], streamed=streamed)
    count = _is_set(given, "count")
    if count and (others := given.keys() & {"limit", "keys_only", "reverse"}):
        raise BadRequest(f"count=true tells a number; {min(others)}= has no meaning with it")
    revision, moment_ms = parse_revision_or_time(given, "at_revision", "at")
    if (revision, moment_ms) != (ipc.NOW, None) and (others := given.keys() & _CURRENT_STATE_ONLY):
        raise BadRequest(f"{min(others)}= does not go with an earlier revision")
    return ScanSpec(
        ranges.parse_range(given) or Range(),
        parse_level(given),
        limit,
        keys_only=_is_set(given, "keys_only"),
        reverse=_is_set(given, "reverse"),
        counted=count,
        revision_at_least=optional_number(given, "revision_at_least", 0, REVISION_MAX, default=0),
        streamed=streamed and not count,
        revision=revision,
        moment_ms=moment_ms,
    )


def plan_watch(_: bytes, query: bytes, headers: Headers) -> WatchSpec:
    """Plan GET /watch. Raises Rejected."""
    given = parameters(query, WATCH_PARAMETERS)
    if "key" in given:
        if others := given.keys() & ranges.PARAMETERS.keys():
            raise BadRequest(f"key= cannot be combined with {min(others)}=")
        watched = Range.of_key(ranges.parse_key("key", given["key"]))
    else:
        watched = ranges.parse_range(given) or Range()
    last = headers.get(b"last-event-id", b"").strip()
    if last == b"%d" % sse.COMPACTED_ID:
        return WatchSpec(watched, is_over=True)
    return WatchSpec(
        watched, _position(given, last), keys_only=_is_set(given, "keys_only"), conflate=_is_set(given, "conflate")
    )


def _position(given: Mapping[str, str], last: bytes) -> int | None:
    """Return the revision after which a watch starts, or None for the current one. Last-Event-ID takes precedence,
    because a reconnecting browser sends it together with the original URL.
    """
    if last:
        return parse_number("Last-Event-ID", last.decode("latin-1"), 0, REVISION_MAX)
    if "from_revision" in given:
        return parse_number("from_revision", given["from_revision"], 1, REVISION_MAX) - 1
    return None


def _is_set(given: Mapping[str, str], name: str) -> bool:
    return given.get(name, "false") == "true"


@lru_cache(maxsize=256)
def _prefers_ndjson(accept: bytes) -> bool:
    """Whether Accept names application/x-ndjson and does not prefer application/json to it."""
    ndjson, json = weights(accept, NDJSON, JSON_TYPE)
    return 0.0 < ndjson >= json
