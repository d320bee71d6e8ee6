"""Walks over ranges of the database, in either direction, of the state as it is or as it was at one instant.

Everything is in RocksDB's own keys (layout.py). A damaged block ends RocksDB's iteration as if the data ended there:
only the iterator's status tells. rocksdict's fast iterators have none, so wherever one ends, another one is asked
whether that was the end. Two things of rocksdict are not used: iterators of its snapshots show later writes, and its
lower bound for iterators takes the place of the upper one.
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
"""A key of RocksDB's and what is stored under it."""


class RocksDatabase(Protocol):
    """rocksdict's database."""

    def items(self, backwards: bool, from_key: Any, read_opt: Any) -> Iterable[Any]: ...

    def iter(self, read_opt: Any) -> Any: ...


def take(source: RocksDatabase, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]:
    """Rows from `low` to before `high`, and whether that is all there are.

    At most `keys_max` rows of `bytes_max` bytes in sum, but at least one row.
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
    _confirm_end(source, taken[-1][0] + b"\x00" if taken else low, high)
    return taken, True


def take_keys(source: RocksDatabase, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
    """As `take`, without what is stored. One pass, although it is slower a key: ranges are removed again and again, and
    passing over what is left of removed keys is dear.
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
    """Raises what RocksDB knows, or IoFailed, when there is anything from `low` to before `high`."""
    iterator = source.iter(_options(high))
    iterator.seek(low)
    iterator.status()
    if iterator.valid():
        raise IoFailed("RocksDB's iteration ended before the data did, and would go on now")


class DatabaseView:
    """The state of one instant: later writes do not show. It is one iterator of RocksDB's, which keeps in memory the
    memtables of that instant, and on disk its files: close it soon, and before the engine.
    """

    def __init__(
        self, db: RocksDatabase, high: bytes, position: AppliedPosition, translate_errors: AbstractContextManager[None]
    ) -> None:
        """Nothing from `high` on can be asked for."""
        self.position = position
        self._translate_errors = translate_errors
        with translate_errors:
            self._iterator: Any = db.iter(_options(high))

    def take(
        self, low: bytes, high: bytes, keys_max: int, bytes_max: int, *, reverse: bool = False
    ) -> tuple[list[RawRow], bool]:
        """Rows from `low` to before `high`, `reverse` the last one first, and whether that is all there are. At most
        `keys_max` rows of `bytes_max` bytes in sum, but at least one row; none of a closed view.

        RocksDB passes over deleted rows one by one. Behind the row `low` there may be very many, so a walk backwards
        ends at it.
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
        """The last row from `low` to before `high`."""
        if self._iterator is None or low >= high:
            return None
        with self._translate_errors:
            self._seek(low, high, reverse=True)
            key = self._iterator.key()
            found = None if key is None or key < low else (key, self._iterator.value())
            self._iterator.status()
        return found

    def take_keys(self, low: bytes, high: bytes, keys_max: int) -> tuple[list[bytes], bool]:
        """As `take`, without what is stored."""
        if self._iterator is None or low >= high:
            return [], True
        with self._translate_errors:
            return _keys_from(self._iterator, low, high, keys_max)

    def _seek(self, low: bytes, high: bytes, reverse: bool) -> Callable[[], None]:
        """Go to the first row. Returns how to go to the next."""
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
    """A walk from `low` to before `high` over a view, which it owns. Close it before the engine."""

    def __init__(self, view: DatabaseView, low: bytes, high: bytes, *, kind_bytes: int) -> None:
        """`kind_bytes` are cut off at the front of every key."""
        self._view = view
        self._low = low
        self._high = high
        self._kind_bytes = kind_bytes

    def take(self, keys_max: int, bytes_max: int) -> list[RawRow]:
        """The next keys, each with what is stored; empty at the end, and only there.

        At most `keys_max` rows of `bytes_max` bytes in sum, but at least one row.
        """
        taken, _ = self._view.take(self._low, self._high, keys_max, bytes_max)
        if taken:
            self._low = taken[-1][0] + b"\x00"
        cut = self._kind_bytes
        return [(key[cut:], stored) for key, stored in taken] if cut else taken

    def close(self) -> None:
        self._view.close()
