"""Requests to erase the old values of a key. The cluster makes one by writing the key's name to PURGE_KEY.

The latest change is kept, so that watchers still end up with the current value. The request is stored in the same batch
as that write, and from then on no earlier value is returned. Watchers get events without them (reads/polls.py), and
history queries wait (history/reader.py) until they are erased (history/purge_job.py). The same batch stores a record of
the purge, which takes about 70 bytes and is never removed. Release 0.2.0 stored no such record, and purging a retained
key there made all of its earlier history unreadable. Now a read fails only if it would have returned an erased value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.kv.machine import Event
from vaultdb.kv.store import EVENT_CHANGES, EVENT_CLOCK_MS, EVENT_REVISION, author_of
from vaultdb.storage.db.iterators import DatabaseView, RawRow
from vaultdb.storage.db.layout import REVISION_MAX, purge_record_key, purge_record_revision
from vaultdb.wire.codec import pack, unpack

_RECORDS_LISTED_MAX = 100


class PurgeRequest(NamedTuple):
    """A request to erase all values of `key` up to revision `until`, except the one at `kept_revision`."""

    key: bytes
    until: int
    kept_revision: int
    """The revision of the key's value at the time of the request, or 0 if the key did not exist."""

    def affects(self, event: Sequence[Any]) -> bool:
        """Return whether the event has a value that this purge erases, or a deletion of the key."""
        return self.kept_revision != event[EVENT_REVISION] <= self.until and self.key in event[EVENT_CHANGES][::2]


def find_purges(events: Sequence[Event], stored_revision: Callable[[bytes], int]) -> list[PurgeRequest]:
    """Return the purge requests in the unwritten `events`. `stored_revision` gives a key's stored revision, or 0."""
    found: list[PurgeRequest] = []
    for position, event in enumerate(events):
        key = _values(event).get(limits.PURGE_KEY)
        if key is None:
            continue
        kept_revision = stored_revision(key)
        for earlier in events[:position]:
            if key in earlier[EVENT_CHANGES][::2]:
                kept_revision = 0 if _values(earlier)[key] is None else earlier[EVENT_REVISION]
        found.append(PurgeRequest(key, event[EVENT_REVISION], kept_revision))
    return found


def record_rows(events: Sequence[Event]) -> Iterator[RawRow]:
    """Yield a RocksDB (key, value) pair for each purge in `events`, which records its time and author."""
    for event in events:
        if (key := _values(event).get(limits.PURGE_KEY)) is not None:
            yield (
                purge_record_key(key, event[EVENT_REVISION]),
                pack((event[EVENT_CLOCK_MS], author_of(event))),
            )


def read_records(view: DatabaseView, key: bytes) -> list[tuple[int, int, str | None]]:
    """Return (revision, time on the replicated clock, author) for each of the latest purges of `key`, newest first."""
    span = purge_record_key(key, REVISION_MAX), purge_record_key(key, 0)
    rows, _ = view.take(*span, _RECORDS_LISTED_MAX, limits.MIB)
    return [(purge_record_revision(row), *unpack(packed)) for row, packed in rows]


def _values(event: Event) -> dict[bytes, Any]:
    return dict(zip(event[EVENT_CHANGES][::2], event[EVENT_CHANGES][1::2], strict=True))
