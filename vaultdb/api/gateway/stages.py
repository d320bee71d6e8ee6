"""Measures where a request spends its time: in the api process, waiting for consensus, or waiting for storage.

Code that queries another process finds the request's timer in the context variable CURRENT_TIMER, which tasks inherit.
If several operations of a request are in flight, the most recent change of stage counts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from vaultdb.runtime.clock import monotonic_ns

API, CONSENSUS, STORAGE = range(3)


class StageTimer:
    """Accumulates the time that one request spends in each stage."""

    __slots__ = ("_since_ns", "_stage", "spent_ns", "started_ns")

    def __init__(self, started_ns: int = 0) -> None:
        self.spent_ns = [0, 0, 0]
        """The time spent in API, CONSENSUS and STORAGE, not counting the current stage."""
        self._stage = API
        self.started_ns = self._since_ns = started_ns or monotonic_ns()

    def restart(self) -> None:
        """Do not count the time that has passed in the current stage."""
        self._since_ns = monotonic_ns()

    def enter(self, stage: int, now_ns: int) -> None:
        """Switch to `stage` at `now_ns`. A time before the previous switch is treated as the time of that switch."""
        if now_ns > self._since_ns:
            self.spent_ns[self._stage] += now_ns - self._since_ns
            self._since_ns = now_ns
        self._stage = stage


CURRENT_TIMER: ContextVar[StageTimer | None] = ContextVar("stages", default=None)
"""The timer of the current client request, or None if there is none or slow requests are not logged."""
RUN_STAGES: ContextVar[tuple[tuple[int, int], ...]] = ContextVar("run_stages", default=())
"""While a run of writes is being answered, its stages and the times at which they began. Puts need no timers of their
own, because the timer of a slow one can be made from these.
"""


@contextmanager
def in_stage(stage: int) -> Iterator[None]:
    """Count the time inside the `with` block as `stage` of the current request."""
    stages = CURRENT_TIMER.get()
    if stages is None:
        yield
        return
    stages.enter(stage, monotonic_ns())
    try:
        yield
    finally:
        stages.enter(API, monotonic_ns())
