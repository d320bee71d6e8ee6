"""Iterates over ranges of raw RocksDB keys (layout.py), in the current state or in a view of one instant.

A damaged block ends RocksDB's iteration as if the data ended there, and only the iterator's status shows it.
rocksdict's fast iterators have no status, so when one of them ends, a second iterator confirms the end.

Two features of rocksdict are avoided: iterators over its snapshots see later writes, and its lower bound for iterators
overwrites the upper bound.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from itertools import islice, repeat
from typing import Any, Protocol

from vaultdb.errors import IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.db import tuning

RawRow = tuple[bytes, bytes]
"""A RocksDB key, and the bytes stored under it."""


class RocksDatabase(Protocol):
    """The methods of rocksdict's database that this module needs."""

    def items(self, backwards: bool, from_key: Any, read_opt: Any) -> Iterable[Any]: ...

    def iter(self, read_opt: Any) -> Any: ...


def key_after(rows: list[RawRow]) -> bytes:
    """Return the smallest key that is greater than the last key in `rows`. A forward iteration continues at that
    key.
    """
    key, _ = rows[-1]
    return key + b"\x00"


def take(source: RocksDatabase, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]:
    """Return the first (key, value) pairs in [low, high), and whether the range is exhausted.

    The list has at most `keys_max` pairs and `bytes_max` bytes, except that one pair is always allowed.
    """
    taken: list[RawRow] = []
    if low >= high:
        return taken, True
    size_bytes = 0
    for row in islice(source.items(False, low, _options(high)), keys_max + 1):
        key, stored = row
        size_bytes += len(key) + len(stored)
        if size_bytes > bytes_max and taken:
            return taken, False
        taken.append(row)
    if len(taken) > keys_max:
        taken.pop()
        return taken, False
    _confirm_end(source, key_after(taken) if taken else low, high)
    return taken, True


def take_keys(source: RocksDatabase, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
    """Return the first `keys_max` keys in [low, high), and whether the range is exhausted.

    Unlike `take`, this uses a single iterator, although that is slower for each key. Ranges are deleted repeatedly, and
    skipping their tombstones twice would cost more.
    """
    if low >= high:
        return [], True
    return _keys_from(source.iter(_options(high)), low, high, keys_max)


def _keys_from(iterator: Any, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
    taken: list[bytes] = []
    read_key, move = iterator.key, iterator.next
    iterator.seek(low)
    while (key := read_key()) is not None and key < high and len(taken) < keys_max:
        taken.append(key)
        move()
    iterator.status()
    return taken, key is None or key >= high


def _options(high: bytes) -> Any:
    options = tuning.uncached_read_options()
    options.set_iterate_upper_bound(high)
    return options


def _confirm_end(source: RocksDatabase, low: bytes, high: bytes) -> None:
    """Raise RocksDB's error, or IoFailed, unless the range [low, high) is really empty."""
    iterator = source.iter(_options(high))
    iterator.seek(low)
    iterator.status()
    if iterator.valid():
        raise IoFailed("RocksDB's iteration ended before the data did, and would go on now")


class DatabaseView:
    """A consistent view of the database at one instant, which does not see later writes.

    It is a RocksDB iterator, which pins the memtables and files of that instant. Close it soon, and before the engine.
    """

    def __init__(
        self, db: RocksDatabase, high: bytes, position: AppliedPosition, translate_errors: AbstractContextManager[None]
    ) -> None:
        """Take a snapshot of the keys below `high`. `position` is the applied log position of the database at this
        instant.
        """
        self.position = position
        self._translate_errors = translate_errors
        with translate_errors:
            self._iterator: Any = db.iter(_options(high))

    def take(
        self, low: bytes, high: bytes, keys_max: int, bytes_max: int, *, reverse: bool = False
    ) -> tuple[list[RawRow], bool]:
        """Return the first (key, value) pairs in [low, high), and whether the range is exhausted. With `reverse`, start
        from the end of the range.

        The list has at most `keys_max` pairs and `bytes_max` bytes, except that one pair is always allowed. After
        `close`, it is empty.

        RocksDB skips tombstones one by one, and there may be very many below `low`. A reverse iteration therefore stops
        on the key `low`, without moving past it.
        """
        taken: list[RawRow] = []
        if self._iterator is None or low >= high:
            return taken, True
        size_bytes = 0
        read_key, read_value = self._iterator.key, self._iterator.value
        with self._translate_errors:
            move = self._seek(low, high, reverse)
            for _ in repeat(None, keys_max):
                key = read_key()
                if key is None or (key < low if reverse else key >= high):
                    break
                stored = read_value()
                size_bytes += len(key) + len(stored)
                if size_bytes > bytes_max and taken:
                    break
                taken.append((key, stored))
                if reverse and key == low:
                    break
                move()
            key = read_key()
            is_taken = bool(taken) and key == taken[-1][0]
            ended = key is None or is_taken or (key < low if reverse else key >= high)
            self._iterator.status()
        return taken, ended

    def last(self, low: bytes, high: bytes) -> RawRow | None:
        """Return the last (key, value) pair in [low, high), or None if the range is empty."""
        if self._iterator is None or low >= high:
            return None
        with self._translate_errors:
            self._seek(low, high, reverse=True)
            key = self._iterator.key()
            found = None if key is None or key < low else (key, self._iterator.value())
            self._iterator.status()
        return found

    def take_keys(self, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
        """Return the first `keys_max` keys in [low, high), and whether the range is exhausted."""
        if self._iterator is None or low >= high:
            return [], True
        with self._translate_errors:
            return _keys_from(self._iterator, low, high, keys_max)

    def _seek(self, low: bytes, high: bytes, reverse: bool) -> Callable[[], None]:
        """Seek to the first key in [low, high), or to the last with `reverse`. Return the function that moves the
        iterator on in that direction.
        """
        if not reverse:
            self._iterator.seek(low)
            return self._iterator.next  # type: ignore[no-any-return]
        self._iterator.seek_for_prev(high)
        if self._iterator.key() == high:
            self._iterator.prev()
        return self._iterator.prev  # type: ignore[no-any-return]

    def close(self) -> None:
        self._iterator = None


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
