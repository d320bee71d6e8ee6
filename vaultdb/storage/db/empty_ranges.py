"""Remembers key ranges that have no live key, so that iterators can seek past the tombstones in them.

RocksDB keeps a tombstone for each deleted key until a compaction removes it, and an iterator steps over tombstones one
by one. Without this cache, reading the head of a queue would get slower with every key that has passed through it.

The cache affects only the cost of a read, never its result, so replicas need not agree on its contents.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Mapping

RANGES_MAX = 2_048


class EmptyRanges:
    """An immutable set of disjoint ranges [start, end) of raw RocksDB keys, valid for one state of the database."""

    def __init__(self, bounds: list[bytes]) -> None:
        self._bounds = bounds if len(bounds) <= 2 * RANGES_MAX else _evict(bounds)
        """The sorted list [start, end, start, ...]. A key is in a range if an odd number of bounds are at or below it.
        A range may have zero length.
        """

    def __len__(self) -> int:
        return len(self._bounds) // 2

    def first_unknown(self, low: bytes, high: bytes) -> tuple[bytes, bytes]:
        """Return the first part [start, end) of [low, high) that may have keys. If there is none, start >= end."""
        bounds = self._bounds
        at = bisect_right(bounds, low)
        if at % 2:
            low, at = bounds[at], at + 1
        return low, min(high, bounds[at]) if at < len(bounds) else high

    def last_unknown(self, low: bytes, high: bytes) -> tuple[bytes, bytes]:
        """Return the last part [start, end) of [low, high) that may have keys. If there is none, start >= end."""
        bounds = self._bounds
        at = bisect_left(bounds, high)
        if at % 2:
            high, at = bounds[at - 1], at - 1
        return max(low, bounds[at - 1]) if at else low, high

    def with_range(self, start: bytes, end: bytes) -> EmptyRanges:
        """Return these ranges and [start, end), which is merged with those that it touches."""
        if start >= end:
            return self
        bounds = self._bounds
        first, last = bisect_left(bounds, start), bisect_right(bounds, end)
        return EmptyRanges(
            bounds[:first] + ([] if first % 2 else [start]) + ([] if last % 2 else [end]) + bounds[last:]
        )

    def after_write(self, changes: Mapping[bytes, object], prefix: bytes = b"") -> EmptyRanges:
        """Return the ranges that are empty after `changes`, whose keys lack `prefix`. A value of None is a deletion.

        A new key splits its range in two, and deleting that key joins them again.
        """
        bounds = original = self._bounds
        if not bounds:
            return self
        for name, value in changes.items():
            key = prefix + name
            at = bisect_right(bounds, key)
            if at % 2:
                if value is not None:
                    bounds = bounds.copy() if bounds is original else bounds
                    bounds[at:at] = key, key + b"\x00"
            elif value is None and 0 < at < len(bounds) and bounds[at - 1] == key and bounds[at] == key + b"\x00":
                bounds = bounds.copy() if bounds is original else bounds
                del bounds[at - 1 : at + 1]
        return self if bounds is original else EmptyRanges(bounds)


def _evict(bounds: list[bytes]) -> list[bytes]:
    """Return the bounds of at most half of RANGES_MAX ranges.

    Of each run of ranges that are separated by single keys, only the first and the last are kept. Such a run comes from
    writing consecutive keys into one range, whose tombstones lie before or after those keys.
    """
    starts, ends = bounds[::2], bounds[1::2]
    adjoins = [False, *[end + b"\x00" == start for end, start in zip(ends, starts[1:], strict=False)], False]
    kept = [at for at in range(len(starts)) if not (adjoins[at] and adjoins[at + 1])]
    return [bound for at in kept for bound in (starts[at], ends[at])] if len(kept) <= RANGES_MAX // 2 else []
