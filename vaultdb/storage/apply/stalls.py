"""Keeps a large transaction (kv/execution/pieces.py) from causing timeouts and restarts.

Applying one can stall the storage process for seconds. Meanwhile a thread sends the heartbeats, and the clock by which
requests time out stands still, here and in the api process. It stays so for as long again afterwards, so that the
requests that have waited can be served. Both end after limits.STALL_MS_MAX, in case the process really hangs.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.wire.applied_table import AppliedTable, timeout_clock_ns

_HEARTBEAT_S = 0.1


class StallGuard:
    def __init__(self, heartbeat: Callable[[], None] = lambda: None, applied: AppliedTable | None = None) -> None:
        self._heartbeat = heartbeat
        self._applied = applied
        self._began_ns = self._since_ns = 0
        """The start of the latest stall, and of the first in a series that leaves no time to catch up."""
        self.until_ns = 0
        """The time at which requests can time out again."""
        self.ended: threading.Event | None = None
        """During a stall, the event that stops the heartbeats."""
        self._publish(0)  # The previous process may have died during a stall.

    def begin(self) -> None:
        if self.ended is None:
            self._began_ns = monotonic_ns()
            if self._began_ns >= self.until_ns:
                self._since_ns = self._began_ns
            self._publish(self._began_ns + limits.STALL_MS_MAX * NS_PER_MS)
            self.ended = threading.Event()
            threading.Thread(target=self._send_heartbeats, args=(self.ended,), name="heartbeats", daemon=True).start()

    def end(self) -> None:
        if self.ended is not None:
            self.ended.set()
            self.ended = None
            self._publish(2 * monotonic_ns() - self._began_ns)

    def timeout_clock_ns(self, now_ns: int) -> int:
        return timeout_clock_ns(now_ns, self._since_ns, self.until_ns)

    def _publish(self, until_ns: int) -> None:
        self.until_ns = until_ns
        if self._applied is not None:
            self._applied.publish_stall(self._since_ns, until_ns)

    def _send_heartbeats(self, ended: threading.Event) -> None:
        while not ended.wait(_HEARTBEAT_S) and monotonic_ns() < self.until_ns:
            self._heartbeat()
