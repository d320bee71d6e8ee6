"""The read cache returns current values, however reads interleave with storage's updates of shared memory."""

from __future__ import annotations

import mmap
import tracemalloc
from collections.abc import Callable
from concurrent.futures import Executor
from random import Random
from typing import Any
from zlib import crc32

import pytest

from vaultdb.api.gateway.cache.read_cache import ReadCache
from vaultdb.api.model.results import ReadValues
from vaultdb.runtime.supervisor_link import SHARED_BYTES, shared_bytes
from vaultdb.wire.applied_table import AppliedTable, CacheLookup

KEYS = [b"a", b"b", b"c", b"d"]


class Words:
    """The shared memory, which lets the other process run after every single store."""

    def __init__(self, words: Any, then: Callable[[], None]) -> None:
        self._words = words
        self._then = then

    def __getitem__(self, place: int) -> int:
        return int(self._words[place])

    def __setitem__(self, place: int, value: int) -> None:
        self._words[place] = value
        self._then()


class Node:
    """A storage process that applies a log, and an api process that reads between any two of its steps.

    Promise: whatever the cache answers is what the log had under that key at the index that it names; an answer is
    never older than what was shown before by the same life of storage, and holds everything that was acknowledged.
    """

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        memory = mmap.mmap(-1, SHARED_BYTES)
        self.storage, self.api = AppliedTable(memory), AppliedTable(memory)
        self.storage._words = Words(self.storage._words, self.read_all)  # type: ignore[assignment]
        self.cache = ReadCache(self.api, 1 << 20)
        self.log: list[dict[bytes, bytes | None]] = [{}]
        """The state at each index."""
        self.index = 0
        self.acknowledged = 0
        self.hits = 0
        self.begun: list[tuple[list[bytes], CacheLookup[Any]]] = []
        """Reads of which the cache knew a part."""
        self.answered_at = 0
        self.storage.begin(0, 0)

    def state(self, index: int) -> dict[bytes, bytes | None]:
        while len(self.log) <= index:
            changed = self.rng.sample(KEYS, self.rng.randint(0, 2))
            value = b"%d" % len(self.log)
            self.log.append({**self.log[-1], **{key: self.rng.choice([value, None]) for key in changed}})
        return self.log[index]

    def apply(self) -> None:
        """Some entries in one write; then it is acknowledged, and reads are answered from it."""
        before, index = self.state(self.index), self.index + self.rng.randint(1, 3)
        states = [self.state(at) for at in range(self.index + 1, index + 1)]
        self.index = index  # RocksDB has it
        changed = [key for key in KEYS if any(state.get(key) != before.get(key) for state in states)]
        self.storage.record_write(changed, index, index)
        self.acknowledged = index

    def restart(self) -> None:
        """It comes up at an older position, or with a received state at a newer one."""
        self.index = max(0, self.index + self.rng.randint(-6, 6))
        self.state(self.index)
        self.acknowledged = 0
        self.storage.begin(self.index, self.index)

    def fetch(self) -> None:
        """Storage answers a read, and the api keeps it."""
        key = self.rng.choice(KEYS)
        value = self.state(self.index).get(key)
        self.cache.put([key], self.index, [None if value is None else [value, 1]])
        self.answered_at = self.index

    def complete_reads(self) -> None:
        """The known part of a read may only be joined with an answer of storage if both are of one state."""
        keys = self.rng.sample(KEYS, 2)
        held = self.cache.lookup_partial(keys, 0, 0)
        if held is not None and len(held.missing) < len(keys):
            self.begun = [*self.begun[-5:], (keys, held)]
        for keys, held in self.begun:
            if self.cache.is_valid_at(held, keys, self.answered_at):
                for place in {0, 1}.difference(held.missing):
                    found = held.found[place]
                    assert (found and found[0]) == self.state(self.answered_at).get(keys[place])

    def read_all(self) -> None:
        self.complete_reads()
        for count in range(1, len(KEYS) + 1):
            keys = self.rng.sample(KEYS, count)
            values = self.cache.values(keys, 0, 0)
            if values is None:
                continue
            self.hits += 1
            shown = [None if one is None else one[0] for one in values.found]
            assert shown == [self.state(values.applied_index).get(key) for key in keys], f"{keys!r} at {values}"
            assert values.applied_index >= self.acknowledged
            assert values.revision == values.applied_index


