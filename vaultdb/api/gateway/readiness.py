"""Whether this node serves: it answers a linearizable read within a second.

That is the one meaning of "ready" and "up" in /health/ready, /status, the commands and the monitor. A node may well
answer HTTP, know a leader and yet be cut off or far behind: only a read that goes the whole way tells. So one is made
now and then, and at once when there is reason to doubt. While it fails the next one follows soon, and it waits in the
node's other processes, so that it succeeds in the moment in which the node serves again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_INTERVAL_NS = 20_000 * NS_PER_MS
"""Seldom: a read makes the leader ask for lease promises for a while, which costs an idle cluster heartbeats. Most
troubles raise a doubt before.
"""
_RETRY_NS = 250 * NS_PER_MS


class NotReady(NamedTuple):
    """The reason why the node does not serve, and for how long it has not."""

    reason: str
    for_ms: int
    rebuild: str | None = None
    """The node has lost data, and this is why it is not rebuilt by itself; empty while it is. None if all data is
    there.
    """


class Readiness:
    """Tells whether the node serves. Use it from the event loop only."""

    def __init__(self, start_read: Callable[[], asyncio.Future[Any]], failures: Callable[[], int]) -> None:
        """`start_read` begins a read, which ends within its own deadline. `failures` returns how many reads of clients
        have failed so far.
        """
        self._start_read = start_read
        self._failures = failures
        self._failures_seen = 0
        self._running: asyncio.Future[Any] | None = None
        self._started_ns = self._ended_ns = self._next_ns = 0
        self._reason: str | None = "this node has just started"
        self._since_ns = monotonic_ns()
        self.rebuild: Callable[[], str | None] = lambda: None
        """Returns what `NotReady.rebuild` says. Called only while the node does not serve."""
        self.has_result = False
        """Whether any read has ended yet."""
        self.confirmed_ns = -(1 << 62)
        """A read that began at this time was answered."""

    def probe(self) -> asyncio.Future[Any]:
        """Return the read under way, or begin one. When it is done, `not_ready` has the result."""
        if self._running is None:
            self._started_ns = monotonic_ns()
            self._running = self._start_read()
            self._running.add_done_callback(self._on_read_done)
        return self._running

    def sweep(self, now_ns: int) -> None:
        """Must be called several times a second."""
        if (failures := self._failures()) != self._failures_seen:
            self._failures_seen = failures
            self._next_ns = min(self._next_ns, self._ended_ns + _RETRY_NS)
        if now_ns >= self._next_ns:
            self.probe()

    def mark_not_ready(self, reason: str) -> None:
        """Assume that the node does not serve, for this reason, until a read has shown that it does."""
        if self._reason is None:
            self._set_state(reason, monotonic_ns())
        self._next_ns = 0

    def not_ready(self) -> NotReady | None:
        """The reason why the node does not serve, or None if it does."""
        if self._reason is None:
            return None
        reason, rebuild = self._reason, self.rebuild()
        if rebuild is not None:
            state = f"is not rebuilt by itself: {rebuild}" if rebuild else "is being rebuilt"
            reason = f"this node has lost data and {state}"
        return NotReady(reason, (monotonic_ns() - self._since_ns) // NS_PER_MS, rebuild)

    def _on_read_done(self, read: asyncio.Future[Any]) -> None:
        self._running = None
        self.has_result = True
        now_ns = self._ended_ns = monotonic_ns()
        error = None if read.cancelled() else read.exception()
        if read.cancelled() or error is not None:
            self._set_state(str(error or "this node is stopping"), self._started_ns)
            self._next_ns = now_ns + _RETRY_NS
        else:
            self._set_state(None, now_ns)
            self.confirmed_ns = self._started_ns
            self._next_ns = now_ns + _INTERVAL_NS

    def _set_state(self, reason: str | None, at_ns: int) -> None:
        if (reason is None) != (self._reason is None):
            self._since_ns = at_ns
        self._reason = reason
