"""Writes the log directly in the event loop while the disk is fast, and in the writer thread otherwise.

Passing a write to a thread and receiving its completion wakes this process twice, which takes longer than a sync on a
good disk. But the loop is blocked during an inline write. So the thread is used if syncs are slow on average, and for a
while after a sync that hung: a failing disk may block a node once, but not repeatedly. The thread is always used if a
write may stall for longer than the supervisor tolerates a silent loop.
"""

from __future__ import annotations

from operator import attrgetter

from vaultdb.consensus.log.writer import Completion, LogWrite, LogWriter
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns
from vaultdb.runtime.loop_timer import LOOP_TIMER

FAST_NS = 2 * NS_PER_MS
"""The event loop writes the log itself, instead of using a thread, while the average sync takes at most this long."""
HUNG_NS = 100 * NS_PER_MS
PROBATION_NS = 60 * NS_PER_S
"""After a sync that took longer than HUNG_NS, all writes go to the thread for this long."""
_SNAPSHOT = attrgetter("snapshot")


class LoopWriter:
    """Collects writes to the log, and performs them at the end of each iteration of the event loop.

    It must be used in the event loop's thread only.
    """

    def __init__(self, writer: LogWriter, *, stall_timeout_ms: int, silence_timeout_ms: int) -> None:
        """Create a queue of writes for `writer`.

        `stall_timeout_ms` is how long a write may take before the disk counts as failed. `silence_timeout_ms` is how
        long the supervisor lets the event loop be blocked. If the first is longer, all writes go to the writer thread.
        """
        self._writer = writer
        self._may_write = stall_timeout_ms <= silence_timeout_ms
        self._waiting: list[LogWrite] = []
        self._probation_ends_ns = 0
        """The time from which the event loop may write the log itself again, after a sync that hung."""
        self.inline_writes_total = 0

    def submit(self, write: LogWrite) -> None:
        """Queue a write until the next call of `write_pending`."""
        self._waiting.append(write)

    def busy_ms(self, now_ns: int) -> float:
        return self._writer.busy_ms(now_ns)

    def write_pending(self) -> list[Completion]:
        """Write the queued writes inline, or pass them to the thread. Raises IoFailed.

        Return those that are already durable. `LogWriter.completions` reports the others.
        """
        if not self._waiting:
            return []
        writes, self._waiting = self._waiting, []
        began_ns = monotonic_ns()
        if self._writer.slowest_ns > HUNG_NS:
            self._writer.slowest_ns = 0
            self._probation_ends_ns = began_ns + PROBATION_NS
        is_fast = self._may_write and self._writer.average_ns <= FAST_NS and began_ns >= self._probation_ends_ns
        if not is_fast or any(map(_SNAPSHOT, writes)) or not self._writer.is_idle:
            for write in writes:
                self._writer.submit(write)
            return []
        self.inline_writes_total += 1
        LOOP_TIMER.enter("syncing the log")
        completion = self._writer.write_inline(writes)
        LOOP_TIMER.enter("replication")
        return [completion]
