"""Tests that the log writer syncs all pending writes together, keeps their order, and reports every failure."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.log_harness import SMALL_SEGMENT_BYTES, VOTERS, Harness, change, entry
from tests.processes import PATIENCE_S
from vaultdb.consensus.log.tail import LogTail
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import LogWrite, LogWriter
from vaultdb.errors import IoFailed
from vaultdb.raft.membership import Membership
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

GROWN = Membership((1, 2, 3, 4), context='{"size": "four"}')


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path / "log")
    yield harness
    harness.close()


@pytest.mark.sources
def test_any_failure_of_the_writer_thread_is_reported(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the thread dies of an unexpected error, and the leader keeps its role but commits nothing."""
    writer = LogWriter(harness.log.tail(), SMALL_SEGMENT_BYTES)

    def failing(*_: object, **__: object) -> None:
        raise MemoryError

    monkeypatch.setattr(LogTail, "write", failing)
    writer.submit(LogWrite(1, None, [entry(1)]))
    with pytest.raises(IoFailed, match="MemoryError"):
        wait_for(writer)
    writer.close()


def test_the_writer_reports_how_long_its_disk_has_been_busy(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    release, syncing = threading.Event(), threading.Event()

    def slow(_fd: int) -> None:
        syncing.set()
        assert release.wait(PATIENCE_S)

    monkeypatch.setattr(os, "fdatasync", slow)
    writer = LogWriter(harness.log.tail(), 1 << 20)
    assert writer.busy_ms(monotonic_ns()) == 0
    writer.submit(LogWrite(1, None, [entry(1)]))
    assert syncing.wait(PATIENCE_S)
    assert 2_000 < writer.busy_ms(monotonic_ns() + 2 * NS_PER_S) < 2_000_000
    release.set()
    wait_for(writer)
    assert writer.busy_ms(monotonic_ns()) == 0
    writer.close()


def test_a_failed_sync_ends_the_writer_and_nothing_is_reported_durable(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: retrying the fdatasync, which reports write 2 as durable."""
    writer = LogWriter(harness.log.tail(), SMALL_SEGMENT_BYTES)
    writer.submit(LogWrite(1, None, [entry(1)]))
    assert wait_for(writer) == [1]
    failed = threading.Event()

    def failing(_fd: int) -> None:
        if not failed.is_set():
            failed.set()
            raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fdatasync", failing)
    writer.submit(LogWrite(2, None, [entry(2)]))
    with pytest.raises(IoFailed, match="Input/output error"):
        wait_for(writer)
    writer.submit(LogWrite(3, None, [entry(3)]))
    with pytest.raises(IoFailed):
        writer.completions()
    with pytest.raises(IoFailed, match="Input/output error"):
        writer.write_inline([LogWrite(4, None, [entry(2)])])
    writer.close()


def test_one_sync_serves_everything_that_was_submitted_meanwhile(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a later write in the same sync overwrites entries of an earlier one, the later write wins."""
    write_together(
        harness,
        monkeypatch,
        LogWrite(2, None, [entry(2), entry(3), entry(4)]),
        LogWrite(3, None, []),
        LogWrite(4, HardState(2, -1, 1), [entry(3, term=2)]),
    )
    assert harness.read_all() == [entry(1), entry(2), entry(3, term=2)]
    assert harness.log.hard_state == HardState(2, -1, 1)


def test_the_last_notes_that_are_not_empty_win(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: using the last write's notes even if they are empty, which loses the recorded log positions."""
    write_together(
        harness,
        monkeypatch,
        LogWrite(2, None, [], notes=b"old"),
        LogWrite(3, None, [], notes=b"new"),
        LogWrite(4, None, [entry(2)]),
    )
    assert harness.log.notes == b"new"


def test_notes_alone_are_written(harness: Harness) -> None:
    writer = LogWriter(harness.log.tail(), SMALL_SEGMENT_BYTES)
    writer.submit(LogWrite(1, None, [], notes=b"promises"))
    assert wait_for(writer, harness.log) == [1]
    writer.close()
    harness.reopen()
    assert harness.log.notes == b"promises"


def test_a_snapshot_in_a_batch_discards_only_the_entries_before_it(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Earlier entries must not end up after the snapshot, but the earlier hard state and notes must still be written.

    Planted bugs: keeping entries across a snapshot; resetting the hard state and notes at a snapshot.
    """
    write_together(
        harness,
        monkeypatch,
        LogWrite(2, HardState(3, 2, 1), [entry(2), entry(3), entry(4)], notes=b"promises"),
        LogWrite(3, None, [entry(30, term=2)], snapshot=Snapshot(10, 2, VOTERS)),
        LogWrite(4, None, [], snapshot=Snapshot(20, 3, GROWN)),
        LogWrite(5, None, [entry(21, term=3), change(22, VOTERS, term=3), entry(23, term=3)]),
        LogWrite(6, None, [entry(22, term=4)]),
    )
    assert (harness.log.base_index, harness.log.base_term) == (20, 3)
    assert harness.read_all() == [entry(21, term=3), entry(22, term=4)]
    assert harness.log.memberships == ((20, GROWN),)
    assert harness.log.hard_state == HardState(3, 2, 1)
    assert harness.log.notes == b"promises"


def write_together(harness: Harness, monkeypatch: pytest.MonkeyPatch, *writes: LogWrite) -> None:
    """Submit entry 1, and submit `writes` while it is being synced. Then apply the results to the log and reopen it."""
    release, syncing, real = threading.Event(), threading.Event(), os.fdatasync

    def slow(fd: int) -> None:
        syncing.set()
        assert release.wait(PATIENCE_S)
        real(fd)

    monkeypatch.setattr(os, "fdatasync", slow)
    writer = LogWriter(harness.log.tail(), 1 << 20)
    writer.submit(LogWrite(1, HardState(1, 2, 0), [entry(1)]))
    assert syncing.wait(PATIENCE_S)
    for write in writes:
        writer.submit(write)
    release.set()
    numbers: list[int] = []
    while not numbers or numbers[-1] != writes[-1].number:
        numbers += wait_for(writer, harness.log)
    assert numbers == [1, writes[-1].number]
    assert writer.syncs_total == 2
    writer.close()
    current = harness.log.memberships, harness.read_all()
    harness.reopen()
    assert current == (harness.log.memberships, harness.read_all())


def wait_for(writer: LogWriter, log: WriteAheadLog | None = None) -> list[int]:
    """Block until the writer has completions, and return their numbers."""
    assert select.select([writer.fd], [], [], PATIENCE_S)[0], "the log writer reported nothing"
    numbers = []
    for number, written, _ in writer.completions():
        numbers.append(number)
        if log is not None and written is not None:
            log.written(written)
    return numbers


def test_a_write_without_data_completes_without_a_sync(harness: Harness) -> None:
    writer = LogWriter(harness.log.tail(), SMALL_SEGMENT_BYTES)
    assert writer.write_inline([LogWrite(7, None, [])]) == (7, None, 0)
    assert writer.syncs_total == 0
    writer.close()
