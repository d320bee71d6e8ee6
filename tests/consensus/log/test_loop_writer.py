"""Tests that the event loop writes the log while the disk is fast, and the writer thread does if it is slow or hung."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.log_harness import Harness, entry
from tests.processes import PATIENCE_S
from vaultdb.consensus.log import loop_writer
from vaultdb.consensus.log.loop_writer import FAST_NS, HUNG_NS, PROBATION_NS, LoopWriter
from vaultdb.consensus.log.writer import LogWrite, LogWriter
from vaultdb.runtime.clock import NS_PER_MS

THREAD = "log-writer"


class WriterHarness:
    """A log with a fake clock, whose sync duration is set by the test."""

    def __init__(self, harness: Harness) -> None:
        self.now_ns = 1
        self.sync_ns = 0
        self.synced_by: list[str] = []
        self._number = 0
        self.thread = LogWriter(harness.log.tail(), 1 << 20)
        self.writer = self.with_timeouts(disk_ms=5_000, loop_ms=5_000)

    def with_timeouts(self, *, disk_ms: int, loop_ms: int) -> LoopWriter:
        return LoopWriter(self.thread, stall_timeout_ms=disk_ms, silence_timeout_ms=loop_ms)

    def fdatasync(self, _fd: int) -> None:
        self.now_ns += self.sync_ns
        self.synced_by.append(threading.current_thread().name)

    def write(self) -> str:
        """Write one entry, and return the name of the thread that synced it."""
        self._number += 1
        self.writer.submit(LogWrite(self._number, None, [entry(self._number)]))
        done = self.writer.write_pending()
        while not done:
            assert select.select([self.thread.fd], [], [], PATIENCE_S)[0], "the thread reported nothing"
            done = self.thread.completions()
        assert done[-1].number == self._number
        return self.synced_by[-1]


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WriterHarness]:
    harness = Harness(tmp_path / "log")
    writer_harness = WriterHarness(harness)
    monkeypatch.setattr(os, "fdatasync", writer_harness.fdatasync)
    for module in ("loop_writer", "writer"):
        monkeypatch.setattr(f"vaultdb.consensus.log.{module}.monotonic_ns", lambda: writer_harness.now_ns)
    yield writer_harness
    writer_harness.thread.close()
    harness.close()


def test_the_loop_writes_directly_to_a_fast_disk(harness: WriterHarness) -> None:
    assert {harness.write() for _ in range(5)} == {threading.current_thread().name}
    assert harness.writer.inline_writes_total == 5
    assert harness.writer.write_pending() == []


def test_the_thread_writes_to_a_slow_disk_until_it_is_fast_again(harness: WriterHarness) -> None:
    harness.sync_ns = 4 * FAST_NS
    while harness.write() != THREAD:
        pass
    harness.sync_ns = 0
    while harness.write() == THREAD:
        pass


def test_a_disk_that_hung_once_does_not_block_the_loop_again(harness: WriterHarness) -> None:
    """Planted bug: only the average sync time counts, so the loop blocks again each time a failing disk stalls."""
    harness.write()
    harness.sync_ns = HUNG_NS + NS_PER_MS
    assert harness.write() == threading.current_thread().name
    assert {harness.write() for _ in range(3)} == {THREAD}
    harness.sync_ns = 0
    assert {harness.write() for _ in range(100)} == {THREAD}
    harness.now_ns += PROBATION_NS
    assert harness.write() == threading.current_thread().name


def test_the_thread_writes_if_the_disk_timeout_exceeds_the_loop_timeout(harness: WriterHarness) -> None:
    """Planted bug: a sync within `log.stall_timeout_ms` blocks heartbeats for so long that the process is killed."""
    harness.writer = harness.with_timeouts(disk_ms=30_000, loop_ms=5_000)
    assert {harness.write() for _ in range(5)} == {THREAD}


def reported_up_to(harness: WriterHarness, number: int) -> None:
    """Wait until the thread reports write `number` as complete."""
    numbers = [0]
    while numbers[-1] != number:
        assert select.select([harness.thread.fd], [], [], PATIENCE_S)[0], "the thread reported nothing"
        numbers += [completion.number for completion in harness.thread.completions()]


def test_writes_go_to_the_thread_while_it_is_busy(harness: WriterHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the loop and the thread write to the log at the same time."""
    release = threading.Event()
    synced = harness.fdatasync

    def waiting(fd: int) -> None:
        assert release.wait(PATIENCE_S)
        synced(fd)

    monkeypatch.setattr(os, "fdatasync", waiting)
    monkeypatch.setattr(loop_writer, "FAST_NS", -1)
    harness.writer.submit(LogWrite(1, None, [entry(1)]))
    assert harness.writer.write_pending() == []
    monkeypatch.setattr(loop_writer, "FAST_NS", FAST_NS)
    harness.writer.submit(LogWrite(2, None, [entry(2)]))
    assert harness.writer.write_pending() == []
    release.set()
    reported_up_to(harness, 2)


def test_a_notes_only_write_also_keeps_the_thread_busy(harness: WriterHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """A write of notes alone reuses the number of the previous write.

    Planted bug: that number has already been reported, so the loop considers the thread idle, and both write to the
    same offset.
    """
    monkeypatch.setattr(loop_writer, "FAST_NS", -1)
    assert harness.write() == THREAD
    release = threading.Event()
    synced = harness.fdatasync

    def waiting(fd: int) -> None:
        assert release.wait(PATIENCE_S)
        synced(fd)

    monkeypatch.setattr(os, "fdatasync", waiting)
    harness.writer.submit(LogWrite(1, None, [], None, b"notes"))
    assert harness.writer.write_pending() == []
    monkeypatch.setattr(loop_writer, "FAST_NS", FAST_NS)
    harness.writer.submit(LogWrite(2, None, [entry(2)]))
    assert harness.writer.write_pending() == []
    release.set()
    reported_up_to(harness, 2)
    assert harness.thread.is_idle
