"""Compacting the whole database on request."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest

from tests.processes import wait_until
from tests.storage.databases import FullDisk, sst_files
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.db.full_compaction import FullCompaction
from vaultdb.storage.db.purge import PurgeRequest

pytestmark = pytest.mark.sources

KEYS = [b"k%04d" % number for number in range(2_000)]
RESERVE = limits.MIB


class Database:
    """A database with 2 MB of incompressible data in several files of the bottom level."""

    def __init__(self, path: Path) -> None:
        settings = StorageSettings()
        self.path = path
        self.engine = Engine(path, settings, auto_compaction=False)
        self.engine._db.set_options({"target_file_size_base": str(256 * limits.KIB)})
        self.disk = FullDisk(path, RESERVE)
        self.disk.free = limits.GIB
        self.flusher = Flusher(self.engine, settings, self.disk)
        self.compaction = FullCompaction(self.engine, self.flusher, self.disk)
        self.now_ns = self.jobs = 0
        draw = random.Random(1)
        self.values = {key: draw.randbytes(1_000) for key in KEYS}
        self.write(self.values)
        self.engine.compact(b"", b"\xff")

    def write(self, changes: dict[bytes, bytes] | dict[bytes, None]) -> None:
        index = self.engine.position().applied_index + 1
        versioned = {key: None if value is None else (value, index) for key, value in changes.items()}
        self.engine.write(versioned, AppliedPosition(index, index, 0))

    def compact(self, step_ns: Callable[[], int] = lambda: 0) -> str | None:
        """Run a job to its end, and return its error. No wait times out unless `step_ns` moves the clock."""
        self.jobs += 1

        def has_ended() -> bool:
            for _ in range(10):
                self.now_ns += step_ns()
                self.flusher.poll(0)
                self.compaction.next_ns = 0
                self.compaction.advance(self.now_ns)
            return not self.compaction.poll(self.jobs, 0)["running"]

        wait_until(has_ended, "the compaction ends")
        return self.compaction.poll(self.jobs, 0)["error"]

    @property
    def size_bytes(self) -> int:
        return sum(file.stat().st_size for file in sst_files(self.path))

    @property
    def dead_records(self) -> int:
        """The number of records in the files that no read returns. Unlike a search for bytes, this also works on
        compressed files.
        """
        live, _ = self.engine.take(b"", b"\xff", 1 << 30, 1 << 30)
        return sum(file["num_entries"] for file in self.engine._db.live_files()) - len(live)


@pytest.fixture
def database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    monkeypatch.setattr("vaultdb.storage.db.full_compaction._STEP_TABLES", 2)
    database = Database(tmp_path)
    yield database
    database.flusher.abandon()
    database.compaction.close()
    database.engine.close()


def test_no_deleted_or_overwritten_value_is_left_in_any_file(database: Database) -> None:
    assert len(database.engine.tables()) > 4
    database.write(dict.fromkeys(KEYS[::2]))
    database.engine.flush()
    database.write({KEYS[-1]: b"new"})
    assert database.compact() is None
    assert database.dead_records == 0
    assert database.size_bytes < 1.2 * limits.MIB
    assert [one and one[0] for one in database.engine.read([*KEYS[:2], KEYS[-1]])] == [
        None,
        database.values[KEYS[1]],
        b"new",
    ]


def test_the_steps_cover_all_keys_of_all_levels(database: Database) -> None:
    """The new values first go to a level above the bottom, so each step reaches only some of the old ones."""
    database.engine._db.set_options({"max_bytes_for_level_base": str(limits.MIB)})
    database.write({KEYS[0]: b""})
    database.engine.flush()  # RocksDB would move a single file down without splitting it
    database.write({key: value[::-1] for key, value in database.values.items()})
    assert database.compact() is None
    assert database.dead_records == 0


def test_nothing_is_rewritten_without_room_for_it(database: Database) -> None:
    before = sst_files(database.path)
    database.disk.free = RESERVE + limits.MIB
    assert "not enough disk space" in (database.compact() or "")
    database.disk.free = RESERVE - 1
    assert "full" in (database.compact() or "")
    assert sst_files(database.path) == before


def test_a_mass_deletion_is_compacted_with_less_room_than_the_database_takes(database: Database) -> None:
    database.write(dict.fromkeys(KEYS[100:]))
    database.disk.free = RESERVE + limits.MIB
    assert database.compact() is None
    assert database.size_bytes < 200 * limits.KIB


def test_old_files_that_a_scan_keeps_are_reported(database: Database) -> None:
    view = database.engine.view()
    database.write(dict.fromkeys(KEYS))
    assert "keeps its old files" in (database.compact(lambda: NS_PER_S * (database.dead_records == 0)) or "")
    view.close()
    assert database.compact() is None
    assert database.size_bytes < 10 * limits.KIB


def test_closing_during_a_step_loses_nothing(database: Database) -> None:
    database.flusher.close()
    database.compaction.poll(1, 0)
    database.compaction.advance(0)
    assert database.compaction._is_rewriting
    database.compaction.close()
    database.engine.close()
    database.engine = Engine(database.path, StorageSettings())
    assert len(database.engine.existing(KEYS)) == len(KEYS)


def test_a_failed_write_ends_the_job_with_an_error(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database.engine, "compact", mock.Mock(side_effect=IoFailed("the disk is broken")))
    assert database.compact() == "the disk is broken"
    step = mock.Mock(side_effect=lambda *_: monkeypatch.setattr(Engine, "has_failed_in_background", True))
    monkeypatch.setattr(database.engine, "compact", step)
    for _ in range(2):
        assert "a write failed" in (database.compact() or "")
        assert step.call_count == 1


def test_a_compaction_waits_for_earlier_purges_only(database: Database) -> None:
    database.flusher.close()
    database.engine.purges = (PurgeRequest(KEYS[0], 1, 0),)
    database.compaction.poll(1, 0)
    database.compaction.advance(0)
    assert not database.compaction._is_rewriting
    database.engine.purges = (PurgeRequest(KEYS[1], 2, 0),)
    assert database.compact() is None
