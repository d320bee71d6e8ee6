"""Measures how long a sync of the log takes, and decides whether this node's disk counts as slow.

A disk becomes slow when its typical sync has taken SLOW_MS for a few seconds, or as soon as one write has been in
flight for STALLED_MS. It recovers when the typical sync has taken less than FAST_MS for a few seconds.

An idle log yields no measurements. So after a slow sync, the driver rewrites its notes whenever the log is idle
(`wants_sync`), until syncs are fast again.
"""

from __future__ import annotations

from collections import deque
from statistics import median
from typing import Any

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.disks import slow_disk_message

SLOW_MS = 100
"""The sync latency at which a disk is slow. A healthy SSD takes less than 1 ms, and a hard disk less than 30 ms."""
FAST_MS = 50
STALLED_MS = 1_000
"""A leader with a write in flight for longer than this stops taking proposals, and hands over leadership."""
_SAMPLES = 9
"""The number of recent syncs from which the median is taken."""
_DEBOUNCE_NS = 2_000 * NS_PER_MS
_CHECK_INTERVAL_NS = 100 * NS_PER_MS
_IDLE_NS = 500 * NS_PER_MS


class DiskSpeedMonitor:
    """Tracks the sync latency of the log, and whether the disk is slow or has stalled."""

    def __init__(self, node: str) -> None:
        """`node` is the name of this node."""
        self._node = node
        self._recent_ns: deque[int] = deque([0], maxlen=_SAMPLES)
        self._has_new_sample = False
        self._synced_ns = self._next_ns = 0
        self._transition_since: tuple[int, int] | None = None
        """The time at which the disk began to look slow while it counts as fast, or fast while it counts as slow, as
        (monotonic ns, wall-clock ms).

        It is None while the measurements agree with `is_slow`.
        """
        self._slow_condition = LoggedCondition("the disk is slow", "the disk is no longer slow")
        self.typical_ms = 0.0
        """The median latency of recent syncs, or the age of the write in flight if it has stalled."""
        self._reported_ms = 0.0
        """The sync latency that is shown to operators.

        It equals `typical_ms`, but while the disk still counts as slow, it is not updated to values below FAST_MS.
        """
        self.since_ms: int | None = None
        """The wall-clock time at which the disk became slow, or None if it is not slow."""
        self.is_stalled = False
        """Whether a write has been in flight for longer than STALLED_MS."""
        self.wants_sync = False
        """Whether the driver should write to the idle log now, only to measure how long a sync takes."""

    @property
    def is_slow(self) -> bool:
        return self.since_ms is not None

    @property
    def slow_ms(self) -> int:
        """The typical sync latency if the disk is slow, otherwise 0."""
        return round(self._reported_ms) if self.is_slow else 0

    @property
    def description(self) -> str:
        return slow_disk_message(self._node, self._reported_ms)

    def stats(self) -> dict[str, Any]:
        return {"typical_ms": round(self._reported_ms, 3), "since_ms": self.since_ms}

    def synced(self, took_ns: int) -> None:
        """Record the duration of a completed write of the log."""
        self._recent_ns.append(took_ns)
        self._has_new_sample = True

    def update(self, now_ns: int, wall_ms: int, busy_ms: float) -> None:
        """Re-evaluate the disk. `busy_ms` is the age of the write in flight, or 0 if there is none."""
        if self._has_new_sample:
            self._has_new_sample, self._synced_ns = False, now_ns
        was_stalled, self.is_stalled = self.is_stalled, busy_ms > STALLED_MS
        self.wants_sync = False
        if now_ns < self._next_ns and was_stalled == self.is_stalled:
            return
        self._next_ns = now_ns + _CHECK_INTERVAL_NS
        self.typical_ms = max(median(self._recent_ns) / NS_PER_MS, busy_ms if self.is_stalled else 0)
        self._evaluate(now_ns, wall_ms)
        is_doubtful = self.is_slow or self._recent_ns[-1] >= SLOW_MS * NS_PER_MS
        if is_doubtful and not busy_ms and now_ns - self._synced_ns >= _IDLE_NS:
            self.wants_sync, self._synced_ns = True, now_ns

    def _evaluate(self, now_ns: int, wall_ms: int) -> None:
        is_slow = self.is_slow
        if self.typical_ms >= FAST_MS if is_slow else self.typical_ms < SLOW_MS:
            self._transition_since = None
        else:
            since_ns, since_ms = self._transition_since = self._transition_since or (now_ns, wall_ms)
            if self.is_stalled or now_ns - since_ns >= _DEBOUNCE_NS:
                self._transition_since = None
                self.since_ms = None if is_slow else since_ms
        if not self.is_slow or self.typical_ms >= FAST_MS:
            self._reported_ms = self.typical_ms
        if self.is_slow != is_slow:
            self._slow_condition.report(self.is_slow, now_ns, sentence=self.description)
