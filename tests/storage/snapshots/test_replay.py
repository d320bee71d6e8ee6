"""A replay stops exactly at an index, a revision or a time."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kv.test_pieces import in_pieces
from tests.storage.databases import SMALL, entry, open_engine, received_state
from vaultdb import limits, versions
from vaultdb.errors import CorruptData
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.runtime.checkpoint import MANIFEST_NAME
from vaultdb.storage.history.clock_steps import HORIZON_MS
from vaultdb.storage.snapshots import replay as replay_module
from vaultdb.storage.snapshots.replay import Replay, ReplayLog, Until
from vaultdb.wire.codec import pack, unpack

KEYS = [b"a", b"b", b"leased", b"ttl"]


def put(key: bytes, value: bytes, **expiry: int) -> Any:
    return commands.put([(key, value)], **expiry)


def timed(payload: bytes, behind_ms: int) -> bytes:
    return pack([*unpack(payload), behind_ms])


LOG = [
    pack([versions.NEWEST._asdict()]),
    timed(entry(put(b"a", b"1"), commands.delete([b"b"]), put(b"b", b"2"), put(b"a", b"3"), stamp_ms=100), 5_000),
    entry(commands.lease_grant(7, 50), put(b"leased", b"4", lease=7), put(b"ttl", b"5", ttl_ms=60), stamp_ms=200),
    timed(entry(put(b"a", b"8"), stamp_ms=300), 6_000),
    entry(stamp_ms=400),
]
STATES = [b"----", b"1---", b"12--", b"32--", b"324-", b"3245", b"324-", b"32--", b"82--"]
"""The values of KEYS at each revision."""


def replayed(path: Path, until: Until, log: Any = None) -> tuple[bool, int, int, bytes]:
    with contextlib.closing(Replay(path, SMALL, until)) as replay:
        is_reached = replay.run(enumerate(LOG, 1) if log is None else log)
        assert replay.engine.position() == replay.position
        values = b"".join(b"-" if found is None else found[0] for found in replay.engine.read(KEYS))
        return is_reached, replay.position.revision, replay.time_ms, values


@pytest.mark.parametrize("revision", range(len(STATES)))
def test_a_revision_stops_inside_its_entry(tmp_path: Path, revision: int) -> None:
    is_reached, reached, _, values = replayed(tmp_path, Until(revision=revision))
    assert (is_reached, reached, values) == (True, revision, STATES[revision])


@pytest.mark.parametrize(("revision", "values"), [*enumerate([b"55--", b"-5--", b"15--", b"1---", b"11--"], 2)])
def test_a_revision_stops_between_an_expiry_and_its_write(tmp_path: Path, revision: int, values: bytes) -> None:
    keys = [*(b"%d" % number for number in range(limits.EXPIRIES_PER_ENTRY)), b"a", b"b"]
    puts = entry(commands.put([(key, b"5") for key in keys], ttl_ms=1), stamp_ms=100)
    log = [LOG[0], puts, entry(commands.increment(b"a", 1), commands.increment(b"b", 1), stamp_ms=200)]
    assert replayed(tmp_path, Until(revision=revision), enumerate(log, 1))[1::2] == (revision, values)


def test_a_lease_that_was_about_to_end_ends_with_the_next_entry(tmp_path: Path) -> None:
    replayed(tmp_path, Until(revision=6))
    assert replayed(tmp_path, Until())[3] == b"32--"


@pytest.mark.parametrize(
    ("time_ms", "expected"),
    [(5_199, (True, 3, 5_100)), (5_200, (True, 5, 5_200)), (6_299, (True, 5, 5_200)), (6_400, (False, 8, 6_400))],
)
def test_a_time_is_compared_with_the_wall_clock_of_the_leader(tmp_path: Path, time_ms: int, expected: Any) -> None:
    replayed(tmp_path, Until(index=2))
    assert replayed(tmp_path, Until(time_ms=time_ms))[:3] == expected


def test_nothing_is_read_beyond_the_limit(tmp_path: Path) -> None:
    def damaged() -> Iterator[tuple[int, bytes]]:
        yield from enumerate(LOG[:2], 1)
        raise CorruptData("damaged")

    assert replayed(tmp_path, Until(revision=3), damaged())[0]


def test_a_gap_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(CorruptData, match="entries 2 to 3 are missing"):
        replayed(tmp_path, Until(), [(1, LOG[0]), (4, LOG[3])])


def test_a_long_log_of_few_keys_is_not_held_in_memory(tmp_path: Path) -> None:
    """Planted bug: a batch ends only after many distinct keys, although it keeps every value for the history."""
    batches: list[int] = []
    with contextlib.closing(Replay(tmp_path, SMALL)) as replay:
        replay.run(enumerate([entry(put(b"a", bytes(limits.ENTRY_BATCH_BYTES // 4)))] * 10, 1), batches.append)
    assert batches == [4, 4, 2]


@pytest.mark.parametrize("index", range(2, 7))
def test_a_restore_between_any_two_pieces_has_all_of_the_transaction_or_nothing(tmp_path: Path, index: int) -> None:
    log = [LOG[0], *map(entry, in_pieces())]
    expected = b"12--" if index == len(log) else b"----"
    for name, following, values in (("resumed", log[index:], b"12--"), ("ended", [entry(stamp_ms=10**6)], expected)):
        assert replayed(tmp_path / name, Until(index=index), enumerate(log, 1))[3] == expected
        with contextlib.closing(Replay(tmp_path / name, SMALL)) as replay:
            replay.run(enumerate(following, index + 1))
            assert b"".join(b"-" if found is None else found[0] for found in replay.engine.read(KEYS)) == values
            assert replay.engine.rows_in(rows.upload(b""), rows.PIECES_END, 1) == []


def replay_node(directory: Path, base_index: int, last_index: int) -> tuple[int, int]:
    """Replay a part of LOG on a node's database. Return the index at which it began, and the revision that it made."""
    log = ReplayLog(base_index, last_index, lambda index: LOG[index - 1 : last_index])
    result = replay_module.replay(directory, log, SMALL, directory / "copy", lambda _: None)
    return result.stored_index, result.position.revision


