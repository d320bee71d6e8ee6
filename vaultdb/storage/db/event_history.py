"""Stores the events of the latest revisions without gaps, so that an interrupted watch can resume.

Consecutive events are packed into one RocksDB record. Each write of the state machine supplies the events since the
previous write. They go into the same batch as the data, and so does the removal of the oldest records that exceed a
limit. After a crash, the history therefore ends exactly where the state does. Anything else that changes the revision,
such as a restore, clears the history.

A large revision is stored in parts, because RocksDB reads a whole record whenever it looks for a key beside it. Parts
have an allowance of their own, so that they do not displace the events that watches and subscribers have yet to read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple, Protocol

from msgspec import msgpack

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import Event
from vaultdb.kv.store import (
    EVENT_AUTHOR,
    EVENT_BOUND,
    EVENT_CHANGES,
    EVENT_REVISION,
    bound_keys,
    marked_keys,
    split_changes,
)
from vaultdb.storage.db.iterators import RawRow, key_after
from vaultdb.storage.db.layout import (
    HISTORY,
    HISTORY_END,
    HISTORY_EXTENT,
    HISTORY_EXTENT_WITH_PARTS,
    HISTORY_KEY,
    history_key,
    history_part_key,
    history_revision,
    is_history_part,
)
from vaultdb.storage.db.purge import PurgeRequest
from vaultdb.wire.codec import pack, unpack

ROW_BYTES_MAX = 1 * limits.MIB
"""The maximum size of one RocksDB record of events. A single event that is larger gets a record of its own, or
several if it exceeds limits.LARGE_REVISION_BYTES.
"""
ERASED = False
"""The placeholder that is stored in an event instead of a value that has been purged (purge.py)."""
_OLDEST_ROWS_MAX = 64
_OLDEST_BYTES_MAX = 1 * limits.MIB
_EVENT_FRAMING_BYTES = 24
_AUTHOR_BYTES = 40
"""The space allowed for an event's author. A token's name has at most 32 characters."""
_ITEM_FRAMING_BYTES = 5


class _Database(Protocol):
    """The methods of Engine that the history needs."""

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]: ...

    def floor(self, key: bytes) -> bytes | None:
        """Return the last key at or before `key`."""

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write or delete RocksDB records without changing the applied index and revision."""


class HistoryExtent(NamedTuple):
    """The start and the size of the stored history."""

    oldest: int
    """The first revision whose event is stored, or the current revision plus one if the history is empty."""
    bytes: int
    rows: int


class HistoryUpdate(NamedTuple):
    """The changes that one write makes to the history."""

    rows: dict[bytes, bytes | None]
    extent: HistoryExtent
    trimmed: int
    """The number of RocksDB records that the write removes from the old end of the history."""
    parts_bytes: int = 0


