"""Range reads return the right keys, and their cost does not grow with the number of deleted keys.

The cost is RocksDB's count of the tombstones and old versions that iterators have stepped over. Compaction is off, so
no background thread changes that count.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.kv.node import as_decoded
from vaultdb import limits, versions
from vaultdb.config import StorageSettings
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE, AppliedPosition, StateMachine
from vaultdb.storage.db import empty_ranges, iterators
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import DATA, HISTORY, HISTORY_END, data_range, decode

BATCH = 100
HOUR_MS = 3_600_000


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    settings = StorageSettings(history_revisions=10)
    with closing(Engine(tmp_path, settings, auto_compaction=False)) as opened:
        yield opened


def skipped(engine: Engine) -> int:
    """Return the number of records that the closed iterators have stepped over."""
    return int(re.findall(r"rocksdb.number.iter.skip COUNT : (\d+)", engine._options.get_statistics() or "")[0])


class Replica:
    """A state machine on RocksDB, which applies each call as one entry."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.machine = StateMachine(engine)
        self.machine.activate_versions(versions.NEWEST)

    def apply(self, *batch: Any) -> None:
        self.machine.begin(self.machine.applied_index + 1, self.machine.clock_ms + 1)
        results = self.machine.apply(as_decoded(list(enumerate(batch))))
        assert [result[1] for result in results] == [DONE] * len(batch)
        self.machine.write()

    def put(self, keys: Iterable[bytes], **expiry: int) -> None:
        self.apply(commands.put([(key, b"1") for key in keys], **expiry))

    def put_and_delete(self, keys: list[bytes], **expiry: int) -> None:
        self.put(keys, **expiry)
        self.apply(commands.delete(keys))

    def scan(self, prefix: bytes, *, reverse: bool = False, writes_meanwhile: bool = False) -> list[bytes]:
        with closing(self.engine.view()) as view:
            if writes_meanwhile:
                self.put([b"unrelated"])
            rows, _ = view.take(*data_range(prefix, commands.end_of_prefix(prefix)), 10, limits.MIB, reverse=reverse)
        return [key[len(DATA) :] for key, _ in rows]


def numbers(step: int) -> range:
    return range(1 + step * BATCH, 1 + (step + 1) * BATCH)


def keys(step: int) -> list[bytes]:
    return [commands.entry_key(b"q/", number) for number in numbers(step)]


def head_of_a_queue(replica: Replica, step: int) -> None:
    replica.put(keys(step))
    assert replica.scan(b"q/") == keys(step)[:10]
    replica.apply(commands.delete(keys(step)))


def empty_queue_in_reverse(replica: Replica, step: int) -> None:
    replica.put_and_delete(keys(step))
    assert replica.scan(b"q/", reverse=True) == []


def queue_in_an_older_view(replica: Replica, step: int) -> None:
    replica.put_and_delete(keys(step))
    assert replica.scan(b"q/", writes_meanwhile=True) == []


def open_orders_with_random_names(replica: Replica, step: int) -> None:
    source, resting = random.Random(step), [b"o/4", b"o/8", b"o/c"]
    replica.put(resting)
    replica.put_and_delete([b"o/%016x" % source.getrandbits(64) for _ in range(BATCH)])
    assert replica.scan(b"o/") == replica.scan(b"o/", reverse=True)[::-1] == resting


def old_versions(replica: Replica, _step: int) -> None:
    for _ in range(20):
        replica.put([b"v/1", b"v/2"])
    assert replica.scan(b"v/") == replica.scan(b"v/", reverse=True)[::-1] == [b"v/1", b"v/2"]


def trimmed_tape(replica: Replica, step: int) -> None:
    replica.apply(*[commands.append(b"q/", b"1", ttl_ms=HOUR_MS)] * BATCH)
    last = keys(step)[-1]
    replica.apply(commands.delete_range(b"q/", last))
    assert replica.scan(b"q/") == replica.scan(b"q/", reverse=True) == [last]


def range_deletion(replica: Replica, step: int) -> None:
    replica.put(keys(step))
    replica.apply(commands.delete_range(b"q/", b"q0"))
    assert replica.engine.existing(keys(step)) == []


def range_comparison(replica: Replica, step: int) -> None:
    replica.put_and_delete(keys(step))
    replica.apply(commands.txn([commands.compare_range(b"q/", b"q0", 0, 0)], [commands.op_put(b"a%d" % step, b"1")]))
    assert replica.engine.existing([b"a%d" % step])


def short_ttl_beside_rewritten_ttls(replica: Replica, _step: int) -> None:
    replica.put(keys(0), ttl_ms=HOUR_MS)
    deadline_ms = replica.machine.clock_ms + HOUR_MS
    replica.put_and_delete([b"lock"], ttl_ms=30_000)
    assert replica.machine.next_due_ms == deadline_ms


def short_lease_beside_ended_leases(replica: Replica, step: int) -> None:
    for ttl_ms in (HOUR_MS, 30_000):
        replica.apply(*[commands.lease_grant(number, ttl_ms) for number in numbers(step)])
        replica.apply(*map(commands.lease_revoke, numbers(step)))
    assert replica.machine.next_due_ms == 0


