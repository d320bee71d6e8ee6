"""Runs long work in time slices, so that it does not delay the small requests that share its loop.

A job is a function that does one short step, and returns whether it has finished. In each iteration, a loop first
serves its small requests, and then runs one slice: the job at the head of the queue takes steps until the slice has
expired, and moves to the tail. A slice has at least one step, so every job makes progress.

Time decides only when work is done, never its result. Limits on memory, on the size of a message or on what a log entry
does are counted in rows and bytes, where they apply.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from weakref import WeakKeyDictionary

from vaultdb.runtime.clock import NS_PER_US, monotonic_ns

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


class Scheduler:
    """A round-robin queue of jobs. Its loop calls `run_slice` in each iteration, and does not sleep while `busy`."""

    def __init__(self) -> None:
        self._jobs: OrderedDict[Job, str] = OrderedDict()
        self._slice: Slice | None = None
        """The current or previous slice, or None if no job was left waiting after it."""
        self._length_ns = QUOTA_NS
        self.last_job = ""
        """The name of the job that is running or ran last."""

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
        job, self.last_job = self._jobs.popitem(last=False)
        while not job():
            if time_slice.expired():
                self._jobs[job] = self.last_job
                return False
        return not time_slice.expired()


class LoopScheduler(Scheduler):
    """The scheduler of an asyncio loop. It runs its slices itself, and coroutines can wait for one."""

    def __init__(self) -> None:
        super().__init__()
        self._is_scheduled = False
        self._has_woken_coroutine = False

    def add(self, name: str, job: Job) -> None:
        super().add(name, job)
        self._schedule()

    async def next_slice(self, name: str) -> Slice:
        """Wait in the queue of jobs, and return a slice. Call this again when it has expired."""
        woken = asyncio.get_running_loop().create_future()

        def wake() -> bool:
            if not woken.cancelled():
                woken.set_result(None)
                self._has_woken_coroutine = True
            return True

        self.add(name, wake)
        await woken
        self._slice = Slice(self._length_ns)
        return self._slice

    def _run_next(self, time_slice: Slice) -> bool:
        return super()._run_next(time_slice) and not self._has_woken_coroutine

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            # Unlike `call_soon`, this lets asyncio serve the sockets that are ready first.
            asyncio.get_running_loop().call_later(0, self._run)

    def _run(self) -> None:
        self._has_woken_coroutine = False
        try:
            self.run_slice()
        finally:
            self._is_scheduled = False
            if self._jobs or self._has_woken_coroutine:  # an empty run keeps idle time from counting as waiting
                self._schedule()


_schedulers: WeakKeyDictionary[asyncio.AbstractEventLoop, LoopScheduler] = WeakKeyDictionary()


def loop_scheduler() -> LoopScheduler:
    """Return the scheduler of the running asyncio loop."""
    loop = asyncio.get_running_loop()
    return _schedulers.get(loop) or _schedulers.setdefault(loop, LoopScheduler())
