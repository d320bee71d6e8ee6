"""Tracks whether this node is ready, which means that it answers a linearizable read within a second.

This is the only meaning of "ready" and "up" in /health/ready, /status, the commands and the monitor. A node can answer
HTTP and know a leader, and still be partitioned or far behind, so only a real read shows whether it works. A probe is
sent periodically, and immediately when there is a sign of trouble. While probes fail they are repeated quickly, and
each waits in the other processes, so it succeeds as soon as the node recovers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_INTERVAL_NS = 20_000 * NS_PER_MS
"""The interval between probes on a healthy node. It is long because a read makes the leader renew its lease for a
while, which costs an idle cluster extra heartbeats. Most failures trigger a probe earlier.
"""
_RETRY_NS = 250 * NS_PER_MS


class NotReady(NamedTuple):
    """The reason why the node is not ready, and for how long it has not been."""

    reason: str
    for_ms: int
    rebuild: str | None = None
    """The state of the node's recovery from lost data. It is None if no data was lost, "" while the node is being
    rebuilt, and otherwise the reason why it is not rebuilt automatically.
    """


class Readiness:
    """Probes the node with linearizable reads, and remembers the result. Use it from the event loop only."""

    def __init__(self, start_read: Callable[[], asyncio.Future[Any]], failures: Callable[[], int]) -> None:
        """`start_read` starts a probe: a linearizable test read with its own deadline. `failures` returns how many
        client reads have failed so far.
        """
        self._start_read = start_read
        self._failures = failures
        self._failures_seen = 0
        self._running: asyncio.Future[Any] | None = None
        self._started_ns = self._ended_ns = self._next_ns = 0
        self._reason: str | None = "this node has just started"
        self._since_ns = monotonic_ns()
        self.rebuild: Callable[[], str | None] = lambda: None
        """A function that reports whether the node is being rebuilt after losing its data, in the form of
        `NotReady.rebuild`. It is called only while the node is not ready.
        """
        self.interval_ns = _INTERVAL_NS
        self.has_result = False
        """Whether any probe has finished yet."""
        self.confirmed_ns = -(1 << 62)
        """The monotonic time at which the last successful linearizable test read began."""

    def probe(self) -> asyncio.Future[Any]:
        """Start a linearizable test read, unless such a read is already in flight, and return its future. Once the
        future is done, `not_ready` reports the outcome.
        """
        if self._running is None:
            self._started_ns = monotonic_ns()
            self._running = self._start_read()
            self._running.add_done_callback(self._on_read_done)
        return self._running

    def sweep(self, now_ns: int) -> None:
        """Start a probe if one is due, or if client reads have failed. Call this several times a second."""
        if (failures := self._failures()) != self._failures_seen:
            self._failures_seen = failures
            self._next_ns = min(self._next_ns, self._ended_ns + _RETRY_NS)
        if now_ns >= self._next_ns:
            self.probe()

    def mark_not_ready(self, reason: str) -> None:
        """Treat the node as not ready, for this reason, until a probe succeeds."""
        if self._reason is None:
            self._set_state(reason, monotonic_ns())
        self._next_ns = 0

    def not_ready(self) -> NotReady | None:
        """Return why the node is not ready, or None if it is."""
        if self._reason is None:
            return None
        reason, rebuild = self._reason, self.rebuild()
        if rebuild is not None:
            state = (f"is not being rebuilt automatically: {rebuild}") if rebuild else "is being rebuilt"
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
            self._next_ns = now_ns + self.interval_ns

    def _set_state(self, reason: str | None, at_ns: int) -> None:
        if (reason is None) != (self._reason is None):
            self._since_ns = at_ns
        self._reason = reason
