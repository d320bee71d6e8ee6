"""The types of reads of earlier revisions: what to read, and the result."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import Versioned
from vaultdb.wire import ipc
from vaultdb.wire.ipc import HistoryReply

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)


class HistorySpec(NamedTuple):
    """Describes a read of earlier revisions."""

    what: int
    """The kind of query: VALUE or VERSIONS of one key, or DIFFERENCES, KEYS or CHANGE_LIST of a range
    (wire/ipc.py).
    """
    range: Range
    revision: int
    """The revision to read, to compare from, or after which to list changes. ipc.NOW means the current one."""
    until: int = ipc.NOW
    """The revision to compare to, or up to which to list changes."""
    level: ConsistencyLevel = LINEARIZABLE
    limit: int = 1
    """The maximum number of versions, keys or changes to return."""
    start: bytes | None = None
    """The first key of this page, or None to begin at the start of the range."""
    time_ms: int | None = None
    """A wall-clock time that selects the revision, instead of `revision`."""
    until_ms: int | None = None
    """A wall-clock time that selects the revision, instead of `until`."""


class HistoryResult(NamedTuple):
    """The result of a read of earlier revisions."""

    spec: HistorySpec
    """The request, with its times replaced by revisions."""
    reply: HistoryReply
    staleness_ms: int | None
    """The maximum age of this node's state when the read was admitted, or None if it is unknown."""
    value: Versioned | None = None
    """For a VALUE query, the key's value, or None if it did not exist."""
    missing_before: int | None = None
    """For a CHANGE_LIST query, the revision before which requested changes may be missing, or None if none are."""


def format_time(time_ms: int) -> str:
    """Format a time as RFC 3339 with milliseconds. Times before 1970 are clamped to that year's start."""
    return (_EPOCH + max(0, time_ms) * _MS).isoformat(timespec="milliseconds").replace("+00:00", "Z")
