"""Decides when writes are sent. While CPU time is short, a small run first waits for more writes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sized

from vaultdb import limits
from vaultdb.api.gateway.writes import WriteBatcher
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

PACE_NS = 25 * NS_PER_MS
"""The longest time that a run waits."""
_WRITERS_MIN = 4
"""Writes are paced only if this many were in flight together. With fewer, slow clients would hold up fast ones."""
_BUSY_WRITERS_MIN = 16
"""This many writes in flight keep the process busy, even if it has a core to itself."""
_SATURATED_S = 0.5
"""Writes come in waves, so the process still counts as saturated for this long after one."""
_QUEUED_WRITERS_MIN = 64
"""Asynchronous writes wait for other writers only if there are this many, because their latency is otherwise low."""
_COMMANDS_MAX = 64
"""A run with this many commands does not wait, unless even more writers are expected."""
_BYTES_MAX = 64 * limits.KIB
"""Writes are not paced while this many bytes are in flight, because the cost of a message then matters little."""


class WritePacer:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, batcher: WriteBatcher, holds: Sized, flush_soon: Callable[[], None]
    ) -> None:
        """Nothing waits while there are `holds`. `flush_soon` must lead to a call of `flush`."""
        self._loop, self._batcher, self._holds, self._flush_soon = loop, batcher, holds, flush_soon
        self.is_contended = False
        self.timer: asyncio.TimerHandle | None = None
        """The timer that ends the wait, or None if nothing is waiting."""
        self._is_due = False
        """Whether the writes are about to be flushed, so that no new wait may begin."""
        self._expected_writers = 0
        """The number of writes that were in flight when the last run was sent."""
        self._saturated_until_s = 0.0
        self._last_queued = 0
        """The request number of the last asynchronous write that was sent."""

    @property
    def is_saturated(self) -> bool:
        return self._loop.time() < self._saturated_until_s

    def update(self) -> None:
        """Begin, continue or end the wait. Call this after each new write and, during a wait, after each reply."""
        if self._is_due:
            self._flush_soon()
        elif not self.is_contended or self._holds or not self._should_grow():
            self.end_wait()
        elif self.timer is None:
            self.timer = self._loop.call_later(PACE_NS / NS_PER_S, self.end_wait)

    def end_wait(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        self._is_due = True
        self._flush_soon()

    def flush(self, deadline_ns: int) -> None:
        """Send the writes, unless they are waiting."""
        if self._is_due:
            self._is_due, batcher = False, self._batcher
            self._expected_writers = writers = batcher.writes
            if writers >= _WRITERS_MIN and (self.is_contended or writers >= _BUSY_WRITERS_MIN):
                self._saturated_until_s = self._loop.time() + _SATURATED_S
            if batcher.unsent_queued:
                self._last_queued = batcher.unsent_queued[-1].requests[-1]
            batcher.flush(deadline_ns)

    def _should_grow(self) -> bool:
        """Return whether the run is small, and more writes are likely to join it soon.

        It waits for the previous proposal, and then for most of the writers that were active beside that one. Clients
        that write again after each reply thus stay in one run. An asynchronous proposal counts as complete once it is
        acknowledged.
        """
        batcher = self._batcher
        if batcher.size_bytes >= _BYTES_MAX:
            return False
        lacks_writers = 2 * batcher.writes <= self._expected_writers
        if batcher.unsent_queued:
            if self._last_queued in batcher.sent:
                return batcher.writes >= _WRITERS_MIN
            return lacks_writers and self._expected_writers >= _QUEUED_WRITERS_MIN
        return (
            self._expected_writers >= _WRITERS_MIN
            and (bool(batcher.sent) or lacks_writers)
            and batcher.commands - len(batcher.sent) < max(_COMMANDS_MAX, self._expected_writers)
        )
