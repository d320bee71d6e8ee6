"""A thread that writes and syncs the log while the event loop keeps running.

fdatasync releases the interpreter lock, so heartbeats continue during a sync. The next sync covers everything that was
submitted in the meantime.
"""

from __future__ import annotations

import os
import threading
from functools import reduce
from queue import SimpleQueue
from typing import NamedTuple

from vaultdb.consensus.log.tail import LogTail, WrittenRecord
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.errors import IoFailed, VaultError
from vaultdb.raft.messages import Entry
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

NO_READY = 0
"""The number of a write that the Raft core has not asked for."""
_AVERAGED = 16
"""The number of syncs over which the moving average is smoothed."""


class LogWrite(NamedTuple):
    """The data of the Raft core's Ready `number` that must be written to the log.

    If `snapshot` is set, the log is emptied and restarts after it, and `entries` follow. A LogWrite without any data
    writes nothing, and completes once the earlier writes have.
    """

    number: int
    hard_state: HardState | None
    entries: list[Entry]
    snapshot: Snapshot | None = None
    notes: bytes = b""
    """Extra data that the driver stores along with the term and vote, and that the log does not interpret. If it is
    empty, the previously stored data stays valid.
    """
    ends_segment: bool = False
    """Whether to start a new segment, even if the current one is not full."""


class Completion(NamedTuple):
    """Reports that all writes up to the Ready `number` are durable."""

    number: int
    written: WrittenRecord | None
    took_ns: int = 0
    """The duration of the write and its sync."""


class LogWriter:
    """The writer thread, which owns the LogTail.

    Call `submit` and `completions` from the event loop. `fd` is readable when completions are available.
    """

    def __init__(self, tail: LogTail, segment_bytes: int) -> None:
        self._tail = tail
        self._segment_bytes = segment_bytes
        self._submitted: SimpleQueue[LogWrite | None] = SimpleQueue()
        """The queue of writes. None stops the thread."""
        self._done: Mailbox[tuple[int, Completion]] = Mailbox()
        """The completions, each with the number of writes that it covers."""
        self._failure: VaultError | None = None
        self._busy_since_ns: int | None = None
        self._in_flight = 0
        """The number of submitted writes that `completions` has not reported yet."""
        self.slowest_ns = 0
        """The duration of the longest sync since the caller last reset this to 0."""
        self.average_ns = 0.0
        """The average time of the last few syncs."""
        self.fd = self._done.fd
        self.syncs_total = 0
        self._worker = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._worker.start()

    def submit(self, write: LogWrite) -> None:
        """Queue a write.

        The queue has no limit of its own. While earlier writes are not durable, Raft limits how many entries a leader
        accepts, and how many it sends to a follower.
        """
        self._in_flight += 1
        self._submitted.put(write)

    def completions(self) -> list[Completion]:
        """Return the writes that completed since the last call, in order. Raises the thread's error (IoFailed),
        if any.
        """
        done = self._done.take()
        if self._failure is not None:
            raise self._failure
        self._in_flight -= sum(writes for writes, _ in done)
        return [completion for _, completion in done]

    @property
    def is_idle(self) -> bool:
        """Whether all submitted writes are durable and reported, so that the thread is not using the log."""
        return self._in_flight == 0

    def write_inline(self, batch: list[LogWrite]) -> Completion:
        """Write and sync `batch` in the event loop's thread. This is allowed only while `is_idle`. Raises IoFailed."""
        if self._failure is not None:
            raise self._failure
        return self._write(batch)

    def busy_ms(self, now_ns: int) -> float:
        """Return how long the current write has been in flight, or 0 if there is none."""
        since_ns = self._busy_since_ns
        return 0.0 if since_ns is None else (now_ns - since_ns) / NS_PER_MS

    def close(self) -> None:
        """Finish what was submitted, then end the thread."""
        self._submitted.put(None)
        self._worker.join()
        self._tail.close()
        os.close(self.fd)

    def _run(self) -> None:
        try:
            while (write := self._submitted.get()) is not None:
                batch = [write]
                while not self._submitted.empty() and (write := self._submitted.get()) is not None:
                    batch.append(write)
                self._done.put((len(batch), self._write(batch)))
                if write is None:
                    return
        except Exception as error:  # noqa: BLE001 - the loop must hear of whatever ends this thread
            self._failure = error if isinstance(error, VaultError) else IoFailed(f"the log writer failed: {error!r}")
            os.eventfd_write(self.fd, 1)

    def _write(self, batch: list[LogWrite]) -> Completion:
        """Write the whole batch as one record, with one sync."""
        number, hard_state, entries, snapshot, notes, ends_segment = reduce(_merge, batch)
        written, took_ns = None, 0
        if hard_state is not None or entries or snapshot is not None or notes or ends_segment:
            self._busy_since_ns = began_ns = monotonic_ns()
            segment_bytes = 0 if ends_segment else self._segment_bytes
            written = self._tail.write(hard_state, entries, segment_bytes, snapshot=snapshot, notes=notes)
            self._busy_since_ns = None
            took_ns = monotonic_ns() - began_ns
            self.slowest_ns = max(self.slowest_ns, took_ns)
            self.average_ns += (took_ns - self.average_ns) / _AVERAGED
            self.syncs_total += 1
        return Completion(number, written, took_ns)


def _merge(older: LogWrite, newer: LogWrite) -> LogWrite:
    """Return one write that has the effect of both."""
    # A snapshot makes earlier entries obsolete, and nothing is reported before it is durable.
    kept = older.entries if newer.snapshot is None else []
    if kept and newer.entries:
        kept = kept[: max(0, newer.entries[0].index - kept[0].index)]
    return LogWrite(
        max(older.number, newer.number),
        newer.hard_state or older.hard_state,
        kept + newer.entries,
        newer.snapshot or older.snapshot,
        newer.notes or older.notes,
        newer.ends_segment or older.ends_segment,
    )
