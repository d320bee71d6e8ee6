"""The reply to a query about an earlier revision (HISTORY_REPLY in ipc.py), decoded into named fields.

In the message itself, two fields have several meanings each. Only `encode_reply` and `decode_reply` know them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from vaultdb.wire import ipc

StoredValue = list[Any]
"""A key's [value, revision], as a history query returns it.

If this is the key's current value and it expires, its deadline and lease id follow. In a reply to DIFFERENCES, the
older of the two values instead has True as a third element if it had a deadline or lease.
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


@dataclass
class SearchResult:
    """The results of a history query, in `rows`. At most one of the other fields is set."""

    rows: list[Any] = field(default_factory=list)
    """The keys, versions or revisions that were found. Their format depends on the kind of query (ipc.py)."""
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


class HistoryReply(NamedTuple):
    """The fields of HISTORY_REPLY."""

    applied_index: int
    revision: int
    """The current revision of the store."""
    oldest: int
    """The first revision whose change is stored. The state of the revision before it can still be read."""
    result: SearchResult
    purges: list[PurgeRecord]
    """For VALUE and VERSIONS, the latest purges of the key, newest first."""
    is_busy: bool = False
    """Whether the query was refused because too many are running. `oldest` is then 0."""


def encode_reply(reply: HistoryReply) -> list[Any]:
    """Return the fields of a HISTORY_REPLY message for `reply`, without the leading kind, instance id and batch
    number.
    """
    oldest = ipc.BUSY_VIEWS if reply.is_busy else reply.oldest
    purges = [[*purge] for purge in reply.purges]
    return [reply.applied_index, reply.revision, oldest, reply.result.rows, _encode_next(reply.result), purges]


def decode_reply(
    kind: int, applied_index: int, revision: int, oldest: int, rows: list[Any], next_: Any, purges: Sequence[Any] = ()
) -> HistoryReply:
    """Decode the reply to a history query of this `kind`. The other arguments are the fields of HISTORY_REPLY
    (ipc.py).
    """
    result = SearchResult(rows)
    if next_ is not None:
        _decode_next(kind, next_, result)
    records = [PurgeRecord(*purge) for purge in purges]
    return HistoryReply(applied_index, revision, max(0, oldest), result, records, is_busy=oldest < 0)


def _encode_next(result: SearchResult) -> bytes | int | list[int] | None:
    if result.is_time_ambiguous:
        return [ipc.AMBIGUOUS_TIME, 0]
    if result.first_timed is not None:
        return [*result.first_timed]
    if result.known_from is not None:
        return result.known_from
    if result.next_revision is not None:
        return result.next_revision
    return result.next_key


def _decode_next(kind: int, next_: Any, result: SearchResult) -> None:
    if kind == ipc.REVISION_AT_TIME:
        revision, time_ms = next_
        if revision == ipc.AMBIGUOUS_TIME:
            result.is_time_ambiguous = True
        else:
            result.first_timed = TimedRevision(revision, time_ms)
    elif kind in (ipc.VERSIONS, ipc.CHANGE_LIST):
        result.next_revision = next_
    elif isinstance(next_, int):
        result.known_from = next_
    else:
        result.next_key = next_
