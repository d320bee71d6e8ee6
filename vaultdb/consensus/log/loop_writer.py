"""Writes the log in the loop itself while the disk is quick, else in the log writer's thread.

To hand a write to a thread and hear of its end wakes this process twice; a sync of a good disk takes less. But the loop
is deaf meanwhile. So the thread has everything where syncs take long on average, and for a while after one that hung: a
disk that begins to fail may silence a node once, and not again and again. It has everything, too, where a disk may hang
for longer than the supervisor waits for a silent loop.
"""

from __future__ import annotations

from vaultdb.consensus.log.writer import Completion, LogWrite, LogWriter
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

FAST_NS = 2 * NS_PER_MS
"""Syncs that take no longer on average are quick."""
HUNG_NS = 100 * NS_PER_MS
PROBATION_NS = 60 * NS_PER_S
"""After a sync that hung the thread has everything for so long."""


class LoopWriter:
    """Writes at the end of a turn all that the driver submitted in it. For the loop's thread."""

    def __init__(self, writer: LogWriter, *, stall_timeout_ms: int, silence_timeout_ms: int) -> None:
        """For how long a write may keep waiting, and for how long the loop may be silent."""
        self._writer = writer
        self._may_write = stall_timeout_ms <= silence_timeout_ms
        self._waiting: list[LogWrite] = []
        self._probation_ends_ns = 0
        """The disk is taken for a quick one from then on."""
        self.inline_writes_total = 0

    def submit(self, write: LogWrite) -> None:
        """Queue a write for the end of the turn."""
        self._waiting.append(write)

    def busy_ms(self, now_ns: int) -> float:
        return self._writer.busy_ms(now_ns)

    def finish_turn(self) -> list[Completion]:
        """Write what was submitted, or have the thread write it. Returns the writes that are durable by now;
        `LogWriter.completions` reports the others. Raises IoFailed.
        """
        if not self._waiting:
            return []
        writes, self._waiting = self._waiting, []
        began_ns = monotonic_ns()
        if self._writer.slowest_ns > HUNG_NS:
            self._writer.slowest_ns = 0
            self._probation_ends_ns = began_ns + PROBATION_NS
        is_fast = self._may_write and self._writer.average_ns <= FAST_NS and began_ns >= self._probation_ends_ns
        has_snapshot = any(write.snapshot is not None for write in writes)
        if not is_fast or has_snapshot or not self._writer.is_idle:
            for write in writes:
                self._writer.submit(write)
            return []
        self.inline_writes_total += 1
        return [self._writer.write_inline(writes)]