def run(seed: int) -> int:
    node = Node(seed)
    for _ in range(150):
        node.rng.choices([node.apply, node.fetch, node.restart], [5, 10, 1])[0]()
        node.read_all()
    return node.hits


def run_all() -> int:
    return sum(map(run, range(60)))


def test_it_answers_what_storage_would() -> None:
    assert run_all() > 10_000


def position_first(table: AppliedTable, keys: list[bytes], index: int, revision: int) -> None:
    table._words[1] = index
    table._words[2] = revision
    for key in keys:
        table._words[4 + crc32(key) % table._groups] = index


def no_floor(table: AppliedTable, index: int, revision: int) -> None:
    table._words[2] = revision
    table._words[1] = index


def without_marks(
    table: AppliedTable, entries: dict[bytes, Any], keys: list[bytes], *_: int
) -> CacheLookup[Any] | None:
    found = [entries[key] for key in keys]
    return CacheLookup([entry[1] for entry in found], [], table._words[2], table._words[1]) if all(found) else None


def unchanged_by_marks_alone(table: AppliedTable, keys: list[bytes], since: int, _: int) -> bool:
    return all(table._words[table.slot_of(crc32(key))] <= since for key in keys)


@pytest.mark.parametrize(
    ("name", "bug"),
    [
        ("record_write", position_first),
        ("begin", no_floor),
        ("lookup_current", without_marks),
        ("are_unchanged", unchanged_by_marks_alone),
    ],
)
def test_planted_bugs_are_found(monkeypatch: pytest.MonkeyPatch, name: str, bug: object) -> None:
    monkeypatch.setattr(AppliedTable, name, bug)
    with pytest.raises(AssertionError):
        run_all()


def new_table() -> AppliedTable:
    made = AppliedTable(mmap.mmap(-1, SHARED_BYTES))
    made.begin(10, 5)
    return made


@pytest.fixture
def table() -> AppliedTable:
    return new_table()


def test_a_read_that_must_wait_is_left_to_storage(table: AppliedTable) -> None:
    cache = ReadCache(table, 1 << 20)
    cache.put([b"k"], 10, [[b"v", 5, 77, 0]])
    assert cache.values([b"k"], 10, 5, 3) == ReadValues([(b"v", 5, 77, 0)], 5, 10, 3)
    assert cache.values([b"k"], 11, 0) is None
    assert cache.values([b"k"], 0, 6) is None


def test_a_storage_process_that_died_while_it_moved_the_position_says_nothing(table: AppliedTable) -> None:
    cache = ReadCache(table, 1 << 20)
    cache.put([b"k"], 10, [[b"v", 5]])
    table._words[0] += 1
    assert cache.values([b"k"], 0, 0) is None
    table.begin(10, 5)
    assert cache.values([b"k"], 0, 0) is not None


def kept(cache: ReadCache, keys: list[bytes]) -> int:
    return sum(cache.values([key], 0, 0) is not None for key in keys)


def most_bytes_held(capacity_bytes: int, value_bytes: int) -> int:
    table, most = new_table(), 0
    tracemalloc.start()
    try:
        cache = ReadCache(table, capacity_bytes)
        for number in range(20_000):
            key = b"%d" % number
            for value in (b"", b"x" * value_bytes):  # a value that grows counts with its new size
                cache.put([key], 10, [[value, 1_000 + number]])
                cache.values([key], 0, 0)
            most = max(most, tracemalloc.get_traced_memory()[0] + cache._packed.size_bytes)
        return most
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("value_bytes", [100, *(pytest.param(size, marks=pytest.mark.long) for size in (0, 3_000))])
def test_it_stays_within_its_bytes(fresh_process: Executor, value_bytes: int) -> None:
    """Planted bug: the unpacked entries keep the room that they had while there were few packed ones."""
    capacity_bytes = 1 << 21
    assert fresh_process.submit(most_bytes_held, capacity_bytes, value_bytes).result() < 1.15 * capacity_bytes


def test_a_value_that_is_too_large_is_not_kept_and_leaves_no_old_one(table: AppliedTable) -> None:
    cache = ReadCache(table, 1 << 20)
    cache.put([b"k"], 10, [[b"small", 1]])
    assert kept(cache, [b"k"]) == 1
    table.record_write([b"k"], 11, 6)
    cache.put([b"k"], 11, [[b"x" * 40_000, 6]])
    assert kept(cache, [b"k"]) == 0


