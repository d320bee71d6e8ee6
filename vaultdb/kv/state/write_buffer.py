"""Buffers applied changes until they are written, and merges them into range reads of the stored state."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Generic, TypeVar

Value = TypeVar("Value")

_READ_AHEAD_MAX = 1_000
"""If keys that a range query has read were removed in the buffer, it reads twice as many next, up to this number. It
starts small because no command is charged for reading ahead.
"""
_INSORT_MAX = 64
"""The most new keys that are inserted into the sorted list of keys one by one. For more, sorting the whole list is
faster.
"""


class WriteBuffer(Generic[Value]):
    """Unwritten changes by key, with range queries. Hot paths may update `changes` directly."""

    def __init__(self) -> None:
        self.changes: dict[bytes, Value | None] = {}
        """The new value of each key, or None for a removal. Keys must not be deleted from this dict before `take`."""
        self._sorted: list[bytes] = []
        """A sorted list of the keys that `changes` had at the last range query. The next query adds the newer keys."""
        self._covered = (b"", b"")
        """A range [start, end) that need not be read from storage, because all stored keys in it are also in
        `changes`.
        """

    def take(self) -> dict[bytes, Value | None]:
        """Return all changes, and empty the buffer."""
        taken, self.changes, self._sorted, self._covered = self.changes, {}, [], (b"", b"")
        return taken

    def merged_range(
        self,
        stored: Callable[[bytes, bytes, int], Sequence[tuple[bytes, Value]]],
        start: bytes,
        end: bytes,
        limit: int,
    ) -> list[tuple[bytes, Value]]:
        """Return the first `limit` pairs in [start, end), in key order, with the buffered changes applied.

        `stored` runs the same query on the stored state. An `end` of b"" is no upper bound.
        """
        found: list[tuple[bytes, Value]] = []
        wanted = limit
        while len(found) < limit:
            page = stored(self._skip_covered(start, end), end, wanted)
            is_last = len(page) < wanted
            page_end = end if is_last else page[-1][0] + b"\x00"
            if not is_last and all(key in self.changes for key, _ in page):
                self._cover(start, page_end)
            found += self._merge_page(page, start, page_end)
            if is_last:
                break
            start, wanted = page_end, max(limit - len(found), min(2 * wanted, _READ_AHEAD_MAX))
        return found[:limit]

    def _skip_covered(self, start: bytes, end: bytes) -> bytes:
        low, high = self._covered
        if not low <= start < high:
            return start
        return min(high, end) if end else high

    def _cover(self, start: bytes, end: bytes) -> None:
        low, high = self._covered
        self._covered = (low, max(high, end)) if low <= start <= high else (start, end)

    def _merge_page(self, page: Sequence[tuple[bytes, Value]], start: bytes, end: bytes) -> list[tuple[bytes, Value]]:
        keys = self._keys_within(start, end)
        if not keys:
            return list(page)
        changes: Mapping[bytes, Value | None] = self.changes
        merged = {key: value for key, value in page if key not in changes}
        for key in keys:
            value = changes[key]
            if value is not None:
                merged[key] = value
        return sorted(merged.items(), key=_key_of)

    def _keys_within(self, start: bytes, end: bytes) -> list[bytes]:
        ordered = self._sorted
        new = list(islice(reversed(self.changes), len(self.changes) - len(ordered)))
        if len(new) <= _INSORT_MAX:
            for key in new:
                insort(ordered, key)
        else:
            ordered += new
            ordered.sort()
        return ordered[bisect_left(ordered, start) : bisect_left(ordered, end) if end else None]


def _key_of(pair: tuple[bytes, object]) -> bytes:
    return pair[0]
