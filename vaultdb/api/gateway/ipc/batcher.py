"""Gathers the calls of one turn of the event loop, and sometimes of a few, so that they leave together."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

BATCH_CALLS_MAX = 64
"""Once this many calls have been gathered, they are sent without waiting for more."""
GATHER_NS = 2 * NS_PER_MS
"""The longest time for which calls are gathered: a turn of the loop may take some milliseconds, and each may bring a
call.
"""


class TickBatcher:
    """Calls `flush` some time after each call of `schedule`, but only once for many."""

    def __init__(self, loop: asyncio.AbstractEventLoop, flush: Callable[[], None]) -> None:
        self._loop = loop
        self._flush = flush
        self._calls = self._calls_before = 0
        """The number of calls since the last flush, and the same number one turn earlier."""
        self._until_ns = 0

    def schedule(self) -> None:
        self._calls += 1
        if self._calls == 1:
            self._until_ns = monotonic_ns() + GATHER_NS
            self._loop.call_soon(self._flush_or_wait)

    def _flush_or_wait(self) -> None:
        """Flush, or wait for another turn of the loop. As long as each turn brings more calls, a burst is still
        arriving, and one message less saves all nodes more than the wait costs.
        """
        if self._calls_before < self._calls < BATCH_CALLS_MAX and monotonic_ns() < self._until_ns:
            self._calls_before = self._calls
            self._loop.call_soon(self._flush_or_wait)
        else:
            self._calls = self._calls_before = 0
            self._flush()
