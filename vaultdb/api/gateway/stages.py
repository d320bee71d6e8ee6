"""Where a request spends its time: in the api process, or waiting for one of the other two.

Whoever asks another process finds the request in `CURRENT_TIMER`, through which everything that a request causes
belongs to it, also in tasks. While several of its operations are under way, the last change of any of them counts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from vaultdb.runtime.clock import monotonic_ns

API, CONSENSUS, STORAGE = range(3)


class StageTimer:
    __slots__ = ("_since_ns", "_stage", "spent_ns")

    def __init__(self) -> None:
        self.spent_ns = [0, 0, 0]
        """In each of the stages that have ended."""
        self._stage = API
        self._since_ns = monotonic_ns()

    def enter(self, stage: int, now_ns: int) -> None:
        """A time before the last one counts as that."""
        if now_ns > self._since_ns:
            self.spent_ns[self._stage] += now_ns - self._since_ns
            self._since_ns = now_ns
        self._stage = stage


CURRENT_TIMER: ContextVar[StageTimer | None] = ContextVar("stages", default=None)
"""None if nobody wants to know, or if no request of a client is carried out."""


@contextmanager
def in_stage(stage: int) -> Iterator[None]:
    """For a question to another process that a coroutine waits for."""
    stages = CURRENT_TIMER.get()
    if stages is None:
        yield
        return
    stages.enter(stage, monotonic_ns())
    try:
        yield
    finally:
        stages.enter(API, monotonic_ns())
