"""Times the iterations of a process's main loop, and logs the long ones, which are called stalls.

An iteration lasts from one wait for input to the next, so its duration is how long a new request may go unnoticed. Code
that begins a new kind of work calls `LOOP_TIMER.enter`, and a stall is attributed to the activity that took the most
time. Stalls are logged at the level `info`, because a busy machine causes them too. Their CPU time is then low.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns, thread_cpu_ns, wall_ms
from vaultdb.runtime.histograms import Histogram
from vaultdb.runtime.logs import logger

STALL_NS = 25 * NS_PER_MS
"""An iteration that takes longer than this is a stall."""
LOG_INTERVAL_NS = 60 * NS_PER_S
"""For this long after a stall is logged, another is logged only if it is at least twice as long."""
OTHER = "other work"
"""The activity at the start of each iteration."""
_CPU_PRECISION_NS = NS_PER_MS
"""Reading the CPU clock is a system call, so it is read only after this much work."""


class LoopTimer:
    """The durations of one loop's iterations, and its last stall."""

    def __init__(self, clock: Callable[[], int] = monotonic_ns, cpu_clock: Callable[[], int] = thread_cpu_ns) -> None:
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._durations = Histogram()
        self.activity = OTHER
        self._spent_ns: defaultdict[str, int] = defaultdict(int)
        """The time that each activity has taken in this iteration, up to `_entered_ns`."""
        self._started_ns = self._entered_ns = 0
        self._gc_ns = self._gc_started_ns = 0
        self._cpu_ns = self._work_since_cpu_ns = 0
        self._stalls_total = 0
        self._last_stall: dict[str, Any] | None = None
        self._next_log_ns = self._logged_duration_ns = 0

    def install(self) -> None:
        """Begin to time the calling thread and the garbage collector. Call this just before the loop runs."""
        if self._on_collection not in gc.callbacks:
            gc.callbacks.append(self._on_collection)
        self._cpu_ns = self._cpu_clock()
        self.start()

    def start(self, activity: str = OTHER) -> None:
        """Start an iteration."""
        self._started_ns = self._entered_ns = self._clock()
        self.activity = activity
        self._spent_ns.clear()
        self._gc_ns = 0

    def enter(self, activity: str) -> None:
        """Attribute the time from now on to `activity`. The name is logged, so it must never contain a user's data."""
        if activity is not self.activity:
            now_ns = self._clock()
            self._spent_ns[self.activity] += now_ns - self._entered_ns
            self._entered_ns = now_ns
            self.activity = activity

    def finish(self, waited_ns: int = 0) -> None:
        """End the iteration. `waited_ns` is how long it waited for input before its first activity."""
        now_ns = self._clock()
        duration_ns = now_ns - self._started_ns - waited_ns
        self._durations.observe(duration_ns)
        self._work_since_cpu_ns += duration_ns
        if self._work_since_cpu_ns < _CPU_PRECISION_NS:
            return
        cpu_before_ns, self._cpu_ns, self._work_since_cpu_ns = self._cpu_ns, self._cpu_clock(), 0
        if duration_ns > STALL_NS:
            self._spent_ns[self.activity] += now_ns - self._entered_ns
            self._spent_ns[OTHER] -= waited_ns
            activity = max(self._spent_ns, key=self._spent_ns.__getitem__)
            self._record_stall(activity, duration_ns, min(duration_ns, self._cpu_ns - cpu_before_ns), now_ns)

    def status(self) -> dict[str, Any]:
        """Return the `loop` field of the process's status."""
        return {
            "iterations": self._durations.snapshot(),
            "stalls_total": self._stalls_total,
            "last_stall": self._last_stall,
        }

    def _record_stall(self, activity: str, duration_ns: int, cpu_ns: int, now_ns: int) -> None:
        stall = {
            "activity": activity,
            "duration_ms": duration_ns // NS_PER_MS,
            "cpu_ms": cpu_ns // NS_PER_MS,
            "gc_ms": self._gc_ns // NS_PER_MS,
        }
        self._stalls_total += 1
        self._last_stall = stall | {"time_ms": wall_ms()}
        if now_ns >= self._next_log_ns or duration_ns >= 2 * self._logged_duration_ns:
            self._next_log_ns, self._logged_duration_ns = now_ns + LOG_INTERVAL_NS, duration_ns
            logger("loop").info("slow event loop iteration", stalls_total=self._stalls_total, **stall)

    def _on_collection(self, phase: str, _info: dict[str, int]) -> None:
        if phase == "start":
            self._gc_started_ns = self._clock()
        else:
            self._gc_ns += self._clock() - self._gc_started_ns


LOOP_TIMER = LoopTimer()
"""The timer of this process's main loop."""
