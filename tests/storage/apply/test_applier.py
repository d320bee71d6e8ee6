"""Entries are applied in writes of bounded size, and their results are sent in messages of bounded size."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from tests.storage.databases import entry
from vaultdb import limits, versions
from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.kv import commands
from vaultdb.kv.machine import Result, StateMachine
from vaultdb.kv.store import FullResult
from vaultdb.runtime.slices import Slice
from vaultdb.storage.apply import applier as applier_module
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.results import RESULTS_BYTES_MAX, split_into_messages
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.snapshots.replay import Replay
from vaultdb.wire.codec import pack


class RecordingStore(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self.writes: list[int] = []

    def write(self, changes: Any, *arguments: Any, **kwargs: Any) -> None:
        self.writes.append(len(changes))
        super().write(changes, *arguments, **kwargs)


def numbers_of(results: dict[int, list[Result]] | None) -> list[int]:
    return [result[0] for answers in (results or {}).values() for result in answers]


def puts(count: int, keys: int) -> list[bytes]:
    return [
        entry(commands.put([(b"%d/%d" % (number, key), b"v") for key in range(keys)]), request=number)
        for number in range(count)
    ]


def test_one_message_of_entries_becomes_several_writes_of_whole_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a message is applied in a single write, even if its entries change far more data than their size
    suggests. The process then serves no requests and sends no heartbeats, is killed, and restarts with the same
    message.
    """
    monkeypatch.setattr(applier_module, "_UNWRITTEN_MAX", 25)
    store = RecordingStore()
    applier = Applier(StateMachine(store), 0, StorageCounters())
    assert applier.apply(1, puts(7, keys=10))
    answered = numbers_of(applier.write())
    while applier.has_backlog:
        assert not applier.is_full
        applier.apply_backlog()
        answered += numbers_of(applier.write())
    assert answered == list(range(7)), "each once, in order"
    assert store.writes == [30, 30, 10]
    assert applier.apply(8, puts(1, keys=1)), "and the next message goes on behind them"


def test_bytes_read_by_transactions_count_towards_the_batch_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the results of all entries in one loop iteration, up to 4 MiB each, are held in memory together."""
    monkeypatch.setattr(applier_module, "_READ_BYTES_MAX", 100)
    applier = Applier(StateMachine(RecordingStore()), 0, StorageCounters())
    get = commands.txn([], [commands.op_get(b"k")], [])
    applier.apply(1, [entry(commands.put([(b"k", b"v" * 30)])), *[entry(get, request=number) for number in range(6)]])
    assert applier.is_full
    assert applier.has_backlog
    assert len(numbers_of(applier.write())) == 3
    assert not applier.is_full


@pytest.mark.sources
def test_a_batch_has_a_time_limit_and_heartbeats_continue() -> None:
    """Planted bugs: reads wait until a long series of small but expensive commands has been applied; no heartbeat is
    sent during an entry, so the process is killed and restarts with the same entry forever.
    """
    beats = 0

    def beat() -> None:
        nonlocal beats
        beats += 1

    applier = Applier(StateMachine(RecordingStore()), 0, StorageCounters(), beat)
    applier.time_slice = Slice()
    assert applier.apply(1, puts(9, keys=1))
    assert applier.has_backlog
    answered = numbers_of(applier.write())
    assert 0 < len(answered) < 9
    while applier.has_backlog:
        applier.apply_backlog()
        answered += numbers_of(applier.write())
    assert answered == list(range(9))
    beats = 0
    requests = [[number, commands.put([(b"k", b"v" * 200)])] for number in range(1_000)]
    assert applier.apply(10, [pack([1, [[0, 1, 1, pack(requests)]]])])
    assert beats > 100, "after a few commands: each may have 10,000 operations"
    assert numbers_of(applier.write()) == list(range(1_000))


@pytest.mark.parametrize("size_bytes", [100, 300 * limits.KIB, limits.TXN_READ_BYTES_MAX])
def test_results_are_cut_by_their_size(size_bytes: int) -> None:
    """Planted bug: all results are serialized together first, only to find that they exceed the size limit."""
    value = b"v" * size_bytes
    results: list[Result] = [
        (number, 0, 1, 1) if number % 2 else FullResult(number, 0, 1, 0, [True, [[value, 1], None, 0]])
        for number in range(60)
    ]
    parts = list(split_into_messages(results))
    assert [result for part in parts for result in part] == results
    assert all(len(pack(part)) <= RESULTS_BYTES_MAX for part in parts)
    assert len(parts) <= 1 + 60 * size_bytes // RESULTS_BYTES_MAX
    assert list(split_into_messages([])) == [[]]


def test_error_details_count_towards_the_result_size() -> None:
    """Planted bug: only the error message counts towards the size. Thousands of failures that each include a long key
    then exceed the size limit of a message.
    """
    details = {"operation": "then[0]", "key": b"k" * limits.KEY_BYTES_MAX}
    results: list[Result] = [FullResult(number, 2, 1, 0, ["code", "sentence", details]) for number in range(4_000)]
    parts = list(split_into_messages(results))
    assert [result for part in parts for result in part] == results
    assert all(len(pack(part)) <= RESULTS_BYTES_MAX for part in parts)


class FullStore(RecordingStore):
    is_full = False

    def write(self, *arguments: Any, **kwargs: Any) -> None:
        if self.is_full:
            raise IoFailed("No space left on device")
        super().write(*arguments, **kwargs)


def test_after_a_failed_write_the_remaining_entries_are_retried_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: entries that are queued behind reverted ones stay in the queue, and are applied after a gap."""
    monkeypatch.setattr(applier_module, "_UNWRITTEN_MAX", 25)
    store = FullStore()
    applier = Applier(StateMachine(store), 0, StorageCounters())
    payloads = puts(7, keys=10)
    applier.apply(1, payloads)
    assert numbers_of(applier.write()) == [0, 1, 2]
    store.is_full = True
    applier.apply_backlog()
    with pytest.raises(IoFailed):
        applier.write()
    assert not applier.has_backlog
    assert not applier.apply(8, puts(1, keys=1)), "there is a gap"
    store.is_full = False
    assert applier.apply(1, payloads)
    assert numbers_of(applier.write()) == [3, 4, 5]


@pytest.mark.parametrize(
    ("version", "keys", "late_ms", "expired"),
    [(6, 1, 0, 200), (6, 1, 2_000, 200), (6, 1, 2_001, 1_000), (6, 0, 0, 1_000), (6, 300, 0, 1_000), (5, 1, 0, 1_000)],
)
def test_a_small_entry_expires_fewer_keys_unless_expiry_lags(
    tmp_path: Path, version: int, keys: int, late_ms: int, expired: int
) -> None:
    """These numbers decide how a log replays, so they must never change within a command format."""
    payloads = [
        pack([versions.to_dict(versions.NEWEST._replace(commands=version))]),
        entry(commands.put([(b"old%d" % key, b"") for key in range(1_500)], ttl_ms=100), stamp_ms=900),
        entry(commands.put([(b"%d" % key, b"") for key in range(keys)], ttl_ms=100), stamp_ms=1_000 + late_ms)
        if keys
        else pack([1_000, []]),
    ]
    machine = StateMachine(RecordingStore())
    Applier(machine, 0, StorageCounters()).apply(1, payloads)
    replayer = Replay(tmp_path, StorageSettings())
    replayer.run(enumerate(payloads, 1))
    left = len(replayer.engine.keys_in(b"old", b"ole", 1_500))
    replayer.close()
    assert machine.keys_deleted == 1_500 - left == expired
