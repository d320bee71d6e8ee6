"""Batches the calls of one or a few iterations of the event loop, so that they can share a message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

BATCH_CALLS_MAX = 64
"""A batch with this many calls is flushed without waiting for more."""
GATHER_NS = 2 * NS_PER_MS
"""The longest time that a batch waits for more calls. Without it, slow iterations that each add one call would delay
the batch for long.
"""


class TickBatcher:
    """Calls `flush` once, shortly after any number of calls of `schedule`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, flush: Callable[[], None]) -> None:
        self._loop = loop
        self._flush = flush
        self._calls = self._calls_before = 0
        """The number of calls since the last flush, now and one iteration earlier."""
        self._until_ns = 0

    def schedule(self) -> None:
        self._calls += 1
        if self._calls == 1:
            self._until_ns = monotonic_ns() + GATHER_NS
            self._loop.call_soon(self._flush_or_wait)

    def _flush_or_wait(self) -> None:
        """Flush, or wait for another iteration of the loop. While each iteration adds calls, a burst is still arriving,
        and saving a message helps all nodes more than the wait costs.
        """
        if self._calls_before < self._calls < BATCH_CALLS_MAX and monotonic_ns() < self._until_ns:
            self._calls_before = self._calls
            self._loop.call_soon(self._flush_or_wait)
        else:
            self._calls = self._calls_before = 0
            self._flush()
