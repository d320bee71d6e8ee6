"""History: the events of the last revisions without a gap, so that a watch can go on where it was interrupted.

A write of the state machine brings the events of the revisions since the write before it. They go into the same batch
as the data, and the oldest rows that are over a limit go in it too; so after a crash history ends exactly where the
state does. Whatever moves the revision otherwise (a restore) ends the history that was there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import Event
from vaultdb.storage.db.iterators import RawRow
from vaultdb.storage.db.layout import HISTORY, HISTORY_END, HISTORY_EXTENT, HISTORY_KEY, history_key
from vaultdb.storage.db.purge import PurgeRequest
from vaultdb.wire.codec import pack, unpack

ROW_BYTES_MAX = 1 * limits.MIB
"""Of one row, unless a single event is larger."""
ERASED = False
"""In an event, in the place of a value that was purged (purge.py)."""
_OLDEST_ROWS_MAX = 64
_OLDEST_BYTES_MAX = 1 * limits.MIB
_EVENT_FRAMING_BYTES = 24
_AUTHOR_BYTES = 40
"""Of who made an event: the name of a token has 32 characters at most."""
_ITEM_FRAMING_BYTES = 5


class _Database(Protocol):
    """The extent of the history in the database."""

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]: ...

    def floor(self, key: bytes) -> bytes | None:
        """The last key at or before `key`."""

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Change rows without moving the position."""


class HistoryExtent(NamedTuple):
    oldest: int
    """The first revision whose event is kept; one above the revision of the state if there is none."""
    bytes: int
    rows: int


class HistoryUpdate(NamedTuple):
    """The changes that one write makes to the history."""

    rows: dict[bytes, bytes | None]
    extent: HistoryExtent
    trimmed: int
    """Of the oldest rows."""


