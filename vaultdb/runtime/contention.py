"""Detects that CPU time is short, from the time for which Linux has kept this process waiting for a core.

Unlike the latency of requests, that time does not grow with the distance between nodes or with a slow disk.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from vaultdb.runtime.clock import NS_PER_MS

_SAMPLE_NS: Final = 250 * NS_PER_MS
_BEGIN_PERCENT: Final = 15
_END_PERCENT: Final = 7
"""The shares of the time spent waiting at which contention begins and ends. They differ because the measures against
contention reduce the waiting.
"""


class CpuContention:
    """Samples the scheduler's statistics of the main thread. A kernel that has none never shows contention."""

    def __init__(self, statistics: Path = Path("/proc/self/schedstat")) -> None:
        self._statistics = statistics
        self._sampled_ns = self._waited_ns = 0
        self._is_contended = False

    def check(self, now_ns: int) -> bool:
        """Return whether this process has recently had to wait for a core. `now_ns` is on the monotonic clock."""
        elapsed_ns = now_ns - self._sampled_ns
        if elapsed_ns >= _SAMPLE_NS:
            try:
                waited_ns = int(self._statistics.read_bytes().split()[1])
            except (OSError, IndexError, ValueError):
                waited_ns = self._waited_ns
            percent = _END_PERCENT if self._is_contended else _BEGIN_PERCENT
            self._is_contended = 100 * (waited_ns - self._waited_ns) > percent * elapsed_ns
            self._sampled_ns, self._waited_ns = now_ns, waited_ns
        return self._is_contended
