"""When RocksDB is flushed, and when the flushed index advances."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.processes import PATIENCE_S, wait_until
from tests.storage.databases import SMALL, FullDisk, open_engine, plenty_of_room
from vaultdb.errors import IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher

pytestmark = pytest.mark.sources

INTERVAL_NS = SMALL.flush_interval_ms * NS_PER_MS


class GatedEngine(Engine):
    """An engine whose flush blocks until the test sets `gate`."""

    gate: threading.Event
    action: Callable[[], None] | None = None

    def flush(self) -> None:
        assert self.gate.wait(PATIENCE_S)
        if self.action is not None:
            self.action()
        super().flush()


@pytest.fixture
def engine(tmp_path: Path) -> GatedEngine:
    engine = GatedEngine(tmp_path / "db", SMALL)
    engine.gate = threading.Event()
    engine.gate.set()
    return engine


@pytest.fixture
def disk_space(tmp_path: Path) -> DiskSpace:
    return plenty_of_room(tmp_path)


def write(engine: Engine, index: int, value_bytes: int = 1) -> None:
    engine.write({b"k": (bytes(value_bytes), index)}, AppliedPosition(index, index, 0))


def ended(flusher: Flusher, now_ns: int) -> None:
    wait_until(lambda: flusher.poll(now_ns), "the flush ends")


def test_nothing_written_nothing_flushed(engine: GatedEngine, disk_space: DiskSpace) -> None:
    flusher = Flusher(engine, SMALL, disk_space)
    assert not any(flusher.poll(now_ns) for now_ns in (0, INTERVAL_NS, 9 * INTERVAL_NS))
    assert flusher._running is None
    flusher.close()
    engine.close()


def test_age_does_not_count_while_nothing_is_compacted(engine: GatedEngine, disk_space: DiskSpace) -> None:
    """Otherwise, a small file every few seconds would soon reach the file limit that stops writes. A full memtable is
    still flushed.
    """
    engine.set_auto_compaction(False)
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1)
    flusher.poll(0)
    flusher.poll(9 * INTERVAL_NS)
    assert flusher._running is None
    write(engine, 2, SMALL.memtable_bytes)
    flusher.poll(9 * INTERVAL_NS)
    ended(flusher, 9 * INTERVAL_NS)
    assert flusher.flushed_index == 2
    flusher.close()
    engine.close()


def test_the_interval_counts_from_the_first_unflushed_write(engine: GatedEngine, disk_space: DiskSpace) -> None:
    flusher = Flusher(engine, SMALL, disk_space)
    flusher.poll(0)
    write(engine, 1)
    flusher.poll(1_000)
    write(engine, 2)
    flusher.poll(1_000 + INTERVAL_NS - 1)
    assert flusher._running is None
    flusher.poll(1_000 + INTERVAL_NS)
    ended(flusher, 1_000 + INTERVAL_NS)
    assert flusher.flushed_index == 2
    flusher.close()
    engine.close()


def test_a_full_memtable_is_flushed_at_once(engine: GatedEngine, disk_space: DiskSpace) -> None:
    """The limit applies to memory use, which includes an overhead for every entry."""
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1, SMALL.memtable_bytes // 2)
    flusher.poll(0)
    assert flusher._running is None
    write(engine, 2, SMALL.memtable_bytes // 2)
    flusher.poll(0)
    ended(flusher, 0)
    assert flusher.flushed_index == 2
    flusher.close()
    engine.close()


def test_only_writes_before_the_flush_began_are_reported_as_flushed(engine: GatedEngine, disk_space: DiskSpace) -> None:
    """The log is truncated below the flushed index. Planted bug: the flusher uses the applied index at the end of the
    flush.
    """
    flusher = Flusher(engine, SMALL, disk_space)
    engine.gate.clear()
    write(engine, 1, SMALL.memtable_bytes)
    assert not flusher.poll(0)
    write(engine, 2)
    assert not flusher.poll(0)
    assert flusher.flushed_index == 0
    engine.gate.set()
    ended(flusher, 0)
    assert flusher.flushed_index == 1
    flusher.close()
    assert flusher.flushed_index == 2
    engine.close()


def test_a_failed_flush_is_raised_in_the_loop_and_claims_nothing(engine: GatedEngine, disk_space: DiskSpace) -> None:
    def fail() -> None:
        raise IoFailed("disk full")

    engine.action = fail
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1, SMALL.memtable_bytes)
    flusher.poll(0)
    with pytest.raises(IoFailed, match="disk full"):
        ended(flusher, 0)
    assert flusher.flushed_index == 0
    flusher.abandon()
    engine.close()


def test_what_rocksdb_flushes_by_itself_is_not_counted_on(
    engine: GatedEngine, disk_space: DiskSpace, tmp_path: Path
) -> None:
    """RocksDB flushes on its own when the flusher falls behind. The flushed index may lag behind the durable state, but
    is never ahead of it.
    """
    flusher = Flusher(engine, SMALL, disk_space)
    for index in range(1, 21):
        write(engine, index, SMALL.memtable_bytes // 4)
    wait_until(lambda: engine.statistics()["level0_files"] >= 2, "RocksDB has flushed by itself")
    assert flusher.flushed_index == 0
    engine.gate.clear()
    flusher.poll(0)
    write(engine, 21, 4 * SMALL.memtable_bytes)
    write(engine, 22)
    assert not flusher.poll(0)
    assert flusher.flushed_index == 0
    engine.gate.set()
    ended(flusher, 0)
    assert flusher.flushed_index == 20
    flusher.abandon()
    copy = tmp_path / "as after a crash"
    shutil.copytree(tmp_path / "db", copy)
    survived = open_engine(copy)
    assert survived.position().applied_index >= 20
    survived.close()
    engine.close()


def test_closing_flushes_the_rest(engine: GatedEngine, disk_space: DiskSpace, tmp_path: Path) -> None:
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 5)
    flusher.close()
    engine.close()
    reopened = open_engine(tmp_path / "db")
    assert reopened.position().applied_index == 5
    assert Flusher(reopened, SMALL, disk_space).flushed_index == 5, "what a start finds on disk is durable"
    reopened.close()


def test_a_requested_flush_starts_immediately(engine: GatedEngine, disk_space: DiskSpace) -> None:
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1)
    flusher.poll(0)
    assert flusher._running is None
    flusher.request_flush(1)
    flusher.poll(0)
    write(engine, 2)
    ended(flusher, 0)
    assert flusher.flushed_index == 1
    flusher.poll(0)
    assert flusher._running is None, "no more than that was wanted"
    flusher.close()
    engine.close()


def test_while_the_disk_is_full_nothing_is_flushed_and_afterwards_all_of_it(
    engine: GatedEngine, tmp_path: Path
) -> None:
    disk_space = FullDisk(tmp_path, reserve_bytes=1_000)
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1, SMALL.memtable_bytes)
    flusher.request_flush(1)
    assert not any(flusher.poll(now_ns) for now_ns in (0, INTERVAL_NS, 9 * INTERVAL_NS))
    assert flusher._running is None
    disk_space.free = 1_000
    flusher.poll(9 * INTERVAL_NS)
    ended(flusher, 9 * INTERVAL_NS)
    assert flusher.flushed_index == 1
    disk_space.free = 999
    write(engine, 2)
    flusher.close()
    assert flusher.flushed_index == 1, "not even when it stops"
    engine.close()


def test_a_flush_that_fails_on_a_full_disk_is_not_fatal_or_reported_as_done(
    engine: GatedEngine, tmp_path: Path
) -> None:
    """The flush began while there was still space. The process must keep serving reads until space is freed (see
    vaultdb/storage/apply/throttle.py).
    """
    disk_space = FullDisk(tmp_path, reserve_bytes=1_000)
    disk_space.free = 1_000

    def fail() -> None:
        disk_space.free = 0
        raise IoFailed("No space left on device")

    engine.action = fail
    flusher = Flusher(engine, SMALL, disk_space)
    write(engine, 1, SMALL.memtable_bytes)
    assert not flusher.poll(0)
    wait_until(lambda: flusher.poll(0) or flusher._running is None, "the flush ends")
    assert flusher.flushed_index == 0
    flusher.abandon()
    engine.close()