class EventHistory:
    """The stored events of the latest revisions. The oldest events are deleted to stay within the settings
    `history_revisions` and `history_bytes`, but the events of the last write are always kept.
    """

    def __init__(self, settings: StorageSettings, rows: _Database, stored_extent: bytes | None, revision: int) -> None:
        self._revisions_max = settings.history_revisions
        self._bytes_max = settings.history_bytes
        self._rows = rows
        self._oldest_rows: deque[tuple[bytes, int]] = deque()
        """A cache of (key, size in bytes) for each of the history's oldest RocksDB records."""
        self.extent = HistoryExtent(revision + 1, 0, 0)
        self._parts_bytes = 0
        """The size of the parts of large revisions. It is included in `extent`."""
        if stored_extent is not None:
            self.extent = HistoryExtent(*HISTORY_EXTENT.unpack_from(stored_extent))
            self._parts_bytes = int.from_bytes(stored_extent[HISTORY_EXTENT.size :], "big")

    def prepare(self, events: Sequence[Event], before: int, revision: int, data_bytes: int = 0) -> HistoryUpdate | None:
        """Return the update for a write that moves from revision `before` to `revision`, or None if none is needed.

        Call `commit` with it once it has been written. `data_bytes`, the size of the written data, saves packing large
        events twice.
        """
        if revision == before and not events:
            return None
        if not events or len(events) != revision - before:
            return self._clear(revision)
        if events[0][EVENT_REVISION] != before + 1 or events[-1][EVENT_REVISION] != revision:
            return self._clear(revision)
        rows: dict[bytes, bytes | None] = {}
        oldest, size_bytes, count = self.extent
        parts_bytes = self._parts_bytes
        if data_bytes <= limits.LARGE_REVISION_BYTES and len(packed := msgpack.encode(events)) <= ROW_BYTES_MAX:
            key = history_key(before + 1)
            rows[key] = packed
            size_bytes += len(key) + len(packed)
        else:
            for key, packed in _split_rows(events):
                rows[key] = packed
                size_bytes += len(key) + len(packed)
                parts_bytes += len(key) + len(packed) if is_history_part(key) else 0
        added, trimmed = len(rows), 0
        while oldest <= before and (
            revision - oldest >= self._revisions_max
            or (
                size_bytes > self._bytes_max
                and size_bytes - min(parts_bytes, limits.LARGE_HISTORY_BYTES_MAX) > self._bytes_max
            )
        ):
            first = oldest
            while oldest == first:  # The parts of a revision are removed together.
                key, row_bytes = self._oldest_row(trimmed)
                rows[key] = None
                trimmed += 1
                size_bytes -= row_bytes
                parts_bytes -= row_bytes if is_history_part(key) else 0
                oldest = history_revision(self._oldest_row(trimmed)[0]) if count > trimmed else before + 1
        extent = HistoryExtent(oldest, size_bytes, count + added - trimmed)
        rows[HISTORY_KEY] = (
            HISTORY_EXTENT_WITH_PARTS.pack(*extent, parts_bytes) if parts_bytes else HISTORY_EXTENT.pack(*extent)
        )
        return HistoryUpdate(rows, extent, trimmed, parts_bytes)

    def commit(self, update: HistoryUpdate) -> None:
        """Record that `update` has been written."""
        self.extent = update.extent
        self._parts_bytes = update.parts_bytes
        for _ in range(update.trimmed):
            self._oldest_rows.popleft()
        if not update.extent.rows:
            self._oldest_rows.clear()

    def read(self, first: int, bytes_max: int, purges: Sequence[PurgeRequest] = ()) -> list[list[Any]]:
        """Return the events from revision `first` on, which must be in the history. They total at most `bytes_max`,
        except that the first may be larger. They end before a large revision, which `read_part` reads, so there are
        none if `first` is one.

        Values that the unfinished `purges` will erase are left out already. Raises CorruptData.
        """
        start = self._rows.floor(history_key(first))
        found: list[list[Any]] = []
        size_bytes = 0
        for row, packed in self._iter_rows(start if start is not None and start > HISTORY else history_key(first)):
            if is_history_part(row) and history_revision(row) == first + len(found):
                return found
            for event in unpack(packed):
                if event[EVENT_REVISION] < first:
                    continue
                if event[EVENT_REVISION] != first + len(found):
                    raise CorruptData(f"the stored history is damaged: revision {first + len(found)} is missing")
                size_bytes += _size_bytes(event)
                if size_bytes > bytes_max and found:
                    return found
                found.append(_for_watchers(event, purges))
        if not found:
            raise CorruptData(f"the stored history is damaged: revision {first} is missing")
        return found

    def read_part(self, revision: int, part: int, purges: Sequence[PurgeRequest] = ()) -> list[list[Any]]:
        """Return one part of a large revision as a list of one event, or an empty list after the last part."""
        key = history_part_key(revision, part)
        found, _ = self._rows.take(key, key + b"\x00", 1, ROW_BYTES_MAX)
        return [_for_watchers(unpack(packed)[0], purges) for _, packed in found]

    def erase(self, rows: Iterable[RawRow], purge: PurgeRequest) -> None:
        """Erase the values that `purge` affects from `rows`, which are RocksDB records of the history, and write them
        back.
        """
        changed: dict[bytes, bytes | None] = {}
        grown_bytes, parts_bytes = 0, self._parts_bytes
        for row, packed in rows:
            if purge.key not in packed:
                continue
            events = unpack(packed)
            for event in events:
                if purge.affects(event):
                    event[EVENT_CHANGES] = _erase_value(event[EVENT_CHANGES], purge.key)
            changed[row] = erased = pack(events)
            grown_bytes += len(erased) - len(packed)
            parts_bytes += len(erased) - len(packed) if is_history_part(row) else 0
        if changed:
            extent = self.extent._replace(bytes=self.extent.bytes + grown_bytes)
            stored = (
                HISTORY_EXTENT_WITH_PARTS.pack(*extent, parts_bytes) if parts_bytes else HISTORY_EXTENT.pack(*extent)
            )
            self._rows.amend({**changed, HISTORY_KEY: stored})
            self.extent, self._parts_bytes = extent, parts_bytes
            self._oldest_rows.clear()

    def statistics(self) -> dict[str, int]:
        return {"oldest": self.extent.oldest, "bytes": self.extent.bytes, "rows": self.extent.rows}

    def _clear(self, revision: int) -> HistoryUpdate:
        """Return the update that deletes the whole history."""
        rows: dict[bytes, bytes | None] = {}
        if self.extent.rows:
            rows = {key: None for key, _ in self._iter_rows(HISTORY)}
            rows[HISTORY_KEY] = None
        return HistoryUpdate(rows, HistoryExtent(revision + 1, 0, 0), 0)

    def _oldest_row(self, position: int) -> tuple[bytes, int]:
        """Return (key, size in bytes) of one of the history's RocksDB records. `position` counts from 0 for
        the oldest record, and the record must exist.
        """
        cached = self._oldest_rows
        while position >= len(cached):
            low = cached[-1][0] + b"\x00" if cached else history_key(self.extent.oldest)  # skips trimmed rows
            found, _ = self._rows.take(low, HISTORY_END, _OLDEST_ROWS_MAX, _OLDEST_BYTES_MAX)
            if not found:
                raise CorruptData(
                    f"the stored history is damaged: it has fewer than the expected {self.extent.rows} records"
                )
            cached.extend((key, len(key) + len(packed)) for key, packed in found)
        return cached[position]

    def _iter_rows(self, low: bytes) -> Iterator[RawRow]:
        ended = False
        while not ended:
            found, ended = self._rows.take(low, HISTORY_END, _OLDEST_ROWS_MAX, _OLDEST_BYTES_MAX)
            yield from found
            if found:
                low = key_after(found)


