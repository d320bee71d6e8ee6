"""On a full disk, data stays readable and undamaged, and writes resume when there is space again."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.processes import wait_until
from tests.storage.databases import SMALL, FullDisk, entry, flip_byte, open_engine, plenty_of_room, sst_files
from tests.storage.disks import fill, mounted
from tests.storage.harness import StorageNode
from vaultdb import limits
from vaultdb.errors import CorruptData, ExitCode, IoFailed
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE, AppliedPosition, StateMachine
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.throttle import ITERATION_BYTES_MAX, WriteThrottle
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.process import StorageProcess
from vaultdb.wire import ipc

pytestmark = pytest.mark.sources

DISK_BYTES = 48 * limits.MIB
RESERVE_BYTES = 4 * limits.MIB
VALUE_BYTES = 50_000


class FailingEngine(Engine):
    """An engine that can simulate a failed flush or compaction, and RocksDB stalling or throttling writes."""

    failed = False
    holds_back = False
    bytes_per_s: int | None = None

    @property
    def has_failed_in_background(self) -> bool:
        return self.failed

    @property
    def would_stall_writes(self) -> bool:
        return self.holds_back

    @property
    def write_bytes_per_s(self) -> int | None:
        return self.bytes_per_s


def test_entries_wait_while_rocksdb_would_freeze_or_fail(tmp_path: Path) -> None:
    engine = FailingEngine(tmp_path / "db", SMALL)
    disk_space = FullDisk(tmp_path, 1_000)
    health = WriteThrottle(engine, disk_space)
    health.update(0)
    assert health.accepts_writes
    engine.holds_back = True
    health.update(0)
    assert not health.accepts_writes
    engine.holds_back, engine.failed = False, True
    health.update(0)
    assert not health.accepts_writes
    disk_space.free = 1_000
    with pytest.raises(IoFailed, match="reopen the database"):
        health.update(0)
    engine.close()


def test_entries_are_applied_in_small_batches_while_rocksdb_throttles_writes(tmp_path: Path) -> None:
    """Planted bug: no entries are applied until the compaction ends, so writes that are committed meanwhile get status
    504.
    """
    engine = FailingEngine(tmp_path / "db", SMALL)
    health = WriteThrottle(engine, plenty_of_room(tmp_path))
    health.update(0)
    assert (health.accepts_writes, health.iteration_bytes_max) == (True, ITERATION_BYTES_MAX)
    engine.bytes_per_s = 16 * limits.MIB
    health.update(0)
    assert health.accepts_writes
    assert 100 * limits.KIB < health.iteration_bytes_max < 150 * limits.KIB, "a sleep of some 8 ms"
    engine.bytes_per_s = 100 * limits.KIB
    health.update(0)
    assert not health.accepts_writes, "one message of entries may take seconds"
    engine.bytes_per_s = None
    health.update(0)
    assert (health.accepts_writes, health.iteration_bytes_max) == (True, ITERATION_BYTES_MAX)
    engine.close()


def test_damage_that_a_compaction_meets_is_named(tmp_path: Path) -> None:
    """A restart cannot repair damage. Planted bug: every background failure raises IoFailed, so the process is
    restarted forever.
    """
    engine = open_engine(tmp_path / "db")
    source = random.Random(14)
    for index in range(1, 14):
        if index == 10:
            damaged = sst_files(tmp_path / "db")[5]
            flip_byte(damaged, damaged.stat().st_size // 2)
        with contextlib.suppress(CorruptData):  # A compaction may have hit the damage already.
            engine.write(
                {b"%d" % number: (source.randbytes(100), index) for number in range(500)}, AppliedPosition(index, 1, 1)
            )
            engine.flush()
    wait_until(lambda: engine.has_failed_in_background, "the compaction has met it")
    disk_space = FullDisk(tmp_path, 1_000)
    health = WriteThrottle(engine, disk_space)
    health.update(0)
    disk_space.free = 1_000
    with pytest.raises(CorruptData, match=damaged.name):
        health.update(0)
    with pytest.raises(CorruptData):
        engine.close()


def test_a_healthy_database_takes_writes(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    health = WriteThrottle(engine, plenty_of_room(tmp_path))
    health.update(0)
    assert health.accepts_writes
    engine.close()


def test_entries_that_came_meanwhile_are_applied_in_order_once_rocksdb_takes_writes() -> None:
    """Requests that arrive after the waiting entries are handled immediately.

    This guards against a bug in which storage stopped reading from consensus, and so never installed the snapshot that
    would have resolved the stall.
    """
    node = StorageNode(flush_interval_ms=3_600_000)
    engine = FailingEngine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)

    def turn_until(condition: Callable[[], object], what: str) -> None:
        def poll() -> object:
            storage.run_once()
            return condition()

        wait_until(poll, what)

    try:
        turn_until(lambda: node.consensus.socket.poll(0), "a subscription")
        node.consensus.expect(ipc.Subscribe)
        engine.holds_back = True
        for index in (1, 2, 3):
            node.consensus.stream(index, entries(index, 1))
        node.consensus.order(ipc.Checkpoint, 7, 1, "a.b")  # The name is invalid, so the reply needs no checkpoint.
        turn_until(lambda: node.consensus.socket.poll(0), "an answer")
        assert node.consensus.checkpoint_reply()[0] is False
        assert engine.position().applied_index == 0
        engine.holds_back = False
        turn_until(lambda: engine.position().applied_index == 3, "what had to wait is applied")
        assert storage.status()["counters"]["gaps_total"] == 0
    finally:
        storage.close()
        engine.close()
        node.close()


def test_a_pause_of_writes_ends_although_no_entry_is_waiting(monkeypatch) -> None:
    """Planted bug: RocksDB is checked only by a timer that every poll during the pause restarts."""
    monkeypatch.setattr("vaultdb.storage.process._HOUSEKEEPING_NS", 1 << 50)
    node = StorageNode(flush_interval_ms=3_600_000)
    engine = FailingEngine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)
    try:
        engine.holds_back = True
        storage.run_once()
        assert not storage.status()["takes_writes"]
        engine.holds_back = False
        for _ in range(5):
            storage.run_once()
        assert storage.status()["takes_writes"]
    finally:
        storage.close()
        engine.close()
        node.close()


class RefusingEngine(Engine):
    """An engine that can refuse all writes, as if a flush had failed since the last health check."""

    refuses = False

    def write(self, *arguments: Any, **kwargs: Any) -> None:
        if self.refuses:
            raise IoFailed("No space left on device")
        super().write(*arguments, **kwargs)


def test_what_a_full_disk_refuses_is_applied_later_and_answered_once(tmp_path: Path) -> None:
    """Planted bug: the results of the failed write are kept, so the command is answered twice."""
    engine = RefusingEngine(tmp_path / "db", SMALL)
    machine = StateMachine(engine)
    applier = Applier(machine, 0, StorageCounters())
    payloads = [entry(commands.put([(b"k", b"%d" % number)]), request=number) for number in (1, 2)]
    applier.apply(1, payloads[:1])
    assert applier.write() == {1: [(1, DONE, 1, 1)]}
    engine.refuses = True
    applier.apply(2, payloads[1:])
    with pytest.raises(IoFailed):
        applier.write()
    assert (machine.applied_index, machine.revision) == (1, 1)
    assert applier.write() is None
    engine.refuses = False
    applier.apply(1, payloads)
    assert applier.write() == {1: [(2, DONE, 2, 1)]}
    assert engine.read([b"k"]) == [(b"2", 2)]
    engine.close()


@pytest.fixture
def disk() -> Iterator[Path]:
    with mounted(DISK_BYTES) as path:
        yield path


@pytest.fixture
def node(disk: Path) -> Iterator[StorageNode]:
    storage = StorageNode(flush_interval_ms=100, data_dir=disk / "data", reserve_bytes=RESERVE_BYTES)
    yield storage
    storage.close()


def has_failed(node: StorageNode) -> bool:
    return bool(node.api.status()["rocksdb"]["background_errors"])


def is_at_rest(node: StorageNode, index: int) -> bool:
    return node.api.status()["applied_index"] == index or has_failed(node)


def entries(first: int, count: int) -> list[bytes]:
    """Return incompressible entries, of which about twenty fill a memtable."""
    return [
        entry(commands.put([(b"%d" % number, random.Random(number).randbytes(VALUE_BYTES))]), origin=1)
        for number in range(first, first + count)
    ]


class SilentlyFailingEngine(Engine):
    """An engine that hides background failures, as if a flush always failed just after the health check."""

    refused = 0

    @property
    def has_failed_in_background(self) -> bool:
        return False

    def write(self, *arguments: Any, **kwargs: Any) -> None:
        try:
            super().write(*arguments, **kwargs)
        except IoFailed:
            self.refused += 1
            raise


@pytest.mark.long
@pytest.mark.system
def test_a_write_that_hits_the_failed_flush_first_is_rolled_back(node: StorageNode, disk: Path) -> None:
    """No part of the write is stored, reported or answered. Reads continue, and the process does not exit until there
    is space.

    Planted bugs: the process exits, as for any other failed write; the state machine continues from the state that it
    could not write.
    """
    engine = SilentlyFailingEngine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)

    def turn_until(condition: Callable[[], object], what: str) -> None:
        def poll() -> object:
            storage.run_once()
            return condition()

        wait_until(poll, what)

    def stream(index: int) -> None:
        node.consensus.stream(index, entries(index, 1))
        turn_until(lambda: engine.position().applied_index == index or engine.refused, f"entry {index} is tried")

    try:
        turn_until(lambda: node.consensus.socket.poll(0), "a subscription")
        node.consensus.expect(ipc.Subscribe)
        fill(disk, leave_bytes=0)
        last = 0
        while not engine.refused:
            last += 1
            stream(last)
        assert storage.status()["applied_index"] == engine.position().applied_index == last - 1
        assert engine.read([b"%d" % last, b"1"]) == [None, (random.Random(1).randbytes(VALUE_BYTES), 1)]
        node.api.read(b"%d" % last, min_index=last)
        turn_until(lambda: storage.status()["counters"]["reads_waiting"] == 1, "a read of what was refused waits")
        stream(last)
        assert engine.refused == 2
        assert not node.api.socket.poll(0)
        (disk / "ballast").unlink()
        with pytest.raises(IoFailed):
            stream(last)
    finally:
        storage.close()
        with contextlib.suppress(IoFailed):  # RocksDB raises the earlier error again.
            engine.close()


@pytest.mark.long
@pytest.mark.system
def test_below_the_reserve_nothing_is_flushed_and_reads_continue(node: StorageNode, disk: Path) -> None:
    """The process keeps running, checkpoints are refused with an error message, and pending data is flushed once there
    is space.

    Planted bug: the flusher ignores the free space. It flushes with 3 MiB left, and soon fills the disk.
    """
    node.start()
    node.consensus.stream(1, entries(1, 5))
    wait_until(lambda: node.api.status()["flushed_index"] == 5, "the first entries are flushed")
    fill(disk, leave_bytes=RESERVE_BYTES - limits.MIB)
    node.consensus.stream(6, entries(6, 5))
    wait_until(lambda: node.api.status()["applied_index"] == 10, "entries are applied, as long as they come")
    batch = node.api.request(ipc.Checkpoint, "backup-1")
    assert node.api.expect(ipc.CheckpointReply) == [
        batch, False, "free disk space is below disk.reserve_bytes; free some space", 0, 0
    ]  # fmt: skip
    status = node.api.status()
    assert (status["flushed_index"], status["takes_writes"]) == (5, True)
    assert status["disk_free_bytes"] < RESERVE_BYTES
    for number in range(1, 11):
        assert node.api.values(node.api.read(b"%d" % number))[2][0][0] == random.Random(number).randbytes(VALUE_BYTES)
    (disk / "ballast").unlink()
    wait_until(lambda: node.api.status()["flushed_index"] == 10, "there is room, and it is used")


@pytest.mark.long
@pytest.mark.system
def test_a_disk_that_fills_up_under_rocksdb_is_survived_until_there_is_room(node: StorageNode, disk: Path) -> None:
    """The disk fills up between two checks while entries keep arriving, so RocksDB's own flush fails. Reads are still
    served, but no more entries are applied. Once there is space, the process exits, and replays the log after its
    restart.
    """
    node.start()
    node.consensus.stream(1, entries(1, 5))
    wait_until(lambda: node.api.status()["flushed_index"] == 5, "the first entries are flushed")
    fill(disk, leave_bytes=64 * limits.KIB)
    for first in range(6, 66, 10):
        node.consensus.stream(first, entries(first, 10))
        wait_until(partial(is_at_rest, node, first + 9), "the entries are applied, or cannot be")
    wait_until(lambda: has_failed(node), "RocksDB has failed in the background")
    node.consensus.stream(66, entries(66, 1))
    status = node.api.status()
    assert not status["takes_writes"]
    applied = status["applied_index"]
    assert node.api.status()["flushed_index"] == 5
    for number in range(1, applied + 1, 7):
        assert node.api.values(node.api.read(b"%d" % number))[2][0][0] == random.Random(number).randbytes(VALUE_BYTES)
    (disk / "ballast").unlink()
    code, written = node.ended()
    assert code == ExitCode.IO_FAILED, written
    assert written.count("RocksDB failed in the background, and the disk is full") == 1
    node.consensus.forget()
    applied, flushed = node.start()
    assert 5 <= applied == flushed < 66
    node.consensus.stream(applied + 1, entries(applied + 1, 66 - applied))
    node.consensus.expect_applied(66)
    assert node.api.digest()[:3] == [66, 66, 66]
