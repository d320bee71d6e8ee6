"""Runs the work that sets its own pace, such as scrubbing and pruning, in the time slices of the main loop."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Protocol

from vaultdb.runtime.clock import monotonic_ns
from vaultdb.runtime.slices import QUOTA_NS, Scheduler

PAUSE_FACTOR = 19
"""Work that no request waits for pauses this many times as long as it has run."""
_AHEAD_NS = PAUSE_FACTOR * QUOTA_NS
"""How far a worker may run ahead of its schedule, so that the process does not wake up for every step."""
POLL_NS = 2 * _AHEAD_NS
"""The pause of a worker that waits for one of RocksDB's threads."""
NEVER_NS = 1 << 62


class Worker(Protocol):
    @property
    def next_ns(self) -> int:
        """The time at which the next step is due."""

    def advance(self, now_ns: int) -> None:
        """Do one step, and schedule the next one relative to `now_ns`."""


class BackgroundWork:
    """Queues each of the named workers as a job whenever it is due."""

    def __init__(self, scheduler: Scheduler, workers: Mapping[str, Worker]) -> None:
        self._scheduler = scheduler
        self._jobs = [(name, worker, partial(_step, worker)) for name, worker in workers.items()]

    def queue_due(self, now_ns: int) -> int:
        """Queue the workers that are due, and return the earliest time at which any worker is due."""
        earliest_ns = NEVER_NS
        for name, worker, job in self._jobs:
            next_ns = worker.next_ns
            if next_ns <= now_ns:
                self._scheduler.add(name, job)
            earliest_ns = min(earliest_ns, next_ns)
        return earliest_ns


def _step(worker: Worker) -> bool:
    now_ns = monotonic_ns()
    if worker.next_ns > now_ns + _AHEAD_NS:
        return True
    worker.advance(max(now_ns, worker.next_ns))
    return False