def test_a_whole_log_needs_no_database(tmp_path: Path) -> None:
    assert replay_node(tmp_path, 0, 5) == (0, 8)


@pytest.mark.parametrize(("base_index", "last_index"), [(0, 1), (3, 5)])
def test_a_database_that_does_not_fit_its_log_is_refused(tmp_path: Path, base_index: int, last_index: int) -> None:
    received_state(tmp_path / "received" / "old", LOG[:2], scratch=tmp_path / "db")
    with pytest.raises(CorruptData, match="is at index 2, but its log holds"):
        replay_node(tmp_path, base_index, last_index)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["db", "received"]


def test_a_database_with_a_damaged_manifest_is_refused_and_closed(tmp_path: Path) -> None:
    replayed(tmp_path, Until())
    (tmp_path / MANIFEST_NAME).write_text("{")
    with pytest.raises(CorruptData) as raised:  # The traceback keeps the engine from being garbage collected.
        Replay(tmp_path, SMALL)
    open_engine(tmp_path).close()
    assert "not valid JSON" in str(raised.value)


@pytest.mark.parametrize(("step_ms", "is_ambiguous"), [(300, True), (2 * HORIZON_MS, False)])
def test_a_time_is_ambiguous_if_the_clock_is_set_back_soon_after(
    tmp_path: Path, step_ms: int, is_ambiguous: bool
) -> None:
    log = [*LOG[:3], LOG[0], entry(stamp_ms=step_ms), timed(entry(stamp_ms=step_ms), -step_ms)]
    with contextlib.closing(Replay(tmp_path, SMALL, Until(time_ms=5_150))) as replay:
        assert replay.run(enumerate(log, 1))
        assert replay.is_ambiguous(5_150, enumerate(log[2:], 3)) == is_ambiguous


@pytest.mark.sources
def test_compaction_is_enabled_only_when_writes_would_stall(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with contextlib.closing(Replay(tmp_path, SMALL)) as replay:
        for would_stall in (False, True):
            monkeypatch.setattr(type(replay.engine), "would_stall_writes", would_stall)
            replay.run(enumerate(LOG, 1))
            assert replay.engine.auto_compaction == would_stall
