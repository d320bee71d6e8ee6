"""Compactions start only with enough disk space, and files full of tombstones are compacted soon."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.processes import wait_until
from tests.storage.databases import SMALL, FullDisk, entry, received_state
from tests.storage.disks import fill, mounted
from tests.storage.harness import StorageNode
from vaultdb import limits
from vaultdb.errors import ExitCode
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.apply.throttle import WriteThrottle
from vaultdb.storage.db.compaction import CompactionGate
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.statistics import LEVELS, level_bytes
from vaultdb.storage.db.tuning import LEVEL0_FILES_STOP
from vaultdb.wire import ipc

DISK_BYTES = 48 * limits.MIB
RESERVE_BYTES = 4 * limits.MIB
FILES = 14
"""More level-0 files than are needed to trigger a compaction."""
INTERVAL_NS = 1_000_000_000


def flushed_files(engine: Engine, first: int, count: int) -> None:
    for index in range(first, first + count):
        engine.write({b"key%d" % index: (bytes(100), index)}, AppliedPosition(index, index, index))
        engine.flush()


def has_merged(engine: Engine) -> bool:
    return engine.statistics()["level0_files"] < FILES


@pytest.mark.sources
def test_nothing_is_compacted_before_there_is_room(tmp_path: Path) -> None:
    """Planted bug: compactions are enabled when the database is opened, so they start before the free space is
    checked.
    """
    engine = Engine(tmp_path / "db", SMALL, auto_compaction=False)
    disk_space = FullDisk(tmp_path, reserve_bytes=1_000)
    flushed_files(engine, 1, FILES)
    needed = engine.compaction_bytes
    assert needed >= sum(file.stat().st_size for file in (tmp_path / "db").glob("*.sst"))
    compaction = CompactionGate(engine, disk_space)
    disk_space.free = 1_000 + needed - 1
    compaction.advance(0)
    assert compaction.paused
    assert not has_merged(engine)
    disk_space.free += 1
    compaction.advance(1)
    assert compaction.paused, "it is not time yet"
    compaction.advance(INTERVAL_NS)
    assert not compaction.paused
    wait_until(partial(has_merged, engine), "the files are merged")
    disk_space.free = 0
    compaction.advance(2 * INTERVAL_NS)
    assert compaction.paused
    engine.close()
    engine = Engine(tmp_path / "db", SMALL, auto_compaction=False)
    assert not engine.auto_compaction
    engine.close()


@pytest.mark.sources
def test_files_do_not_pile_up_without_end_while_compactions_are_paused(tmp_path: Path) -> None:
    """RocksDB itself would accept writes forever, because it applies its limit on level-0 files only while compactions
    are enabled.
    """
    engine = Engine(tmp_path / "db", SMALL, auto_compaction=False)
    health = WriteThrottle(engine, FullDisk(tmp_path, 1_000))
    flushed_files(engine, 1, LEVEL0_FILES_STOP - 3)  # A new database already has one file.
    health.update(0)
    assert health.accepts_writes
    flushed_files(engine, LEVEL0_FILES_STOP - 2, 1)
    health.update(1)
    assert not health.accepts_writes
    engine.close()


@pytest.mark.long
def test_a_file_full_of_deletions_is_merged_away(tmp_path: Path) -> None:
    """A slice of the scrub or of a digest skips consecutive tombstones without yielding. Skipping 500,000 of them
    blocked the event loop for 100 ms.

    Planted bug: without the collector that marks such files for compaction, the tombstones stay until more data is
    written.
    """
    engine = Engine(tmp_path / "db", SMALL)
    keys = [b"key%06d" % number for number in range(30_000)]
    engine.write(dict.fromkeys(keys, (b"value", 1)), AppliedPosition(1, 1, 1))
    engine.flush()
    engine.write(dict.fromkeys(keys), AppliedPosition(2, 2, 2))
    engine.flush()
    wait_until(
        lambda: sum(int(file["num_deletions"]) for file in engine._db.live_files()) == 0, "the deletions are merged"
    )
    engine.close()


def test_the_sizes_of_the_levels_are_rounded_up() -> None:
    table = "Level Files Size(MB)\n--------------------\n  0       12       11\n  1   0   0\n  6        2        0\n"
    assert level_bytes(table) == [12 * limits.MIB, *[0] * (LEVELS - 2), limits.MIB]


@pytest.fixture
def disk() -> Iterator[Path]:
    with mounted(DISK_BYTES) as path:
        yield path


@pytest.mark.long
@pytest.mark.system
def test_a_disk_that_has_no_room_for_a_compaction_only_grows(disk: Path) -> None:
    """The free space is above the reserve, but less than a compaction needs. Writes and reads continue, also after a
    restart, and the files are compacted once there is space again.

    Planted bug: RocksDB compacts whenever it likes. A compaction fills the disk and fails, storage is restarted, and
    the cycle repeats.
    """
    node = StorageNode(flush_interval_ms=20, data_dir=disk / "data", reserve_bytes=RESERVE_BYTES)
    try:
        node.start()
        stream_files(node, 1, 10)
        fill(disk, leave_bytes=RESERVE_BYTES + 8 * limits.MIB)
        wait_until(lambda: node.api.status()["compaction_paused"], "compactions are paused")
        stream_files(node, 11, FILES - 10)
        status = node.api.status()
        assert (status["rocksdb"]["compacted_bytes"], status["takes_writes"]) == (0, True)
        assert node.child is not None
        node.child.terminate()
        code, written = node.ended()
        assert code == ExitCode.CLEAN
        assert written.count("not enough disk space to compact") == 1
        node.consensus.forget()
        assert node.start() == [FILES, FILES]
        status = node.api.status()
        assert status["rocksdb"]["background_errors"] == 0
        assert status["rocksdb"]["level0_files"] >= FILES
        assert status["disk_free_bytes"] >= RESERVE_BYTES
        (disk / "ballast").unlink()
        wait_until(lambda: node.api.status()["rocksdb"]["level0_files"] < FILES, "there is room, and it is used")
        assert not node.api.status()["compaction_paused"]
    finally:
        node.close()


def is_flushed(node: StorageNode, index: int) -> bool:
    return bool(node.api.status()["flushed_index"] == index)


def stream_files(node: StorageNode, first: int, count: int) -> None:
    """Write `count` entries and wait for each flush. Each entry fills the memtable by itself, and so creates one file
    of about 1 MiB, including its history.
    """
    for index in range(first, first + count):
        values = [
            (b"%d-%d" % (index, number), random.Random(index * 100 + number).randbytes(25_000)) for number in range(22)
        ]
        node.consensus.stream(index, [entry(commands.put(values), origin=1)])
        wait_until(partial(is_flushed, node, index), f"entry {index} is flushed")


@pytest.mark.long
@pytest.mark.system
def test_a_received_state_is_installed_although_nothing_can_be_written(disk: Path) -> None:
    """There are so many level-0 files that RocksDB would stop writes, and there is no space to compact them.

    This guards against a bug in which storage stopped reading the INSTALL message, so the node lagged until space was
    freed.
    """
    node = StorageNode(flush_interval_ms=20, data_dir=disk / "data", reserve_bytes=RESERVE_BYTES)
    try:
        node.start()
        stream_files(node, 1, 8)
        fill(disk, leave_bytes=RESERVE_BYTES + 4 * limits.MIB)
        wait_until(lambda: node.api.status()["compaction_paused"], "compactions are paused")
        for index in range(9, LEVEL0_FILES_STOP):
            node.consensus.stream(index, [entry(commands.put([(b"k", b"v")]), origin=1)])
            node.consensus.order(ipc.Checkpoint, 1, index, f"c{index}")  # This forces a flush.
            assert node.consensus.checkpoint_reply()[0]
        assert not node.api.status()["takes_writes"]
        state = [entry(commands.put([(b"k", b"%d" % number)]), origin=1) for number in range(100)]
        received_state(node.node.received_dir / "s1", state, scratch=node.directory / "scratch")
        node.consensus.order(ipc.Install, "s1", len(state))
        assert node.consensus.expect_subscription() == [len(state), len(state)]
        assert node.api.status()["takes_writes"]
    finally:
        node.close()
