"""Batches calls that arrive close together, so that they can share a message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.loop_timer import LOOP_TIMER

BATCH_CALLS_MAX = 64
"""Once `schedule` has been called this many times, the batch is flushed without waiting for more calls."""
GATHER_NS = 2 * NS_PER_MS
"""The longest time that a batch waits for more requests. Without this limit, a slow event loop that adds one request in
each iteration would delay the batch for a long time.
"""


class TickBatcher:
    """Calls `flush` once, shortly after any number of calls of `schedule`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, flush: Callable[[], None]) -> None:
        self._loop = loop
        self._flush = flush
        self._calls = self._calls_before = 0
        """`_calls` is the number of calls of `schedule` since the last flush. `_calls_before` is the value that
        `_calls` had in the previous iteration of the event loop.
        """
        self._until_ns = 0

    def schedule(self) -> None:
        self._calls += 1
        if self._calls == 1:
            self._until_ns = monotonic_ns() + GATHER_NS
            self._loop.call_soon(self._flush_or_wait)

    def _flush_or_wait(self) -> None:
        """Flush the batch, unless the last iteration of the event loop added requests to it. In that case a burst is
        probably still arriving, so wait for another iteration: sending the whole burst in one message saves work on
        every node, which outweighs the short delay.
        """
        if self._calls_before < self._calls < BATCH_CALLS_MAX and monotonic_ns() < self._until_ns:
            self._calls_before = self._calls
            self._loop.call_soon(self._flush_or_wait)
        else:
            self._calls = self._calls_before = 0
            LOOP_TIMER.enter("requests to consensus or storage")
            self._flush()