def _split_rows(events: Sequence[Event]) -> list[RawRow]:
    """Pack events that do not fit into one RocksDB record."""
    rows: list[RawRow] = []
    for is_large, group in groupby(events, lambda event: _size_bytes(event) > limits.LARGE_REVISION_BYTES):
        run = [*group]
        rows += [row for event in run for row in _pack_parts(event)] if is_large else _pack_rows(run)
    return rows


def _pack_parts(event: Event) -> list[RawRow]:
    rows: list[RawRow] = []
    revision, clock_ms, flat = event[:EVENT_AUTHOR]
    key_sets = bound_keys(event), marked_keys(event)
    for part in split_changes(flat, ROW_BYTES_MAX):
        bound, marked = ([at for at, key in enumerate(part[::2]) if key in keys] if keys else [] for keys in key_sets)
        numbers = [bound, marked] if marked else [bound] if bound else []
        packed = pack([[revision, clock_ms, part, *event[EVENT_AUTHOR:EVENT_BOUND], *numbers]])
        rows.append((history_part_key(revision, len(rows)), packed))
    return rows


def _pack_rows(events: Sequence[Event]) -> list[RawRow]:
    """Pack events into RocksDB records of limited size."""
    packed = pack(events)
    if len(packed) <= ROW_BYTES_MAX or len(events) == 1:
        return [(history_key(events[0][EVENT_REVISION]), packed)]
    middle = len(events) // 2
    return _pack_rows(events[:middle]) + _pack_rows(events[middle:])


def _for_watchers(event: list[Any], purges: Sequence[PurgeRequest]) -> list[Any]:
    """Remove the purged values and the lists of bound and marked keys from an event, and return it."""
    for purge in purges:
        if purge.affects(event):
            event[EVENT_CHANGES] = _erase_value(event[EVENT_CHANGES], purge.key)
    del event[EVENT_BOUND:]
    if ERASED in event[EVENT_CHANGES]:
        event[EVENT_CHANGES] = _drop_erased(event[EVENT_CHANGES])
    return event


def _erase_value(flat: Sequence[Any], key: bytes) -> list[Any]:
    """Return an event's [key, value, ...] with the value of `key` replaced by ERASED."""
    pairs = zip(flat[::2], flat[1::2], strict=True)
    return [part for one, value in pairs for part in (one, ERASED if one == key and value is not None else value)]


def _drop_erased(flat: Sequence[Any]) -> list[Any]:
    """Return an event's list [key, value, ...] without the pairs whose values were purged. Watchers do not need those
    pairs, because a later change of the same key follows.
    """
    pairs = zip(flat[::2], flat[1::2], strict=True)
    return [part for key, value in pairs if value is not ERASED for part in (key, value)]


def _size_bytes(event: Sequence[Any]) -> int:
    """Return an upper estimate of the event's size in a message."""
    items = event[EVENT_CHANGES]
    author_bytes = _AUTHOR_BYTES if len(event) > EVENT_AUTHOR else 0
    return (
        _EVENT_FRAMING_BYTES
        + author_bytes
        + _ITEM_FRAMING_BYTES * len(items)
        + sum(len(item) for item in items if item)
    )
