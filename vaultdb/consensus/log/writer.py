"""The log writer: a thread that makes writes durable while the loop goes on.

fdatasync releases the interpreter lock, so heartbeats flow during a sync and one sync serves everything that was
submitted meanwhile.
"""

from __future__ import annotations

import os
import threading
from queue import SimpleQueue
from typing import NamedTuple

from vaultdb.consensus.log.tail import LogTail, WrittenRecord
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.errors import IoFailed, VaultError
from vaultdb.raft.messages import Entry
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_AVERAGED = 16
"""Syncs that count for the average."""


class LogWrite(NamedTuple):
    """One Ready's share of the log. `number` is the Ready's; all else may be empty: a marker in the order.

    `snapshot`, if any, empties the log and begins it after itself; `entries` follow.
    """

    number: int
    hard_state: HardState | None
    entries: list[Entry]
    snapshot: Snapshot | None = None
    notes: bytes = b""
    """The driver's own, kept beside the hard state; empty: no news."""


class Completion(NamedTuple):
    """Everything submitted up to the Ready `number` is durable."""

    number: int
    written: WrittenRecord | None
    took_ns: int = 0
    """The time of the write and its sync."""


class LogWriter:
    """Owns the LogTail. `submit` and `completions` are for the loop's thread; `fd` is readable when there are any."""

    def __init__(self, tail: LogTail, segment_bytes: int) -> None:
        self._tail = tail
        self._segment_bytes = segment_bytes
        self._submitted: SimpleQueue[LogWrite | None] = SimpleQueue()
        """None: no more will come."""
        self._done: Mailbox[tuple[int, Completion]] = Mailbox()
        """With the number of writes that it is about."""
        self._failure: VaultError | None = None
        self._busy_since_ns: int | None = None
        self._in_flight = 0
        """Writes that were submitted, and that `completions` has not told of."""
        self.slowest_ns = 0
        """The longest sync since somebody set this to 0."""
        self.average_ns = 0.0
        """The average time of the last few syncs."""
        self.fd = self._done.fd
        self.syncs_total = 0
        self._worker = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._worker.start()

    def submit(self, write: LogWrite) -> None:
        """Queue a write. The queue is bounded: the core refuses proposals, and a follower's window closes, until those
        before are durable.
        """
        self._in_flight += 1
        self._submitted.put(write)

    def completions(self) -> list[Completion]:
        """The writes that finished since the last call, in order. Raises the failure of the thread (IoFailed)."""
        done = self._done.take()
        if self._failure is not None:
            raise self._failure
        self._in_flight -= sum(writes for writes, _ in done)
        return [completion for _, completion in done]

    @property
    def is_idle(self) -> bool:
        """Everything submitted is durable, and was reported: the log is not in use."""
        return self._in_flight == 0

    def write_inline(self, batch: list[LogWrite]) -> Completion:
        """Write in the caller's thread, which may only be the loop's, while `is_idle`. Raises IoFailed."""
        if self._failure is not None:
            raise self._failure
        return self._write(batch)

    def busy_ms(self, now_ns: int) -> float:
        """How long the write under way has taken so far; 0 when there is none."""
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
        """One record and one sync for all of it."""
        hard_state: HardState | None = None
        snapshot: Snapshot | None = None
        notes = b""
        entries: list[Entry] = []
        for write in batch:
            hard_state = write.hard_state or hard_state
            notes = write.notes or notes
            if write.snapshot is not None:
                # Entries before it need no disk: it voids them, and nothing is reported until it is durable.
                snapshot, entries = write.snapshot, []
            if write.entries:
                entries = _overwrite(entries, write.entries)
        written, took_ns = None, 0
        if hard_state is not None or entries or snapshot is not None or notes:
            self._busy_since_ns = began_ns = monotonic_ns()
            written = self._tail.write(hard_state, entries, self._segment_bytes, snapshot=snapshot, notes=notes)
            self._busy_since_ns = None
            took_ns = monotonic_ns() - began_ns
            self.slowest_ns = max(self.slowest_ns, took_ns)
            self.average_ns += (took_ns - self.average_ns) / _AVERAGED
            self.syncs_total += 1
        return Completion(batch[-1].number, written, took_ns)


def _overwrite(entries: list[Entry], newer: list[Entry]) -> list[Entry]:
    """The run of entries after `newer` replaced everything from its first index on."""
    if not entries:
        return newer
    keep = newer[0].index - entries[0].index
    return newer if keep <= 0 else [*entries[:keep], *newer]
