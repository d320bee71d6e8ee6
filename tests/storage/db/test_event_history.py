"""The history has each event of the latest revisions exactly once, and is never ahead of the state."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import rocksdict

from tests.storage.databases import SMALL, open_engine
from tests.storage.integrity.test_digest import digest_of
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import AppliedPosition, Changes, Event
from vaultdb.kv.store import bound_keys, marked_keys
from vaultdb.storage.db import event_history
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.event_history import ROW_BYTES_MAX
from vaultdb.storage.db.layout import FORMAT_VERSION, HISTORY, HISTORY_END, HISTORY_KEY, history_key, history_revision
from vaultdb.storage.db.purge import PurgeRequest
from vaultdb.wire.codec import unpack

NO_BOUND = 1 << 40


def settings(revisions: int = 1_000_000, size_bytes: int = NO_BOUND) -> StorageSettings:
    return StorageSettings(
        cache_bytes=SMALL.cache_bytes,
        block_cache_bytes=SMALL.block_cache_bytes,
        memtable_bytes=SMALL.memtable_bytes,
        history_revisions=revisions,
        history_bytes=size_bytes,
    )


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    opened = Engine(tmp_path / "db", settings())
    yield opened
    opened.close()


def event(revision: int, value_bytes: int = 10) -> Event:
    value = random.Random(revision).randbytes(value_bytes)
    return revision, 1_000 + revision, [b"key%d" % (revision % 50), value if revision % 5 else None]


def write(engine: Engine, revisions: int, value_bytes: int = 10) -> None:
    """Add `revisions` more revisions in one write, as the state machine would."""
    index, before, _ = engine.position()
    events = [event(revision, value_bytes) for revision in range(before + 1, before + revisions + 1)]
    changes: Changes = {}
    for revision, _, flat in events:
        key, value = flat
        assert key is not None
        changes[key] = None if value is None else (value, revision)
    engine.write(changes, AppliedPosition(index + 1, before + revisions, 1_000 + before + revisions), events=events)


def everything(engine: Engine, first: int, bytes_max: int = 1 << 16) -> list[Event]:
    """Return the events from revision `first` to the current one, reading them page by page as a watch would."""
    found: list[Event] = []
    while first + len(found) <= engine.position().revision:
        page = engine.history.read(first + len(found), bytes_max)
        found += [(revision, clock_ms, flat) for revision, clock_ms, flat in page]
    return found


def expected(first: int, last: int, value_bytes: int = 10) -> list[Event]:
    return [event(revision, value_bytes) for revision in range(first, last + 1)]


def stored_rows(engine: Engine) -> list[tuple[bytes, bytes]]:
    return engine.take(HISTORY, HISTORY_END, NO_BOUND, NO_BOUND)[0]


def check_extent(engine: Engine) -> None:
    """Check that the reported extent of the history matches the stored rows."""
    rows, extent = stored_rows(engine), engine.history.extent
    assert extent.rows == len(rows)
    assert extent.bytes == sum(len(key) + len(row) for key, row in rows)
    first = int.from_bytes(rows[0][0][1:], "big") if rows else engine.position().revision + 1
    assert extent.oldest == first


@pytest.mark.long
def test_every_revision_is_read_once_and_in_order_from_any_start(engine: Engine) -> None:
    for revisions in (1, 3, 200, 1, 40):
        write(engine, revisions)
    check_extent(engine)
    last = engine.position().revision
    for first in (1, 2, 4, 5, 204, 205, 206, last):
        for bytes_max in (1, 500, 1 << 20):
            assert everything(engine, first, bytes_max) == expected(first, last)


def test_a_page_fits_its_byte_limit_or_holds_one_event(engine: Engine) -> None:
    write(engine, 100, value_bytes=1_000)
    page = engine.history.read(1, 10_500)
    assert [revision for revision, _, _ in page] == list(range(1, 13)), "two of these twelve have no value"
    assert len(engine.history.read(6, 1)) == 1


def test_a_large_write_is_several_rows(engine: Engine) -> None:
    """Planted bug: a write of any size becomes one row, so a page can exceed the size limit of a message."""
    write(engine, 100, value_bytes=50_000)
    rows = stored_rows(engine)
    assert len(rows) >= 4
    assert all(len(row) <= ROW_BYTES_MAX for _, row in rows)
    huge: Event = (101, 0, [b"key", bytes(limits.COMMAND_BYTES_MAX)])
    engine.write({}, AppliedPosition(2, 101, 0), events=[huge])
    assert everything(engine, 90) == [*expected(90, 100, 50_000), huge]
    check_extent(engine)


def test_entries_that_change_nothing_leave_it_alone(engine: Engine) -> None:
    write(engine, 5)
    engine.write({}, AppliedPosition(2, 5, 9_999), {b"\x02sx": b"seen"})
    write(engine, 5)
    assert everything(engine, 1) == expected(1, 10)


@pytest.mark.long
@pytest.mark.parametrize("per_write", [1, 7, 30])
def test_it_is_trimmed_to_its_revisions_by_whole_rows(tmp_path: Path, per_write: int) -> None:
    """Planted bug: the history is trimmed past the oldest revision that it reports, so a watch that resumes there
    misses events.
    """
    engine = Engine(tmp_path / "db", settings(revisions=100))
    for _ in range(400):
        write(engine, per_write)
        check_extent(engine)
        oldest, last = engine.history.extent.oldest, engine.position().revision
        kept = last - oldest + 1
        assert min(last, 101 - per_write) <= kept <= 100
        assert engine.history.read(oldest, NO_BOUND)[0][0] == oldest
    assert everything(engine, oldest) == expected(oldest, last)
    engine.close()


def test_it_is_trimmed_to_its_bytes(tmp_path: Path) -> None:
    limit = 200_000
    engine = Engine(tmp_path / "db", settings(size_bytes=limit))
    source = random.Random(5)
    for _ in range(200):
        write(engine, source.randrange(1, 20), value_bytes=1_000)
        check_extent(engine)
        assert engine.history.extent.bytes <= limit
    oldest, last = engine.history.extent.oldest, engine.position().revision
    assert oldest > 1
    assert everything(engine, oldest) == expected(oldest, last, 1_000)
    engine.close()


def test_the_last_write_stays_though_it_is_over_the_limits(tmp_path: Path) -> None:
    engine = Engine(tmp_path / "db", settings(revisions=10, size_bytes=64 * limits.KIB))
    write(engine, 5)
    write(engine, 50, value_bytes=4_000)
    assert (engine.history.extent.oldest, len(stored_rows(engine))) == (6, 1)
    write(engine, 1)
    assert everything(engine, engine.history.extent.oldest) == expected(56, 56)
    engine.close()


def test_limits_that_were_lowered_hold_after_the_next_write(tmp_path: Path) -> None:
    engine = Engine(tmp_path / "db", settings())
    for _ in range(300):
        write(engine, 3)
    engine.flush()
    engine.close()
    engine = Engine(tmp_path / "db", settings(revisions=50))
    write(engine, 3)
    check_extent(engine)
    assert engine.history.extent.oldest == 856
    assert len(stored_rows(engine)) == 16
    engine.close()


def test_history_survives_a_restart_and_continues(tmp_path: Path) -> None:
    engine = Engine(tmp_path / "db", settings(revisions=100))
    for _ in range(30):
        write(engine, 7)
    engine.flush()
    extent = engine.history.extent
    engine.close()
    engine = Engine(tmp_path / "db", settings(revisions=100))
    assert engine.history.extent == extent
    for _ in range(30):
        write(engine, 5)
        check_extent(engine)
    assert everything(engine, 300) == expected(300, 360)
    engine.close()


def test_history_and_data_are_written_atomically(tmp_path: Path) -> None:
    """RocksDB may flush between any two batches, whenever a memtable is full.

    Planted bug: the history is written in a separate batch. Between the two batches, it is either ahead of the state or
    has a gap.
    """
    engine = Engine(tmp_path / "db", settings())
    batches = []
    original = engine._db

    class RecordingDatabase:
        def __getattr__(self, name: str) -> Any:
            return getattr(original, name)

        def write(self, batch: rocksdict.WriteBatch, options: Any) -> None:
            batches.append(batch.len())
            original.write(batch, options)

    engine._db = RecordingDatabase()  # type: ignore[assignment]
    write(engine, 10)
    engine._db = original
    assert batches == [10 + len([b"row", b"history", b"position"])]
    engine.close()


def test_a_jump_of_the_revision_drops_it(engine: Engine) -> None:
    """A restore makes the revision jump. Planted bug: the history is kept, so a watch concludes that nothing happened
    in between.
    """
    for _ in range(5):
        write(engine, 30)
    index, revision, clock_ms = engine.position()
    engine.write({}, AppliedPosition(index, revision + 1_000, clock_ms))
    assert (stored_rows(engine), engine.history.extent) == ([], (revision + 1_001, 0, 0))
    write(engine, 3)
    check_extent(engine)
    assert everything(engine, 1_151) == expected(1_151, 1_153)


@pytest.mark.parametrize("events", [[(2, 0, [b"k", b"v"])], [(1, 0, [b"k", b"v"])], [(1, 0, []), (3, 0, [])]])
def test_events_that_leave_a_gap_drop_it(engine: Engine, events: list[Event]) -> None:
    write(engine, 1)
    engine.write({}, AppliedPosition(2, 3, 0), events=events)
    assert (stored_rows(engine), engine.history.extent.oldest) == ([], 4)


def test_a_row_that_is_missing_is_damage_and_not_a_gap(engine: Engine) -> None:
    for _ in range(3):
        write(engine, 2)
    engine._db.delete(HISTORY + (3).to_bytes(8, "big"), write_opt=engine._write_options)
    with pytest.raises(CorruptData, match="revision 3 is missing"):
        engine.history.read(1, NO_BOUND)
    with pytest.raises(CorruptData, match="revision 3 is missing"):
        engine.history.read(3, NO_BOUND)


def test_history_is_not_part_of_the_state(tmp_path: Path) -> None:
    """Replicas group their writes differently, and trim at different times."""
    grouped, single = Engine(tmp_path / "grouped", settings()), Engine(tmp_path / "single", settings(revisions=5))
    write(grouped, 100)
    for _ in range(100):
        write(single, 1)
    assert digest_of(grouped) == digest_of(single)
    single.write({}, grouped.position(), {b"\x02sx": b"session"})
    assert digest_of(grouped) != digest_of(single)
    grouped.close()
    single.close()


def test_a_checkpoint_has_it_too(engine: Engine, tmp_path: Path) -> None:
    for _ in range(10):
        write(engine, 10)
    engine.checkpoint(tmp_path / "checkpoint")
    copy = Engine(tmp_path / "checkpoint", settings())
    assert copy.history.extent == engine.history.extent
    write(copy, 10)
    assert everything(copy, 1) == expected(1, 110)
    copy.close()


def test_a_failed_write_leaves_it_as_it_was(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    write(engine, 10)

    class FailingDatabase:
        def write(self, *_arguments: Any) -> None:
            raise Exception("IO error: No space left on device")

    extent = engine.history.extent
    with monkeypatch.context() as patch:
        patch.setattr(engine, "_db", FailingDatabase())
        with pytest.raises(Exception, match="No space left"):
            write(engine, 10)
    assert engine.history.extent == extent
    write(engine, 10)
    assert everything(engine, 1) == expected(1, 20)
    check_extent(engine)


# Format 1.


def database_of_format_1(path: Path) -> None:
    """Create a database in format 1, which stores an 8-byte revision before every value and has no other kinds of
    rows.
    """
    old = rocksdict.Rdict(str(path), rocksdict.Options(raw_mode=True))
    old[b"\x00format"] = (1).to_bytes(4, "big")
    old[b"\x00position"] = b"".join(number.to_bytes(8, "big") for number in (9, 3, 77))
    old[b"\x01a"] = (2).to_bytes(8, "big") + b"first"
    old[b"\x01\xff"] = (3).to_bytes(8, "big")
    old.close()


def test_a_format_1_database_is_upgraded_to_the_current_format(tmp_path: Path) -> None:
    """Planted bug: the history claims to start at revision 1, so a watch that resumes at an old revision gets no
    events.
    """
    database_of_format_1(tmp_path / "db")
    engine = open_engine(tmp_path / "db")
    assert engine.position() == AppliedPosition(9, 3, 77)
    assert engine.read([b"a", b"\xff"]) == [(b"first", 2), (b"", 3)]
    assert engine.history.extent == (4, 0, 0)
    engine.write({b"b": (b"2", 4, 99, 0)}, AppliedPosition(10, 4, 77), {b"\x02x": b"y"}, [(4, 77, [b"b", b"2"])])
    engine.flush()
    engine.close()
    engine = open_engine(tmp_path / "db")
    assert engine._db.get(b"\x00format") == FORMAT_VERSION.to_bytes(4, "big")
    assert engine.history.read(4, NO_BOUND) == [[4, 77, [b"b", b"2"]]]
    assert engine.read([b"a", b"b"]) == [(b"first", 2), (b"2", 4, 99, 0)]
    engine.close()


def test_a_database_of_format_1_can_be_read_without_a_change_to_it(tmp_path: Path) -> None:
    """A backup from an older version is verified without being converted."""
    database_of_format_1(tmp_path / "db")
    engine = Engine(tmp_path / "db", SMALL, read_only=True)
    assert engine.read([b"a"]) == [(b"first", 2)]
    assert len(digest_of(engine)) == 64
    assert engine._db.get(b"\x00format") == (1).to_bytes(4, "big")
    engine.close()


def test_history_metadata_of_the_wrong_size_is_corruption(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine._db.put(HISTORY_KEY, b"short", engine._write_options)
    engine.flush()
    engine.close()
    with pytest.raises(CorruptData, match="history metadata has 5 bytes instead of 24"):
        open_engine(tmp_path / "db")


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_history, "ROW_BYTES_MAX", 1_000)
    monkeypatch.setattr(limits, "LARGE_REVISION_BYTES", 2_000)
    monkeypatch.setattr(limits, "LARGE_HISTORY_BYTES_MAX", 25_000)


LARGE = [part for number in range(100) for part in (b"%03d" % number, b"%03d" % number * 32)]


def write_large(engine: Engine, *rest: Any) -> None:
    index, before, _ = engine.position()
    engine.write({}, AppliedPosition(index + 1, before + 1, 0), events=[(before + 1, 0, LARGE, *rest)])


def joined(engine: Engine, revision: int) -> list[bytes]:
    parts = [event for part in range(20) for event in engine.history.read_part(revision, part)]
    return [item for part in parts for item in part[2]]


@pytest.mark.usefixtures("small_parts")
def test_a_large_revision_is_stored_and_read_in_parts(engine: Engine) -> None:
    write(engine, 2)
    write_large(engine, "alice", [0, 57, 99], [30, 57])
    write_large(engine)
    write(engine, 2)
    assert [[event[0] for event in engine.history.read(first, NO_BOUND)] for first in (1, 3, 4, 5)] == [
        [1, 2], [], [], [5, 6],
    ]  # fmt: skip
    assert joined(engine, 3) == joined(engine, 4) == LARGE
    stored = [row for _, row in engine.iterate(history_key(3), history_key(4))]
    assert max(map(len, stored)) < 1_200
    assert {unpack(row)[0][3] for row in stored} == {"alice"}
    assert {key for row in stored for key in bound_keys(unpack(row)[0])} == {b"000", b"057", b"099"}
    assert {key for row in stored for key in marked_keys(unpack(row)[0])} == {b"030", b"057"}
    engine.history.erase(list(engine.iterate(HISTORY, HISTORY_END)), PurgeRequest(b"057", 6, 4))
    assert (joined(engine, 3), joined(engine, 4)) == (LARGE[:114] + LARGE[116:], LARGE)


@pytest.mark.usefixtures("small_parts")
def test_large_revisions_displace_others_only_beyond_their_allowance(tmp_path: Path) -> None:
    oldest = []
    for _ in range(5):
        with contextlib.closing(Engine(tmp_path / "db", settings())) as engine:
            engine.history._bytes_max = 1_000
            write_large(engine)
            write(engine, 1)
            engine.flush()
            stored = [*engine.iterate(HISTORY, HISTORY_END)]
            extent = engine.history.extent
            assert extent == (history_revision(stored[0][0]), sum(len(key + row) for key, row in stored), len(stored))
            assert joined(engine, extent.oldest | 1) == LARGE
            oldest.append(extent.oldest)
    assert oldest == [1, 1, 2, 4, 6]


def test_a_history_whose_records_are_lost_is_reported_by_reads_and_by_trimming(tmp_path: Path) -> None:
    with contextlib.closing(Engine(tmp_path, settings(revisions=2))) as engine:
        write(engine, 2)
        engine.write({}, engine.position(), {row: None for row, _ in stored_rows(engine)})
        engine.flush()
    with contextlib.closing(Engine(tmp_path, settings(revisions=2))) as engine:
        with pytest.raises(CorruptData, match="revision 1 is missing"):
            engine.history.read(1, NO_BOUND)
        with pytest.raises(CorruptData, match="fewer than the expected"):
            write(engine, 2)
