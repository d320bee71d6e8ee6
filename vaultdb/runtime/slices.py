"""Runs long work in time slices, so that it does not delay the small requests that share its loop.

A job is a function that does one short step, and returns whether it has finished. In each iteration, a loop first
serves its small requests, and then runs one slice: the job at the head of the queue takes steps until the slice has
expired, and moves to the tail. A slice has at least one step, so every job makes progress.

Time decides only when work is done, never its result. Limits on memory, on the size of a message or on what a log entry
does are counted in rows and bytes, where they apply.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_US, monotonic_ns
from vaultdb.runtime.loop_timer import LOOP_TIMER

QUOTA_NS = 500 * NS_PER_US
"""The length of a slice. A step should take a fraction of it."""
_LENGTH_NS_MAX = 20 * QUOTA_NS

clock: Callable[[], int] = monotonic_ns
"""The clock of all slices. Tests replace it with a counter, so that a slice has a fixed number of steps."""

Job = Callable[[], bool]


class Slice:
    """A period of uninterrupted work that starts now."""

    __slots__ = ("_end_ns", "checked_ns")

    def __init__(self, length_ns: int = QUOTA_NS) -> None:
        self.checked_ns = clock()
        """The last time at which the work was known to be running."""
        self._end_ns = self.checked_ns + length_ns

    def expired(self) -> bool:
        self.checked_ns = clock()
        return self.checked_ns >= self._end_ns

    def shorten(self, duration_ns: int) -> None:
        self._end_ns -= duration_ns


class Scheduler:
    """A round-robin queue of jobs. Its loop calls `run_slice` in each iteration, and does not sleep while `busy`."""

    def __init__(self) -> None:
        self._jobs: OrderedDict[Job, str] = OrderedDict()
        self._slice: Slice | None = None
        """The current or previous slice, or None if no job was left waiting after it."""
        self._length_ns = QUOTA_NS

    @property
    def busy(self) -> bool:
        return bool(self._jobs)

    def add(self, name: str, job: Job) -> None:
        """Queue a job. A job that is already queued keeps its place. `name` may be logged."""
        self._jobs[job] = name

    def cancel(self, job: Job) -> None:
        """Remove a job, if it is queued. A job ends itself by returning True instead."""
        self._jobs.pop(job, None)

    def run_slice(self) -> None:
        """Run jobs for one slice. If a job raises an exception, it is removed and the exception propagates.

        In a busy loop, the slice is half as long as the other work since the previous slice, so that jobs get a third
        of the time.
        """
        if self._jobs:
            waited_ns = 0 if self._slice is None else clock() - self._slice.checked_ns
            self._length_ns = min(max(QUOTA_NS, waited_ns // 2), _LENGTH_NS_MAX)
            self._slice = Slice(self._length_ns)
            while self._jobs and self._run_next(self._slice):
                pass
        if not self._jobs:
            self._slice = None

    def _run_next(self, time_slice: Slice) -> bool:
        """Run the job at the head of the queue, and return whether time is left for another."""
        job, name = self._jobs.popitem(last=False)
        LOOP_TIMER.enter(name)
        while not job():
            if time_slice.expired():
                self._jobs[job] = name
                return False
        return not time_slice.expired()
