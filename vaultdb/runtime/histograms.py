"""How long things took, as counts in fixed buckets: plain integers, cheap enough to be kept of every request."""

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
"""The longest duration of each bucket. One more bucket has what took longer."""
_BOUNDS_NS = tuple(bound_us * 1_000 for bound_us in BOUNDS_US)


class Histogram:
    """Belongs to one thread."""

    __slots__ = ("counts", "sum_ns")

    def __init__(self) -> None:
        self.counts = [0] * (len(_BOUNDS_NS) + 1)
        self.sum_ns = 0

    def observe(self, duration_ns: int, times: int = 1) -> None:
        """Count a duration that so many things had in common."""
        self.counts[bisect_left(_BOUNDS_NS, duration_ns)] += times
        self.sum_ns += duration_ns * times

    def observe_instant(self, times: int = 1) -> None:
        """Count what takes less time than looking at the clock."""
        self.counts[0] += times

    def snapshot(self) -> dict[str, Any]:
        """As a process tells them of itself."""
        return {"counts": list(self.counts), "sum_ns": self.sum_ns}
