"""Iterates over ranges of raw RocksDB keys (layout.py), in the current state or in a view of one instant.

The cost of a read should not depend on how many keys have been deleted in or next to its range. An iterator therefore
gives up after SKIPPED_MAX consecutive tombstones. The end of that run is then looked up once, and cached for later
reads (empty_ranges.py).

Three features of rocksdict are avoided. Its `items` treats a damaged block as the end of the data, iterators over its
snapshots see later writes, and its lower bound for iterators overwrites the upper bound.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from itertools import islice
from typing import Any, Protocol

from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.db import tuning
from vaultdb.storage.db.empty_ranges import EmptyRanges

SKIPPED_MAX = 64
"""The most tombstones and old versions that an iterator steps over to reach the next key."""

RawRow = tuple[bytes, bytes]
"""A RocksDB key, and the bytes stored under it."""


class RocksDatabase(Protocol):
    """The methods of rocksdict's database that this module needs."""

    def iter(self, read_opt: Any) -> Any: ...


def key_after(rows: list[RawRow]) -> bytes:
    """Return the smallest key that is greater than the last key in `rows`. A forward iteration continues at that
    key.
    """
    key, _ = rows[-1]
    return key + b"\x00"


class IteratorSource:
    """Creates iterators over the current state of a database, and tracks which ranges of that state are empty."""

    def __init__(self, db: RocksDatabase) -> None:
        self._db = db
        self.empty = EmptyRanges([])
        self.version = 0
        """A number that changes with every write."""

    def record_write(self, changes: Mapping[bytes, object], prefix: bytes = b"") -> None:
        """Record changes that RocksDB has accepted, whose keys lack `prefix`. Reads may miss a key that is written
        without this call.
        """
        self.empty = self.empty.after_write(changes, prefix)
        self.version += 1

    def iterator(self, high: bytes, *, skipped_max: int = 0, fill_cache: bool = True) -> Any:
        """Return a RocksDB iterator over the keys below `high`. It keeps only a pointer to `high`, so the caller must
        keep that object alive.
        """
        return self._db.iter(tuning.read_options(high, skipped_max=skipped_max, fill_cache=fill_cache))

    def cache_empty_start(self, low: bytes, high: bytes) -> bool:
        """Cache the part of [low, high) before its first key as empty, and return whether there is such a key."""
        start, end = self.empty.first_unknown(low, high)
        key = None
        while start < end and (key := self._find(start, end, reverse=False)) is None:
            start, end = self.empty.first_unknown(end, high)
        self.empty = self.empty.with_range(low, high if key is None else key)
        return key is not None

    def cache_empty_end(self, low: bytes, high: bytes) -> None:
        """Cache the part of [low, high) after its last key as empty."""
        start, end = self.empty.last_unknown(low, high)
        # A reverse seek has no lower bound, so a forward seek first confirms that there is a key to stop it.
        while start < end and not self.cache_empty_start(start, end):
            start, end = self.empty.last_unknown(low, start)
        if start < end and (key := self._find(start, end, reverse=True)) is not None:
            self.empty = self.empty.with_range(key + b"\x00", high)

    def _find(self, low: bytes, high: bytes, reverse: bool) -> bytes | None:
        iterator = self.iterator(high)
        key = _seek(iterator, low, high, reverse)
        iterator.status()
        return key


