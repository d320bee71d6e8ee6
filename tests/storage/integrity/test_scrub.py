"""The scrubber reads everything at a limited rate, and reports damage that no read has hit yet."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.processes import wait_until
from tests.storage.databases import FullDisk, entry, flip_byte, open_engine, plenty_of_room, sst_files
from tests.storage.db.test_cache import kept, shared_cache
from tests.storage.harness import StorageNode
from vaultdb import limits
from vaultdb.errors import CorruptData, ExitCode
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.db.cache import WRITE_THROUGH_BYTES_MAX
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.integrity.scrub import Scrubber
from vaultdb.wire.cache import CacheReader

KEYS = 5_000
NAMES = [b"key%06d" % number for number in range(KEYS)]
VALUE_BYTES = 100
RATE = 1_000_000
PASS_INTERVAL_NS = 3_600 * NS_PER_S


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    engine = open_engine(tmp_path / "db")
    changes: Changes = {b"key%06d" % number: (bytes(VALUE_BYTES), 1) for number in range(KEYS)}
    engine.write(changes, AppliedPosition(1, 1, 0))
    engine.flush()
    return engine


def run_pass(scrubber: Scrubber, now_ns: int = 0) -> int:
    """Advance the scrubber until its next pass ends, and return the time at which it ended."""
    passes = scrubber.statistics()["passes_total"]
    while scrubber.statistics()["passes_total"] == passes:
        now_ns = max(now_ns, scrubber.next_ns)
        scrubber.advance(now_ns)
    return now_ns


def test_a_pass_reads_everything_at_the_rate_asked_for(engine: Engine, tmp_path: Path) -> None:
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0)
    ended_ns = run_pass(scrubber)
    figures = scrubber.statistics()
    stored_bytes = KEYS * (1 + 9 + 8 + VALUE_BYTES)
    assert stored_bytes <= figures["bytes_total"] <= stored_bytes + 100, "the meta keys come on top"
    assert ended_ns == pytest.approx(figures["bytes_total"] * NS_PER_S / RATE, rel=0.01)
    assert figures["finished_ms"] > 0
    assert figures["running"] == 0
    engine.close()


def test_the_next_pass_begins_an_interval_after_this_one_began(engine: Engine, tmp_path: Path) -> None:
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0, PASS_INTERVAL_NS)
    run_pass(scrubber)
    assert scrubber.next_ns == PASS_INTERVAL_NS
    assert run_pass(scrubber) > PASS_INTERVAL_NS
    assert scrubber.statistics()["passes_total"] == 2
    engine.close()


def test_nothing_is_done_before_it_is_time(engine: Engine, tmp_path: Path) -> None:
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0)
    scrubber.advance(0)
    read_bytes = scrubber.statistics()["bytes_total"]
    scrubber.advance(scrubber.next_ns - 1)
    assert scrubber.statistics()["bytes_total"] == read_bytes > 0
    engine.close()


@pytest.mark.sources
def test_the_page_cache_is_dropped_file_by_file(
    engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each file is evicted from the page cache just before its keys are read. Without this, damage on disk went
    undetected while the file was cached.

    Planted bug: all files are evicted at the start of the pass, so once an hour all client reads go to the disk.
    """
    assert {table.path for table in engine.tables()} == set(sst_files(tmp_path / "db"))
    tables = [(b"\x01key%06d" % first, tmp_path / f"{first}.sst") for first in range(0, KEYS, 1_000)]
    for _, path in tables[1:]:  # The first file has been removed by a compaction.
        path.touch()
    monkeypatch.setattr(engine, "tables", lambda: tables)
    dropped: list[str] = []

    def fadvise(fd: int, start: int, length: int, advice: int) -> None:
        assert (start, length, advice) == (0, 0, os.POSIX_FADV_DONTNEED)
        dropped.append(os.readlink(f"/proc/self/fd/{fd}"))

    monkeypatch.setattr(os, "posix_fadvise", fadvise)
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0)
    counts = []
    while not scrubber.statistics()["passes_total"]:
        scrubber.advance(scrubber.next_ns)
        counts.append(len(dropped))
    assert dropped == [str(path) for _, path in tables[1:]]
    assert set(counts) == {0, 1, 2, 3, 4}
    engine.close()


def test_the_first_pass_fills_the_cache_between_writes(engine: Engine, tmp_path: Path) -> None:
    others: Changes = {b"large": (bytes(WRITE_THROUGH_BYTES_MAX + 1), 2), b"list": (b"summary", 2, 77, 0, b"root")}
    engine.write(others, AppliedPosition(2, 2), {rows.page(b"address"): b"page"})
    (cache, api), rng = shared_cache(2 * limits.MIB), random.Random(1)
    store = CachedStore(engine, cache)
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0, cache=cache)
    for index in range(3, 100):
        cache.hide()
        scrubber.advance(index * NS_PER_S)
        assert cache.is_hidden
        store.write({rng.choice(NAMES): None, rng.choice(NAMES): (b"new", index)}, AppliedPosition(index, index))
        scrubber.advance(index * NS_PER_S)
    assert api.lookup([*NAMES, b"list"], 0, 0)[0] == engine.read([*NAMES, b"list"])
    assert CacheReader(api.memory, of_pages=True).lookup([b"address"], 0, 0)[0] == [(b"page", 0)]
    assert kept(api, [b"large"]) == cache.hits == cache.misses == 0
    before = cache.statistics()
    run_pass(scrubber)
    assert cache.statistics() == before
    engine.close()


