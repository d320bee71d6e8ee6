"""The disk writes and memory that RocksDB's options lead to, with all sizes scaled down by SCALE.

Compaction runs to its end after each flush, so the bytes that it writes do not depend on how fast it is.
"""

from __future__ import annotations

import random
import re
import resource
from contextlib import closing
from pathlib import Path

import pytest

from tests.processes import wait_until
from tests.storage.databases import plenty_of_room
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.storage.db import tuning
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher

SCALE = 64
SETTINGS = StorageSettings()


@pytest.fixture(autouse=True)
def _scaled_down(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_BASE_LEVEL_BYTES", "_TABLE_BYTES", "_DELETIONS_MAX", "_DELETIONS_WINDOW"):
        monkeypatch.setattr(tuning, name, getattr(tuning, name) // SCALE)


def option(path: Path, name: str) -> int:
    return int(re.findall(rf"\b{name}=(\d+)", max(path.glob("OPTIONS-*")).read_text())[0])


def static_data(size_bytes: int) -> Changes:
    source = random.Random(1)
    return {b"static/%06d" % number: (source.randbytes(2_000), 1) for number in range(size_bytes // 2_000)}


def expire_keys(engine: Engine, step: int) -> None:
    """Flush and compact the tombstones of short-lived keys, which lie on both sides of the static data."""
    engine.amend({b"%s/%d/%d" % (kind, step, number): None for kind in (b"\1a", b"\3") for number in range(1_000)})
    engine.write({}, AppliedPosition(step), {b"\3z": b"%d" % step})
    engine.flush()
    wait_until(
        lambda: (
            not (
                engine._property("compaction-pending")
                or engine.is_compacting
                or any(table.tombstone_bytes for table in engine.tables())
            )
        ),
        "the tombstones are compacted",
    )


@pytest.mark.long
@pytest.mark.parametrize(("megabytes", "is_from_0_3"), [(150, False), (300, False), (300, True)])
def test_short_lived_keys_leave_the_files_of_other_data_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, megabytes: int, is_from_0_3: bool
) -> None:
    """The files that remain are also those that two base backups share.

    Planted bugs: the base level holds 384 MiB; a file may overlap 25 others; files have 64 MiB.
    """
    data = static_data(megabytes * limits.MIB // SCALE)
    with monkeypatch.context() as patch:
        if is_from_0_3:
            patch.setattr(tuning, "_BASE_LEVEL_BYTES", 384 * limits.MIB // SCALE)
            patch.setattr(tuning, "_TABLE_BYTES", 64 * limits.MIB // SCALE)
            patch.setattr(tuning, "_INDEX_RESTART_INTERVAL", 1)
        with closing(Engine(tmp_path, SETTINGS, auto_compaction=False)) as engine:
            engine.write(data, AppliedPosition(1, 1))
            engine.compact(b"", b"\xff")
    with closing(Engine(tmp_path, SETTINGS)) as engine:
        expire_keys(engine, 2)
        before = {table.path for table in engine.tables()}
        expire_keys(engine, 3)
        new_bytes = sum(table.size_bytes for table in engine.tables() if table.path not in before)
        assert 0 < new_bytes * SCALE < 40 * limits.MIB
        assert engine.read(list(data)) == list(data.values())


def test_a_few_tombstones_free_the_large_records_that_they_delete(tmp_path: Path) -> None:
    """Planted bug: a file of tombstones is compacted only if it has very many."""
    rows = {b"\4%02d" % number: random.Random(number).randbytes(20_000) for number in range(4)}
    with closing(Engine(tmp_path, SETTINGS)) as engine:
        engine.amend(rows)
        engine.compact(b"", b"\xff")
        engine.amend(dict.fromkeys(rows))
        engine.flush()
        wait_until(lambda: engine.statistics()["sst_bytes"] < 20_000, "the records are removed")


def test_the_base_level_is_large_only_during_a_bulk_load(tmp_path: Path) -> None:
    with (
        closing(Engine(tmp_path, SETTINGS, auto_compaction=False)) as engine,
        closing(Flusher(engine, SETTINGS, plenty_of_room(tmp_path))) as flusher,
    ):

        def is_large_after(changes: Changes) -> bool:
            index = engine.position().applied_index + 1
            engine.write(changes, AppliedPosition(index))
            flusher.request_flush(index)
            wait_until(lambda: flusher.poll(0), "the flush ends")
            return option(tmp_path, "max_bytes_for_level_base") > SETTINGS.memtable_bytes

        bulk = static_data(SETTINGS.memtable_bytes // SCALE)
        for ending in ({}, bulk | dict.fromkeys(b"%d" % number for number in range(1_000))):
            assert [is_large_after(changes) for changes in (bulk, bulk, bulk, ending)] == [False, False, True, False]


def test_the_indexes_and_filters_of_5_gb_fit_into_the_default_block_cache(tmp_path: Path) -> None:
    """Planted bug: the index is not delta-encoded."""
    source, keys = random.Random(1), 5_000
    with closing(Engine(tmp_path, SETTINGS, auto_compaction=False)) as engine:
        engine.write({b"key-%09d" % number: (source.randbytes(1_000), 1) for number in range(keys)}, AppliedPosition())
        engine.flush()
        properties = engine._db.property_value("rocksdb.aggregated-table-properties") or ""
    index_bytes, filter_bytes = map(int, re.findall(r"(?:index|filter) block size[^=]*=(\d+)", properties))
    assert (index_bytes + filter_bytes) * 5_000_000 / keys < 0.6 * SETTINGS.block_cache_bytes


def test_a_scan_does_not_evict_frequently_read_blocks(tmp_path: Path) -> None:
    settings, data = StorageSettings(block_cache_bytes=512 * limits.KIB), static_data(3 * limits.MIB)
    with closing(Engine(tmp_path, settings, auto_compaction=False)) as engine:

        def misses() -> int:
            return int(re.findall(r"block.cache.miss COUNT : (\d+)", engine._options.get_statistics() or "")[0])

        def misses_of_a_read() -> int:
            before = misses()
            engine.read(list(data)[::100])
            return misses() - before

        engine.write(data, AppliedPosition())
        engine.flush()
        assert misses_of_a_read() > misses_of_a_read() == 0
        assert engine.keys_in(b"", b"", len(data)) == list(data)
        assert misses_of_a_read() == 0


@pytest.mark.parametrize(("allowed", "expected"), [(256, 132), (128, 64)])
def test_the_manifest_and_the_open_files_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allowed: int, expected: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (allowed, allowed))
    Engine(tmp_path, SETTINGS).close()
    assert option(tmp_path, "max_open_files") == expected
    assert option(tmp_path, "max_manifest_file_size") <= 64 * limits.MIB
