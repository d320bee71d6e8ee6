"""Latency histograms with fixed buckets. They use plain integers, so they are cheap enough for every request."""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

BOUNDS_US = (
    100, 250, 500,
    1_000, 2_500, 5_000,
    10_000, 25_000, 50_000,
    100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000,
)  # fmt: skip
"""The upper bound of each bucket. One additional bucket counts longer durations."""
_BOUNDS_NS = tuple(bound_us * 1_000 for bound_us in BOUNDS_US)


class Histogram:
    """Counts durations in the buckets of BOUNDS_US. It is not thread-safe."""

    __slots__ = ("counts", "sum_ns")

    def __init__(self) -> None:
        self.counts = [0] * (len(_BOUNDS_NS) + 1)
        self.sum_ns = 0

    def observe(self, duration_ns: int, times: int = 1) -> None:
        """Record `times` operations that each took `duration_ns`."""
        self.counts[bisect_left(_BOUNDS_NS, duration_ns)] += times
        self.sum_ns += duration_ns * times

    def observe_instant(self, times: int = 1) -> None:
        """Count operations in the lowest bucket, because they take less time than reading the clock would."""
        self.counts[0] += times

    def snapshot(self) -> dict[str, Any]:
        """Return the counts and their sum, in the form that a process reports in its status."""
        return {"counts": list(self.counts), "sum_ns": self.sum_ns}
