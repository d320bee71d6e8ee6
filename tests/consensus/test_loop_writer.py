"""Who writes the log: the loop while the disk is quick, the log writer's thread where it is slow or has hung."""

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


class Scene:
    """A log whose syncs take as long as the test says, by a clock of its own."""

    def __init__(self, harness: Harness) -> None:
        self.now_ns = 1
        self.sync_ns = 0
        self.synced_by: list[str] = []
        self._number = 0
        self.thread = LogWriter(harness.log.tail(), 1 << 20)
        self.writer = self.with_patience(disk_ms=5_000, loop_ms=5_000)

    def with_patience(self, *, disk_ms: int, loop_ms: int) -> LoopWriter:
        return LoopWriter(self.thread, stall_timeout_ms=disk_ms, silence_timeout_ms=loop_ms)

    def fdatasync(self, _fd: int) -> None:
        self.now_ns += self.sync_ns
        self.synced_by.append(threading.current_thread().name)

    def write(self) -> str:
        """One turn that writes an entry; the name of the thread that did it."""
        self._number += 1
        self.writer.submit(LogWrite(self._number, None, [entry(self._number)]))
        done = self.writer.finish_turn()
        while not done:
            assert select.select([self.thread.fd], [], [], 10)[0], "the thread reported nothing"
            done = self.thread.completions()
        assert done[-1].number == self._number
        return self.synced_by[-1]


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    harness = Harness(tmp_path / "log")
    made = Scene(harness)
    monkeypatch.setattr(os, "fdatasync", made.fdatasync)
    for module in ("loop_writer", "writer"):
        monkeypatch.setattr(f"vaultdb.consensus.log.{module}.monotonic_ns", lambda: made.now_ns)
    yield made
    made.thread.close()
    harness.close()


def test_a_quick_disk_is_written_by_the_loop(scene: Scene) -> None:
    assert {scene.write() for _ in range(5)} == {threading.current_thread().name}
    assert scene.writer.inline_writes_total == 5
    assert scene.writer.finish_turn() == []


def test_a_disk_that_is_slow_on_average_is_left_to_the_thread_until_it_is_quick(scene: Scene) -> None:
    scene.sync_ns = 4 * FAST_NS
    while scene.write() != THREAD:
        pass
    scene.sync_ns = 0
    while scene.write() == THREAD:
        pass


def test_a_disk_that_hung_once_silences_the_loop_no_second_time(scene: Scene) -> None:
    """Planted bug: only the average counts, and the loop hangs again at each spell of a failing disk."""
    scene.write()
    scene.sync_ns = HUNG_NS + NS_PER_MS
    assert scene.write() == threading.current_thread().name
    assert {scene.write() for _ in range(3)} == {THREAD}
    scene.sync_ns = 0
    assert {scene.write() for _ in range(100)} == {THREAD}
    scene.now_ns += PROBATION_NS
    assert scene.write() == threading.current_thread().name


def test_where_a_disk_may_hang_for_longer_than_a_loop_the_thread_has_it(scene: Scene) -> None:
    """Planted bug: a sync that `log.stall_timeout_ms` allows gets the process killed for its silence."""
    scene.writer = scene.with_patience(disk_ms=30_000, loop_ms=5_000)
    assert {scene.write() for _ in range(5)} == {THREAD}


def reported_up_to(scene: Scene, number: int) -> None:
    """Wait until the thread says so."""
    numbers = [0]
    while numbers[-1] != number:
        assert select.select([scene.thread.fd], [], [], 10)[0], "the thread reported nothing"
        numbers += [completion.number for completion in scene.thread.completions()]


def test_while_the_thread_is_writing_it_gets_what_follows(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the loop writes into a log that the thread is writing into."""
    release = threading.Event()
    synced = scene.fdatasync

    def waiting(fd: int) -> None:
        assert release.wait(PATIENCE_S)
        synced(fd)

    monkeypatch.setattr(os, "fdatasync", waiting)
    monkeypatch.setattr(loop_writer, "FAST_NS", -1)
    scene.writer.submit(LogWrite(1, None, [entry(1)]))
    assert scene.writer.finish_turn() == []
    monkeypatch.setattr(loop_writer, "FAST_NS", FAST_NS)
    scene.writer.submit(LogWrite(2, None, [entry(2)]))
    assert scene.writer.finish_turn() == []
    release.set()
    reported_up_to(scene, 2)


def test_notes_that_the_thread_writes_are_in_the_way_too(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """They bear the number of the write before them. Planted bug: that one is reported, so the loop writes beside the
    thread, into the same place of the log.
    """
    monkeypatch.setattr(loop_writer, "FAST_NS", -1)
    assert scene.write() == THREAD
    release = threading.Event()
    synced = scene.fdatasync

    def waiting(fd: int) -> None:
        assert release.wait(PATIENCE_S)
        synced(fd)

    monkeypatch.setattr(os, "fdatasync", waiting)
    scene.writer.submit(LogWrite(1, None, [], None, b"notes"))
    assert scene.writer.finish_turn() == []
    monkeypatch.setattr(loop_writer, "FAST_NS", FAST_NS)
    scene.writer.submit(LogWrite(2, None, [entry(2)]))
    assert scene.writer.finish_turn() == []
    release.set()
    reported_up_to(scene, 2)
    assert scene.thread.is_idle
