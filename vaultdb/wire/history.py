"""The result of a query about an earlier revision (`ipc.HistoryQuery`). Its rows depend on the kind of the query.

VALUE, the state of the one key in the range at `revision`
    [key, state, current state]
DIFFERENCES, the keys that changed between `revision` and `until`
    [key, state before, state after], in key order.
VERSIONS, the latest changes of the one key in the range, up to `revision`
    [revision, clock_ms, value | nil, time_ms, author | nil], newest first. A time is 0 if it is unknown.
KEYS, the keys that existed at `revision`
    [key, value, revision], followed by true for a marked string. A page may have few rows or none, and still a next
    key.
CHANGE_LIST, the stored changes after `revision` and up to `until`
    [revision, clock_ms, [key, value | nil, ...], author | nil, time_ms], oldest first, with the keys in order. The page
    ends with the revision that reaches `rows_max` changes, or earlier, and may be empty. There are rows below `oldest`
    too, but other changes may be missing between them. A value that was purged is false.
REVISION_AT_TIME, the last revision whose recorded time is not after `revision`, which is a time in ms here
    One row [first, last, now_ms]. The time belongs to a revision from `first` to `last`, and the range is the same at
    all of them. now_ms is the recorded time of the current state.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import Struct, field

StoredValue = list[Any]
"""A key's [value, revision], as a history query returns it.

If this is the key's current value and it expires, its deadline and lease id follow. In a reply to DIFFERENCES, the
older of the two values instead has True as a third element if it had a deadline or lease. A marked string
(kv/encoding/hashes.py) always has five elements, like a Versioned.
"""
KeyState = StoredValue | int | None
"""The state of a key at some revision.

A list is the key's value and revision. None means that the key did not exist. An int means that the state is no longer
stored, and is the revision from which the key's states are known.
"""


class TimedRevision(NamedTuple):
    """A revision, and the wall-clock time at which it was made."""

    revision: int
    time_ms: int


class PurgeRecord(NamedTuple):
    """Records when and by whom the history of the queried key was purged."""

    revision: int
    time_ms: int
    """The wall-clock time of the purge, or 0 if it is unknown."""
    author: str | None


class SearchResult(Struct):
    """The results of a history query, in `rows`. At most one of the other fields is set."""

    rows: list[Any] = field(default_factory=list)
    next_key: bytes | None = None
    """For KEYS and DIFFERENCES, the key at which the next page starts."""
    next_revision: int | None = None
    """For VERSIONS and CHANGE_LIST, the revision at which the next page starts."""
    known_from: int | None = None
    """The first revision at which the states of all examined keys are still stored.

    It is set only if a KEYS query asked for a state that is no longer stored.
    """
    first_timed: TimedRevision | None = None
    """The earliest revision after the requested time whose wall-clock time is known.

    It is set only if a REVISION_AT_TIME query cannot be answered, because the times of the revisions around then are no
    longer stored or were lost in a restore.
    """
    is_time_ambiguous: bool = False
    """For REVISION_AT_TIME, whether the clocks of two leaders disagreed about the requested time."""
