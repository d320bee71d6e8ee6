"""The engine refuses foreign databases, reports every error, and does not use RocksDB's write-ahead log."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import resource
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import rocksdict

from tests.processes import wait_until
from tests.storage.databases import SMALL, flip_byte, open_engine, plenty_of_room, sst_files
from tests.storage.disks import mounted
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import BrokenInvariant, CorruptData, Fatal, IoFailed
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.storage.db import tuning
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import POSITION_KEY, REVISION_MAX
from vaultdb.storage.integrity.digest import StateDigest


def random_changes(keys: int, revision: int = 1) -> Changes:
    source = random.Random(revision)
    return {b"key%06d" % number: (source.randbytes(100), revision) for number in range(keys)}


def everything(engine: Engine) -> list[tuple[bytes, bytes]]:
    scan = engine.scan()
    found = []
    while part := scan.take(1_000, 1 << 20):
        found += part
    return found


def test_a_clean_close_and_open_gives_everything_back(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    changes = random_changes(500, revision=3)
    engine.write(dict(changes), AppliedPosition(9, 3, 77))
    engine.flush()
    engine.close()
    engine = open_engine(tmp_path / "db")
    assert engine.position() == AppliedPosition(9, 3, 77)
    assert engine.read(list(changes)) == list(changes.values())
    engine.close()


def test_the_write_ahead_log_of_rocksdb_stays_empty(tmp_path: Path) -> None:
    """The Raft log serves as the write-ahead log. Planted bug: a write omits the write options, so the batch ends up in
    the .log file.
    """
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(1_000), AppliedPosition(1, 1, 0))
    logs = list((tmp_path / "db").glob("*.log"))
    assert logs, "RocksDB makes the file even if it never writes to it"
    assert sum(file.stat().st_size for file in logs) == 0
    engine.close()


@pytest.mark.long
def test_more_tables_than_files_may_be_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """The system allows 1,024 open files, and the rest of the process needs some of them. This guards against "Too many
    open files" at about 1,000 tables.
    """
    monkeypatch.setattr(tuning, "_TABLE_BYTES", 4 * limits.KIB)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with mounted(64 * limits.MIB) as disk:  # This is a tmpfs, because each table is synced.
        open_here = len(os.listdir("/proc/self/fd"))  # This includes the files of other tests.
        resource.setrlimit(resource.RLIMIT_NOFILE, (1_024 - 64 + open_here, hard))
        try:
            engine = open_engine(disk / "db")
            source = random.Random(1)
            keys = 0
            while len(sst_files(disk / "db")) < 1_200:
                changes: Changes = {
                    b"%08d" % number: (source.randbytes(2_000), 1) for number in range(keys, keys + 200)
                }
                engine.write(changes, AppliedPosition(1, 1, 0))
                engine.flush()
                keys += 200
            assert len(everything(engine)) == keys
            engine.close()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_reopened_database_uses_the_current_settings(tmp_path: Path) -> None:
    """Regression: it used the options that RocksDB had saved, with a block cache of 8 MiB and no Bloom filters."""

    def options_in_effect(path: Path) -> list[str]:
        settings = StorageSettings(block_cache_bytes=20 * limits.MIB, memtable_bytes=limits.MIB)
        engine = Engine(path, settings, auto_compaction=False)
        assert engine._db.property_int_value("rocksdb.block-cache-capacity") == settings.block_cache_bytes
        engine.close()
        return max(path.glob("OPTIONS-*")).read_text().partition("[CFOptions")[2].splitlines()

    open_engine(tmp_path / "old").close()
    assert options_in_effect(tmp_path / "old") == options_in_effect(tmp_path / "new") != []


def test_the_options_are_those_that_were_asked_for(tmp_path: Path) -> None:
    open_engine(tmp_path / "db").close()
    options = max((tmp_path / "db").glob("OPTIONS-*")).read_text()
    for line in (
        "compression=kLZ4Compression",
        "level0_file_num_compaction_trigger=12",
        f"write_buffer_size={SMALL.memtable_bytes * 5 // 4}",
        "paranoid_checks=true",
        "cache_index_and_filter_blocks=true",
        "filter_policy=bloomfilter",
        "level_compaction_dynamic_level_bytes=true",
    ):
        assert re.search(rf"^\s*{re.escape(line)}", options, re.MULTILINE), f"{line} is not among RocksDB's options"


def read_one_by_one(engine: Engine) -> None:
    for number in range(2_000):
        engine.read([b"key%06d" % number])


def read_together(engine: Engine) -> None:
    engine.read([b"key%06d" % number for number in range(2_000)])


def run_digest(engine: Engine) -> None:
    digest = StateDigest(engine)
    while not digest.advance():
        pass


@pytest.mark.parametrize("touch", [read_one_by_one, read_together, everything, run_digest])
def test_a_damaged_block_is_reported_and_never_passed_over(tmp_path: Path, touch: Callable[[Engine], object]) -> None:
    """RocksDB's iterators stop at a damaged block as if the data ended there.

    Planted bug: a scan does not check the iterator's status, so it returns only some of the keys and no error.
    """
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(2_000), AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    file = max(sst_files(tmp_path / "db"), key=lambda sst: sst.stat().st_size)
    flip_byte(file, file.stat().st_size // 3)
    engine = open_engine(tmp_path / "db")
    with pytest.raises(CorruptData, match=r"is damaged: .*checksum"):
        touch(engine)
    engine.close()


def test_a_missing_file_is_reported_when_the_database_is_opened(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(10), AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    sst_files(tmp_path / "db")[-1].unlink()
    with pytest.raises(CorruptData, match="No such file"):
        open_engine(tmp_path / "db")


def test_a_newer_format_is_refused_and_named(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine._db.put(b"\x00format", b"\x00\x00\x00\x07", engine._write_options)
    engine.flush()
    engine.close()
    with pytest.raises(CorruptData, match="format version 7, but this release uses version 2"):
        open_engine(tmp_path / "db")
    with pytest.raises(CorruptData):  # The first failure released the lock.
        open_engine(tmp_path / "db")


@pytest.mark.parametrize("raw_mode", [True, False])
def test_a_foreign_database_is_refused(tmp_path: Path, raw_mode: bool) -> None:
    foreign = rocksdict.Rdict(str(tmp_path / "db"), rocksdict.Options(raw_mode=raw_mode))
    foreign[b"key"] = b"value"
    foreign.close()
    with pytest.raises(CorruptData, match="not a VaultDB database"):
        open_engine(tmp_path / "db")


@pytest.mark.parametrize("content", [b"", b"{}", b'{"raw_m', b"\0" * 40, b"\xff"])
def test_a_mode_file_that_a_power_cut_spoiled_is_written_again(tmp_path: Path, content: bytes) -> None:
    """rocksdict rewrites this file on every open and never syncs it, so it may be empty or full of zeros after a power
    cut.

    Planted bug: this is treated as damage. After a power cut of all nodes, none of them starts.
    """
    engine = open_engine(tmp_path / "db")
    engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    (tmp_path / "db" / "rocksdict-config.json").write_bytes(content)
    engine = open_engine(tmp_path / "db")
    assert engine.read([b"a"]) == [(b"1", 1)]
    engine.close()
    assert json.loads((tmp_path / "db" / "rocksdict-config.json").read_text())["raw_mode"] is True


def test_a_failed_write_of_the_mode_file_is_a_disk_failure(tmp_path: Path) -> None:
    """Planted bug: the error is taken for damage, so a node with intact data is rebuilt."""
    engine = open_engine(tmp_path / "db")
    engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, before[1]))
    try:
        with pytest.raises(IoFailed, match="os error"):
            open_engine(tmp_path / "db")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    engine = open_engine(tmp_path / "db")
    assert engine.read([b"a"]) == [(b"1", 1)]
    engine.close()


def test_a_mode_file_that_cannot_be_opened_is_a_disk_failure(tmp_path: Path) -> None:
    """A database in memory is used because only rocksdict opens its mode file.

    Planted bug: rocksdict's OSError is not translated, so the storage process exits as if it had a bug.
    """
    (tmp_path / "rocksdict-config.json").mkdir()
    with pytest.raises(IoFailed, match=r"Is a directory \(os error 21\)"):
        Engine(tmp_path, SMALL, in_memory=True)


def test_a_database_without_its_current_file_is_not_recreated(tmp_path: Path) -> None:
    """RocksDB uses only this file to distinguish a new database from an existing one.

    Planted bug: RocksDB is always allowed to create a database, so it silently opens an empty one.
    """
    engine = open_engine(tmp_path / "db")
    engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    (tmp_path / "db" / "CURRENT").unlink()
    with pytest.raises(CorruptData, match="CURRENT"):
        open_engine(tmp_path / "db")


def test_a_checkpoint_holds_what_was_written_until_then(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(500), AppliedPosition(7, 1, 3))
    assert engine.checkpoint(tmp_path / "checkpoint") == AppliedPosition(7, 1, 3)
    engine.write({b"later": (b"2", 2)}, AppliedPosition(8, 2, 3))
    copy = open_engine(tmp_path / "checkpoint")
    assert copy.position() == AppliedPosition(7, 1, 3)
    assert len(everything(copy)) == 500
    copy.close()
    engine.close()


def test_a_checkpoint_to_an_existing_path_is_refused(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    (tmp_path / "checkpoint").mkdir()
    with pytest.raises(BrokenInvariant, match="exists"):
        engine.checkpoint(tmp_path / "checkpoint")
    engine.close()


def test_a_second_owner_is_refused(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    with pytest.raises(IoFailed, match="lock"):
        open_engine(tmp_path / "db")
    engine.close()
    open_engine(tmp_path / "db").close()


@pytest.mark.parametrize(
    ("text", "becomes"),
    [
        ("Corruption: block checksum mismatch: stored = 1, computed = 2", CorruptData),
        ("IO error: No space left on device: While appending to file: 000012.sst", IoFailed),
        ("IO error: While fdatasync: 000012.sst: Input/output error", IoFailed),
        ("IO error: While pread offset 0 len 4147: 000012.sst: Input/output error", CorruptData),
        ("IO error: While reading file sequentially: MANIFEST-000005: Input/output error", CorruptData),
        ("Invalid argument: something new", BrokenInvariant),
    ],
)
def test_errors_are_told_apart_by_their_text(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, becomes: type[Fatal]
) -> None:
    class FailingDatabase:
        def write(self, *_arguments: Any) -> None:
            raise Exception(text)

    engine = open_engine(tmp_path / "db")
    with monkeypatch.context() as patch:
        patch.setattr(engine, "_db", FailingDatabase())
        with pytest.raises(becomes, match=re.escape(text)):
            engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 0))
        assert engine.position() == AppliedPosition(), "a failed write moves nothing"
    engine.close()


def test_our_own_mistakes_are_not_taken_for_rocksdbs(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    with pytest.raises(TypeError):
        engine.read([7])  # type: ignore[list-item]
    engine.close()


def test_use_after_close_is_a_broken_invariant(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.close()
    with pytest.raises(BrokenInvariant, match="closed"):
        engine.read([b"a"])


def test_a_scan_sees_the_instant_it_began_and_only_data(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write({b"a": (b"1", 1), b"b": (b"2", 1)}, AppliedPosition(1, 1, 0))
    scan = engine.scan()
    engine.write({b"a": None, b"b": (b"3", 2), b"c": (b"4", 2)}, AppliedPosition(2, 2, 0))
    engine.flush()
    revision = (1).to_bytes(8, "big")
    assert scan.take(10, 1 << 20) == [(b"a", revision + b"1"), (b"b", revision + b"2")]
    assert scan.take(10, 1 << 20) == []
    scan.close()
    assert scan.take(10, 1 << 20) == []
    engine.close()


def test_a_scan_stops_at_either_bound(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(100), AppliedPosition(1, 1, 0))
    scan = engine.scan()
    assert len(scan.take(7, 1 << 20)) == 7
    assert len(scan.take(50, 1)) == 1
    assert len(scan.take(1_000, 1 << 20)) == 92
    scan.close()
    engine.close()


def test_reads_and_writes_continue_during_a_flush(tmp_path: Path) -> None:
    """The flush runs concurrently with the main loop, and makes durable at least everything written before it began."""
    engine = open_engine(tmp_path / "db")
    for revision in range(1, 6):
        engine.write(random_changes(2_000, revision), AppliedPosition(revision, revision, 0))
    flush = threading.Thread(target=engine.flush)
    flush.start()
    revision = 5
    while flush.is_alive():
        revision += 1
        engine.write({b"during": (b"%d" % revision, revision)}, AppliedPosition(revision, revision, 0))
        assert engine.read([b"during"]) == [(b"%d" % revision, revision)]
    flush.join()
    engine.close()
    engine = open_engine(tmp_path / "db")
    assert engine.position().applied_index >= 5
    engine.close()


def test_writes_are_held_back_before_one_would_wait(tmp_path: Path) -> None:
    """A write that waits for a flush blocks the process, and does so forever if the flush fails on a full disk.

    Planted bug: the engine checks only whether writes are already stopped. The write that replaces the last memtable is
    the one that stops them, and it blocks.
    """
    engine = open_engine(tmp_path / "db")
    value = random.Random(1).randbytes(SMALL.memtable_bytes)
    held_back = revision = 0
    while held_back < 10 and revision < 2_000:
        if engine.would_stall_writes:
            held_back += 1
            wait_until(lambda: not engine.would_stall_writes, "a flush has ended")
        revision += 1
        engine.write({b"%d" % revision: (value, revision)}, AppliedPosition(revision, revision, 0))
    stops = re.findall(r"total-stops: (\d+)", engine._db.property_value("rocksdb.cf-write-stall-stats") or "")
    engine.close()
    assert stops == ["0"], f"held back {held_back} times"
    if not held_back:
        pytest.skip("NOT TESTED: the disk is so fast that flushes were never behind")


def test_statistics_are_plain_figures(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write(random_changes(1_000), AppliedPosition(1, 1, 0))
    engine.flush()
    statistics = engine.statistics()
    assert statistics["sst_bytes"] > 100_000
    assert statistics["level0_files"] + statistics["level6_files"] >= 1
    assert statistics["flushed_bytes"] >= statistics["sst_bytes"]
    assert statistics["written_bytes"] > 100_000
    assert 0.5 < statistics["write_amplification"] < 3
    assert all(type(value) in (int, float) for value in statistics.values())
    assert engine.keys_estimate() >= 1_000
    engine.close()


def test_a_revision_that_cannot_be_stored_is_refused(tmp_path: Path) -> None:
    with contextlib.closing(open_engine(tmp_path)) as engine:
        engine.write({b"k": (b"last", REVISION_MAX)}, AppliedPosition(1, REVISION_MAX, 0))
        with pytest.raises(BrokenInvariant, match="exceeds the maximum"):
            engine.write({b"k": None}, AppliedPosition(2, REVISION_MAX + 1, 0))
        assert engine.read([b"k"]) == [(b"last", REVISION_MAX)]


def test_a_truncated_log_position_is_reported(tmp_path: Path) -> None:
    with contextlib.closing(open_engine(tmp_path)) as engine:
        engine._db.put(POSITION_KEY, b"short")
        engine.flush()
    with pytest.raises(CorruptData, match="log position is 5 bytes long"):
        open_engine(tmp_path)


def test_errors_of_the_file_system_name_the_path(tmp_path: Path) -> None:
    open_engine(tmp_path).close()
    (mode_file,) = tmp_path.glob("rocksdict*.json")
    mode_file.unlink()
    mode_file.mkdir()
    with pytest.raises(IoFailed, match=f"{mode_file.name}: Is a directory"):
        open_engine(tmp_path)
    with pytest.raises(IoFailed, match="gone: No such file"):
        plenty_of_room(tmp_path / "gone").free_bytes()
