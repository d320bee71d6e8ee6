"""Orders to erase the past of a key: the cluster gives one by writing PURGE_KEY with the name of that key as its value.

The last change stays, so that those who follow the changes end with the present value. The order is stored in the same
batch as that write. From then on nobody is told an earlier value: those who follow the changes get them without it
(storage/reads/polls.py), and questions about the past wait (storage/history/reader.py) until all is erased
(storage/history/purge_job.py). The same batch stores a record of the purge, which is never removed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.kv.machine import Event
from vaultdb.storage.db.iterators import DatabaseView, RawRow
from vaultdb.storage.db.layout import REVISION_MAX, purge_record_key, purge_record_revision
from vaultdb.wire.codec import pack, unpack

_RECORDS_LISTED_MAX = 100


class PurgeRequest(NamedTuple):
    """All values that `key` had up to the revision `until` go, but not that of the revision `kept_revision`."""

    key: bytes
    until: int
    kept_revision: int
    """0: the key was deleted."""

    def affects(self, event: Sequence[Any]) -> bool:
        """Whether the event has such a value, or the deletion of the key."""
        return self.kept_revision != event[0] <= self.until and self.key in event[2][::2]


def find_purges(events: Sequence[Event], stored_revision: Callable[[bytes], int]) -> list[PurgeRequest]:
    """The orders among `events`, which are not written yet. `stored_revision` tells that of a key's value, or 0."""
    found: list[PurgeRequest] = []
    for position, event in enumerate(events):
        key = _values(event).get(limits.PURGE_KEY)
        if key is None:
            continue
        last = stored_revision(key)
        for earlier in events[:position]:
            if key in earlier[2][::2]:
                last = 0 if _values(earlier)[key] is None else earlier[0]
        found.append(PurgeRequest(key, event[0], last))
    return found


def record_rows(events: Sequence[Event]) -> Iterator[RawRow]:
    """The rows that record the purges among `events`."""
    for event in events:
        if (key := _values(event).get(limits.PURGE_KEY)) is not None:
            yield purge_record_key(key, event[0]), pack((event[1], event[3] if len(event) > 3 else None))


def read_records(view: DatabaseView, key: bytes) -> list[tuple[int, int, str | None]]:
    """The revision, log time and author of the latest purges of `key`, newest first."""
    span = purge_record_key(key, REVISION_MAX), purge_record_key(key, 0)
    rows, _ = view.take(*span, _RECORDS_LISTED_MAX, limits.MIB)
    return [(purge_record_revision(row), *unpack(packed)) for row, packed in rows]


def _values(event: Event) -> dict[bytes, Any]:
    return dict(zip(event[2][::2], event[2][1::2], strict=True))