def short_session_beside_ended_sessions(replica: Replica, step: int) -> None:
    names = [b"%016d" % number for number in numbers(step)]
    for ttl_ms in (HOUR_MS, 30_000):
        replica.apply(*[commands.session_open(name, ttl_ms) for name in names])
        replica.apply(*map(commands.session_close, names))
    assert replica.machine.next_due_ms == 0


def trimmed_history(replica: Replica, _step: int) -> None:
    for _ in range(40):
        replica.put([b"a"])
    with closing(replica.engine.view_with_history()) as view:
        assert len(view.take(HISTORY, HISTORY_END, BATCH, limits.MIB, reverse=True)[0]) == 10


@pytest.mark.repeats("workload", quick=3)
@pytest.mark.parametrize(
    "workload",
    [
        head_of_a_queue, empty_queue_in_reverse, queue_in_an_older_view, open_orders_with_random_names, old_versions,
        trimmed_tape, range_deletion, range_comparison, short_ttl_beside_rewritten_ttls,
        short_lease_beside_ended_leases, short_session_beside_ended_sessions, trimmed_history,
    ],
)  # fmt: skip
def test_repeated_work_does_not_get_more_expensive(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, workload: Callable[[Replica, int], None]
) -> None:
    """Planted bugs: no empty range is cached; a full cache is cleared."""
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", 3 * BATCH if workload is open_orders_with_random_names else 32)
    replica, costs = Replica(engine), []
    for step in range(24):
        before = skipped(engine)
        workload(replica, step)
        costs.append(skipped(engine) - before)
        if step == 12:
            engine.flush()
    assert 0 < max(costs[-4:]) <= 1.5 * max(costs[2:6]), costs


@pytest.mark.parametrize("reverse", [False, True])
def test_a_first_scan_does_not_cross_the_deleted_keys_next_to_its_range(engine: Engine, reverse: bool) -> None:
    replica = Replica(engine)
    replica.put([b"b/1"])
    replica.put_and_delete([b"%s/%d" % (prefix, number) for prefix in (b"a", b"c") for number in range(2_000)])
    before = skipped(engine)
    assert replica.scan(b"b/", reverse=reverse) == [b"b/1"]
    assert skipped(engine) - before < 3 * iterators.SKIPPED_MAX


def test_a_view_keeps_its_upper_bound_alive(engine: Engine) -> None:
    """Planted bug: the bound is freed, so that other objects of its size overwrite it."""
    Replica(engine).put([b"a", b"c"])
    with closing(engine.view(b"b" * 200)) as view:
        _overwriting = [bytes(201) for _ in range(10_000)]
        assert view.take_keys(*data_range(b"", b""), 10) == ([DATA + b"a"], True)


@pytest.mark.long
@pytest.mark.parametrize(("skipped_max", "ranges_max"), [(1, 100), (2, 4), (5, 8), (12, 100)])
def test_reads_of_new_and_old_views_match_a_dictionary(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, skipped_max: int, ranges_max: int
) -> None:
    """Planted bugs: a write does not split its empty range; an old view uses the ranges of a newer state."""
    monkeypatch.setattr(iterators, "SKIPPED_MAX", skipped_max)
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", ranges_max)
    source = random.Random(skipped_max)
    names = [bytes([letter]) + suffix for letter in b"abcdefghijkl" for suffix in (b"", b"\0", b"\0\0", b"\xff")]
    model: dict[bytes, bytes | None] = {}
    views = [(engine.view(), model)] * 3
    for step in range(1, 1_000):
        changes = {name: b"%d" % step if source.random() < 0.25 else None for name in source.sample(names, 3)}
        if step % 3:
            engine.write({name: (value, 1) if value else None for name, value in changes.items()}, AppliedPosition())
        else:
            engine.amend({DATA + name: value and bytes(8) + value for name, value in changes.items()})
        if step % 200 == 0:
            engine.flush()
        model = model | changes
        views[source.randrange(3)] = engine.view(), model
        for view, state in views:
            start, end = sorted(source.sample(names, 2))
            count, reverse = source.randint(1, 8), source.random() < 0.5
            live = sorted((DATA + name, value) for name, value in state.items() if value and start <= name < end)
            rows, ended = view.take(*data_range(start, end), count, limits.MIB, reverse=reverse)
            assert [(key, decode(stored)[0]) for key, stored in rows] == (live[::-1] if reverse else live)[:count]
            assert ended == (len(live) <= count)
        assert len(engine._iterators.empty) <= ranges_max


def test_too_many_separate_ranges_are_forgotten_and_reversed_ones_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", 2)
    ranges = empty_ranges.EmptyRanges([b"a", b"b", b"c", b"d"]).with_range(b"z", b"a")
    assert (len(ranges), ranges.first_unknown(b"a", b"z")) == (2, (b"b", b"c"))
    assert ranges.with_range(b"e", b"f").first_unknown(b"a", b"z") == (b"a", b"z")