def test_filling_the_cache_evicts_nothing(engine: Engine, tmp_path: Path) -> None:
    cache, api = shared_cache(limits.MIB // 2)
    cache.fill(NAMES[:10], engine.read(NAMES[:10]))
    run_pass(Scrubber(engine, RATE, plenty_of_room(tmp_path), 0, cache=cache))
    assert cache.evictions == 0
    assert KEYS // 2 < kept(api, NAMES) == cache.statistics()["entries"] < KEYS
    engine.close()


def test_the_first_pass_slows_down_while_requests_miss_the_cache(engine: Engine, tmp_path: Path) -> None:
    cache, _ = shared_cache()
    scrubber = Scrubber(engine, 10 * RATE, plenty_of_room(tmp_path), 0, cache=cache)

    def pause_after_reading(key: bytes) -> int:
        cache.lookup([key])
        scrubber.advance(now_ns := scrubber.next_ns)
        return scrubber.next_ns - now_ns

    assert pause_after_reading(NAMES[-1]) > 5 * pause_after_reading(NAMES[0])
    engine.close()


def test_a_rate_of_zero_disables_the_scrub(engine: Engine, tmp_path: Path) -> None:
    scrubber = Scrubber(engine, 0, plenty_of_room(tmp_path), 0)
    for now_s in range(0, 10_000, 100):
        scrubber.advance(now_s * NS_PER_S)
    assert scrubber.statistics()["bytes_total"] == 0
    engine.close()


@pytest.mark.sources
def test_it_pauses_while_the_disk_is_full(engine: Engine, tmp_path: Path) -> None:
    disk_space = FullDisk(tmp_path, 1_000)
    scrubber = Scrubber(engine, RATE, disk_space, 0)
    scrubber.advance(0)
    scrubber.advance(scrubber.next_ns)
    assert scrubber.statistics()["bytes_total"] == 0
    disk_space.free = 1_000
    scrubber.advance(scrubber.next_ns)
    assert scrubber.statistics()["bytes_total"] > 0
    engine.close()


def test_damage_anywhere_is_reported_with_the_file(engine: Engine, tmp_path: Path) -> None:
    engine.close()
    file = max(sst_files(tmp_path / "db"), key=lambda sst: sst.stat().st_size)
    flip_byte(file, file.stat().st_size * 3 // 4)
    engine = open_engine(tmp_path / "db")
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0)
    with pytest.raises(CorruptData, match=file.name):
        run_pass(scrubber)
    engine.close()


def test_it_neither_fills_the_block_cache_nor_keeps_old_files(engine: Engine, tmp_path: Path) -> None:
    """Planted bugs: one iterator is used for the whole pass, so compacted files stay on disk until it ends; the
    iterator fills the block cache.
    """
    scrubber = Scrubber(engine, RATE, plenty_of_room(tmp_path), 0)
    before = engine.statistics()["block_cache_bytes"]
    scrubber.advance(0)
    assert engine.statistics()["block_cache_bytes"] - before < 20_000
    old = {file.name for file in sst_files(tmp_path / "db")}
    engine.write({b"key%06d" % number: (bytes(VALUE_BYTES), 2) for number in range(KEYS)}, AppliedPosition(2, 2, 0))
    engine.flush()
    engine._db.compact_range(None, None)
    assert old.isdisjoint(file.name for file in sst_files(tmp_path / "db"))
    run_pass(scrubber)
    engine.close()


@pytest.mark.system
def test_damage_that_the_scrub_meets_ends_the_process_and_is_named() -> None:
    """No client has read the damaged key. The exit code indicates that a restart will not help."""
    node = StorageNode(flush_interval_ms=3_600_000, scrub=1 << 30)
    try:
        node.start()
        source = random.Random(7)
        pairs = [(b"key%05d" % number, source.randbytes(200)) for number in range(5_000)]
        node.consensus.stream(1, [entry(commands.put(pairs), origin=1)])
        node.consensus.expect_applied(1)
        assert node.child is not None
        node.child.terminate()
        assert node.ended()[0] == ExitCode.CLEAN
        file = max(sst_files(node.node.database_dir), key=lambda sst: sst.stat().st_size)
        flip_byte(file, file.stat().st_size // 2)
        node.launch()
        code, written = node.ended()
        assert code == ExitCode.CORRUPT_DATA
        assert file.name in written
    finally:
        node.close()


@pytest.mark.system
def test_a_restarted_process_serves_its_data_from_the_cache() -> None:
    node = StorageNode(flush_interval_ms=3_600_000, scrub=1 << 30)
    try:
        engine = open_engine(node.node.database_dir)
        engine.write(dict.fromkeys(NAMES, (b"v", 1)), AppliedPosition(1, 1))
        engine.flush()
        engine.close()
        node.start()
        wait_until(lambda: node.api.status()["scrub"]["passes_total"], "the first pass ends")
        before = node.api.status()["cache"]
        node.api.values(node.api.read(*NAMES))
        assert node.api.status()["cache"] == before | {"hits": before["hits"] + KEYS}
    finally:
        node.close()