def test_a_pass_over_all_keys_leaves_what_is_read_all_the_time(table: AppliedTable) -> None:
    """Planted bug: every new key is accepted, so a scan empties the cache."""
    cache = ReadCache(table, 1 << 19)
    often = [b"%d" % number for number in range(500)]
    cache.put(often, 10, [None] * len(often))
    for number in range(100_000):
        cache.put([b"once %d" % number], 10, [[b"x" * 100, 1]])
    assert kept(cache, often) == len(often)


def test_a_full_cache_takes_the_keys_that_are_read_now(table: AppliedTable) -> None:
    """Planted bug: a full cache accepts nothing."""
    cache, generator = ReadCache(table, 1 << 19), Random(1)
    for keys in ([b"old %d" % number for number in range(10_000)], [b"new %d" % number for number in range(2_000)]):
        for key in generator.choices(keys, k=40_000):
            if not kept(cache, [key]):
                cache.put([key], 10, [[b"x" * 100, 1]])
    assert kept(cache, keys) > 0.95 * len(keys)


def test_a_full_cache_takes_keys_that_are_always_read_in_the_same_order(table: AppliedTable) -> None:
    """Planted bug: each refused key becomes the candidate of its set, so two of one set keep each other out."""
    cache = ReadCache(table, 1 << 20)
    cache.put([b"old %d" % number for number in range(10_000)], 10, [[b"x" * 100, 1]] * 10_000)
    keys = [b"new %d" % number for number in range(1_000)]
    for _ in range(100):
        cache.put(keys, 10, [[b"x" * 100, 1]] * len(keys))
    assert kept(cache, keys) > 0.99 * len(keys)


def test_a_key_that_changes_all_the_time_pushes_out_no_others(table: AppliedTable) -> None:
    """Planted bug: each new value of a key is a new record."""
    cache = ReadCache(table, 1 << 19)
    others = [b"%d" % number for number in range(500)]
    cache.put(others, 10, [None] * len(others))
    for number in range(20_000):
        cache.put([b"price"], 10, [[b"x" * (90 + number % 20), 1]])
    assert kept(cache, others) == len(others)


def test_a_write_seldom_voids_the_entries_of_other_keys() -> None:
    """Planted bug: there are as many marks of changes for every size of the cache."""
    capacity_bytes = 1 << 26
    table = AppliedTable(mmap.mmap(-1, shared_bytes(capacity_bytes)))
    table.begin(10, 5)
    cache = ReadCache(table, capacity_bytes)
    keys = [b"%d" % number for number in range(100_000)]
    for key in keys:
        cache.put([key], 10, [None])
    table.record_write([b"another %d" % number for number in range(100)], 11, 6)
    assert sum(cache.values([key], 0, 0) is None for key in keys) < 100


def test_keys_that_have_room_are_kept(table: AppliedTable) -> None:
    """A value of 100 bytes takes 170 with its key of 16. Few keys find all slots of their set in use."""
    cache = ReadCache(table, 1 << 22)
    keys = [b"key:%012d" % number for number in range((1 << 22) // 170)]
    cache.put(keys, 10, [[b"x" * 100, 1]] * len(keys))
    assert kept(cache, keys) > 0.96 * len(keys)


class Interrupted:
    """The shared memory, in which something happens after so many loads."""

    def __init__(self, words: Any, loads: int, then: Callable[[], None]) -> None:
        self._words = words
        self._loads = loads
        self._then = then

    def __getitem__(self, place: int) -> int:
        value = int(self._words[place])
        self._loads -= 1
        if self._loads == 0:
            self._then()
        return value


@pytest.mark.parametrize("loads", range(1, 8))
def test_storage_restarts_while_a_value_is_looked_up(table: AppliedTable, loads: int) -> None:
    """The api process stands still within a look-up, and storage has died meanwhile, and executes the log again.

    Planted bug: the mark of an older change of the key is taken for that of the newest.
    """
    cache = ReadCache(table, 1 << 20)
    table.record_write([b"k"], 15, 15)
    cache.put([b"k"], 18, [[b"old", 15]])
    table.record_write([b"k"], 19, 19)
    table.record_write([], 20, 20)

    def restart() -> None:
        storage.begin(10, 10)
        storage.record_write([b"k"], 15, 15)

    storage = AppliedTable.__new__(AppliedTable)
    vars(storage).update(vars(table))
    table._words = Interrupted(table._words, loads, restart)  # type: ignore[assignment]
    assert cache.values([b"k"], 0, 0) is None