class DatabaseView:
    """A consistent view of the database at one instant, which does not see later writes.

    Its RocksDB iterators pin the memtables and files of that instant. Close it soon, and before the engine. A closed
    view is empty.
    """

    def __init__(
        self,
        source: IteratorSource,
        high: bytes,
        position: AppliedPosition,
        translate_errors: AbstractContextManager[None],
        *,
        cached: bool = True,
    ) -> None:
        """Take a snapshot of the keys below `high`. `position` is the applied log position of the database at this
        instant.

        Without `cached`, the view neither fills the block cache nor skips empty ranges. That suits integrity checks,
        which read everything once.
        """
        self.position = position
        self._source = source
        self._high = high  # the iterators point into this object
        self._version = source.version
        self._empty = source.empty if cached else EmptyRanges([])
        self._translate_errors = translate_errors
        with translate_errors:
            self._unlimited: Any = source.iterator(high, fill_cache=cached)
            self._iterator: Any = source.iterator(high, skipped_max=SKIPPED_MAX) if cached else self._unlimited

    def take(
        self, low: bytes, high: bytes, keys_max: int, bytes_max: int, *, reverse: bool = False
    ) -> tuple[list[RawRow], bool]:
        """Return the first (key, value) pairs in [low, high), and whether the range is exhausted. With `reverse`, start
        from the end of the range.

        The list has at most `keys_max` pairs and `bytes_max` bytes, except that one pair is always allowed.
        """
        taken: list[RawRow] = []
        with self._translate_errors:
            found = self._iterate(low, high, reverse)
            for key, read_value in islice(found, keys_max):
                stored = read_value()
                bytes_max -= len(key) + len(stored)
                if bytes_max < 0 and taken:
                    return taken, False
                taken.append((key, stored))
            return taken, next(found, None) is None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of one key, or None. This is fast only if the key exists."""
        with self._translate_errors:
            found = _seek(self._unlimited, key, b"", reverse=False)
            self._unlimited.status()
            return self._unlimited.value() if found == key else None

    def last(self, low: bytes, high: bytes) -> RawRow | None:
        """Return the last (key, value) pair in [low, high), or None if the range is empty."""
        with self._translate_errors:
            for key, read_value in self._iterate(low, high, reverse=True):
                return key, read_value()
        return None

    def take_keys(self, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
        """Return the first `keys_max` keys in [low, high), and whether the range is exhausted."""
        with self._translate_errors:
            found = self._iterate(low, high, reverse=False)
            return [key for key, _ in islice(found, keys_max)], next(found, None) is None

    def close(self) -> None:
        self._iterator = self._unlimited = None

    def _iterate(self, low: bytes, high: bytes, reverse: bool) -> Iterator[tuple[bytes, Callable[[], bytes]]]:
        """Yield each key in [low, high), with a function that returns its value until the next key is requested."""
        iterator = self._iterator
        while iterator is not None:
            if reverse:
                _, high = self._empty.last_unknown(low, high)
            else:
                low, _ = self._empty.first_unknown(low, high)
            if low >= high:
                return
            read_key, read_value, move = iterator.key, iterator.value, iterator.prev if reverse else iterator.next
            key, previous = _seek(iterator, low, high, reverse), None
            is_unlimited = iterator is not self._iterator
            while key is not None:
                if key < low if reverse else key >= high:
                    return
                yield key, read_value
                previous = key
                if is_unlimited or (reverse and key == low):
                    break
                move()
                key = read_key()
            if key is None and not _has_given_up(iterator):
                return
            if previous is None:
                # The seek met tombstones that are not cached. The unlimited iterator finds the key after them.
                self._cache_empty_range(low, high, reverse)
                iterator = self._unlimited
            else:
                low, high = (low, previous) if reverse else (previous + b"\x00", high)
                iterator = self._iterator

    def _cache_empty_range(self, low: bytes, high: bytes, reverse: bool) -> None:
        """Find the end of a run of tombstones in the current state. If that state is newer than this view, only later
        views can use the result.
        """
        if reverse:
            self._source.cache_empty_end(low, high)
        else:
            self._source.cache_empty_start(low, high)
        if self._source.version == self._version:
            self._empty = self._source.empty


def _seek(iterator: Any, low: bytes, high: bytes, reverse: bool) -> bytes | None:
    """Seek to the first key from `low` on, or with `reverse` to the last key below `high`, and return it."""
    if reverse:
        iterator.seek_for_prev(high)
        if iterator.key() == high:
            iterator.prev()
    else:
        iterator.seek(low)
    return iterator.key()  # type: ignore[no-any-return]


def _has_given_up(iterator: Any) -> bool:
    """Return whether an iterator has stopped because of SKIPPED_MAX. Raise its error if it has failed."""
    try:
        iterator.status()
    except Exception as error:  # rocksdict has no narrower class
        if "Too many internal keys skipped" not in str(error):
            raise
        return True
    return False


class ViewCursor:
    """A cursor over the keys [low, high) in a snapshot of the database. Closing the cursor releases the snapshot, and
    must happen before the engine is closed.
    """

    def __init__(self, view: DatabaseView, low: bytes, high: bytes, *, kind_bytes: int) -> None:
        """`kind_bytes` is the length of the type prefix (layout.py) that is removed from each returned key, or 0 to
        return raw keys.
        """
        self._view = view
        self._low = low
        self._high = high
        self._kind_bytes = kind_bytes

    def take(self, keys_max: int, bytes_max: int) -> list[RawRow]:
        """Return the next (key, value) pairs. The list is empty only at the end of the range.

        It has at most `keys_max` pairs and `bytes_max` bytes, except that one pair is always allowed.
        """
        taken, _ = self._view.take(self._low, self._high, keys_max, bytes_max)
        if taken:
            self._low = key_after(taken)
        cut = self._kind_bytes
        return [(key[cut:], stored) for key, stored in taken] if cut else taken

    def close(self) -> None:
        self._view.close()