class EventHistory:
    """At most `history_revisions` and `history_bytes`, by whole rows; the last write's are kept in any case."""

    def __init__(self, settings: StorageSettings, rows: _Database, stored_extent: bytes | None, revision: int) -> None:
        self._revisions_max = settings.history_revisions
        self._bytes_max = settings.history_bytes
        self._rows = rows
        self._oldest_rows: deque[tuple[int, int]] = deque()
        """(first revision, bytes) of the first rows that are kept, as far as they have been looked at."""
        self.extent = HistoryExtent(revision + 1, 0, 0)
        if stored_extent is not None:
            self.extent = HistoryExtent(*HISTORY_EXTENT.unpack(stored_extent))

    def prepare(self, events: Sequence[Event], before: int, revision: int) -> HistoryUpdate | None:
        """The write that moves the state from the revision `before` to `revision`. None: nothing is to be done.
        It happens with `commit`, once it is written.
        """
        if revision == before and not events:
            return None
        if not events or (events[0][0], events[-1][0], len(events)) != (before + 1, revision, revision - before):
            return self._clear(revision)
        rows: dict[bytes, bytes | None] = {}
        added_bytes = 0
        for first, packed in _pack_rows(events):
            key = history_key(first)
            rows[key] = packed
            added_bytes += len(key) + len(packed)
        oldest, size_bytes, count = self.extent
        grown = HistoryExtent(oldest, size_bytes + added_bytes, count + len(rows))
        return self._trimmed(rows, grown, before, revision)

    def commit(self, update: HistoryUpdate) -> None:
        """`step` is written."""
        self.extent = update.extent
        for _ in range(update.trimmed):
            self._oldest_rows.popleft()
        if not update.extent.rows:
            self._oldest_rows.clear()

    def read(self, first: int, bytes_max: int, purges: Sequence[PurgeRequest] = ()) -> list[list[Any]]:
        """Events from the revision `first` on, which must be there: of `bytes_max` bytes, or one. `purges`: those that
        are not carried out yet.

        Raises CorruptData.
        """
        start = self._rows.floor(history_key(first))
        found: list[list[Any]] = []
        size_bytes = 0
        for key, packed in self._iter_rows(start if start is not None and start > HISTORY else history_key(first)):
            for event in unpack(packed):
                if event[0] < first:
                    continue
                if event[0] != first + len(found):
                    raise CorruptData(f"revision {first + len(found)} is missing in the history row {key.hex()}")
                size_bytes += _size_bytes(event)
                if size_bytes > bytes_max and found:
                    return found
                for purge in purges:
                    if purge.affects(event):
                        event[2] = _erase_value(event[2], purge.key)
                if ERASED in event[2]:
                    event[2] = _drop_erased(event[2])
                found.append(event)
        if not found:
            raise CorruptData(f"revision {first} is missing in the history")
        return found

    def erase(self, rows: Iterable[RawRow], purge: PurgeRequest) -> None:
        """Erase what `purge` names in these rows, which are there."""
        changed: dict[bytes, bytes | None] = {}
        grown_bytes = 0
        for row, packed in rows:
            if purge.key not in packed:
                continue
            events = unpack(packed)
            for event in events:
                if purge.affects(event):
                    event[2] = _erase_value(event[2], purge.key)
            changed[row] = erased = pack(events)
            grown_bytes += len(erased) - len(packed)
        if changed:
            extent = self.extent._replace(bytes=self.extent.bytes + grown_bytes)
            self._rows.amend({**changed, HISTORY_KEY: HISTORY_EXTENT.pack(*extent)})
            self.extent = extent
            self._oldest_rows.clear()

    def statistics(self) -> dict[str, int]:
        return {"oldest": self.extent.oldest, "bytes": self.extent.bytes, "rows": self.extent.rows}

    def _clear(self, revision: int) -> HistoryUpdate:
        """Drop what there is."""
        rows: dict[bytes, bytes | None] = {}
        if self.extent.rows:
            rows = {key: None for key, _ in self._iter_rows(HISTORY)}
            rows[HISTORY_KEY] = None
        return HistoryUpdate(rows, HistoryExtent(revision + 1, 0, 0), 0)

    def _trimmed(
        self, rows: dict[bytes, bytes | None], grown: HistoryExtent, before: int, revision: int
    ) -> HistoryUpdate:
        oldest, size_bytes, count = grown
        added, trimmed = len(rows), 0
        while oldest <= before and (revision - oldest >= self._revisions_max or size_bytes > self._bytes_max):
            first, row_bytes = self._oldest_row(trimmed)
            rows[history_key(first)] = None
            trimmed += 1
            size_bytes -= row_bytes
            count -= 1
            oldest = self._oldest_row(trimmed)[0] if count > added else before + 1
        extent = HistoryExtent(oldest, size_bytes, count)
        rows[HISTORY_KEY] = HISTORY_EXTENT.pack(*extent)
        return HistoryUpdate(rows, extent, trimmed)

    def _oldest_row(self, position: int) -> tuple[int, int]:
        """(first revision, bytes) of the row at this place from the oldest on, which must be there."""
        cached = self._oldest_rows
        while position >= len(cached):
            low = history_key(cached[-1][0] + 1 if cached else self.extent.oldest)  # behind all that was trimmed
            found, _ = self._rows.take(low, HISTORY_END, _OLDEST_ROWS_MAX, _OLDEST_BYTES_MAX)
            if not found:
                raise CorruptData(f"history rows are missing: there should be {self.extent}")
            cached.extend((int.from_bytes(key[len(HISTORY) :], "big"), len(key) + len(packed)) for key, packed in found)
        return cached[position]

    def _iter_rows(self, low: bytes) -> Iterator[RawRow]:
        ended = False
        while not ended:
            found, ended = self._rows.take(low, HISTORY_END, _OLDEST_ROWS_MAX, _OLDEST_BYTES_MAX)
            yield from found
            if found:
                low = found[-1][0] + b"\x00"


def _pack_rows(events: Sequence[Event]) -> Iterator[tuple[int, bytes]]:
    """Rows, each with its first revision."""
    packed = pack(events)
    if len(packed) <= ROW_BYTES_MAX or len(events) == 1:
        yield events[0][0], packed
        return
    middle = len(events) // 2
    yield from _pack_rows(events[:middle])
    yield from _pack_rows(events[middle:])


def _erase_value(flat: Sequence[Any], key: bytes) -> list[Any]:
    """[key, value, ...] of an event, with the value of `key` erased."""
    pairs = zip(flat[::2], flat[1::2], strict=True)
    return [part for one, value in pairs for part in (one, ERASED if one == key and value is not None else value)]


def _drop_erased(flat: Sequence[Any]) -> list[Any]:
    """The same for those who follow the changes: they need not know that there was one, since a later one follows."""
    return [part for pair in zip(flat[::2], flat[1::2], strict=True) if pair[1] is not ERASED for part in pair]


def _size_bytes(event: list[Any]) -> int:
    """About what it takes in a message, never less."""
    items = event[2]
    author_bytes = _AUTHOR_BYTES if len(event) > 3 else 0
    return (
        _EVENT_FRAMING_BYTES
        + author_bytes
        + _ITEM_FRAMING_BYTES * len(items)
        + sum(len(item) for item in items if item)
    )
