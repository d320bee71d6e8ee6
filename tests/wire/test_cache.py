"""The api gets the values of exactly one state from the cache, wherever storage dies and wherever the api is paused.

Each process is interrupted between any two bytecode instructions, by a trace function. The planted bugs are edits of
the source code of the writer, the cleaner or the reader.
"""

from __future__ import annotations

import inspect
import mmap
from collections.abc import Callable
from functools import partial
from random import Random
from types import ModuleType
from typing import Any

import pytest

from tests.interruption import interrupted
from vaultdb.kv.store import AppliedPosition, Changes
from vaultdb.storage.background import NEVER_NS
from vaultdb.storage.db import cache as writing
from vaultdb.storage.db import cache_cleaner as cleaning
from vaultdb.storage.db.layout import DATA, encode
from vaultdb.wire import cache as reading

pytestmark = pytest.mark.sources

KEYS = [b"a", b"b", b"plumless", b"buckeroo"]
"""The last two have the same checksum."""
MEMORY_BYTES = 3_000
"""A segment holds one or two records, so the ring is reused all the time."""
TOO_LARGE = bytes(100)


class KilledError(Exception):
    """Ends a storage process."""


class Node:
    """A storage process that applies a random log, and an api process that checks what it reads against that log."""

    def __init__(self, seed: int, writer: ModuleType, reader: ModuleType, cleaner: ModuleType) -> None:
        self.rng = Random(seed)
        self.writer, self.reader, self.cleaning = writer, reader, cleaner
        self.memory = mmap.mmap(-1, MEMORY_BYTES)
        self.api = reader.CacheReader(self.memory)
        self.log: list[Changes] = [dict.fromkeys(KEYS)]
        """The state at each index."""
        self.index = self.hits = self.copies = 0
        self.acknowledged = 0
        """The index of the last write that the running storage process has replied to."""
        self.starts = 0
        self.start()

    def state(self, index: int) -> Changes:
        while len(self.log) <= index:
            at = len(self.log)
            value = b"%d" % at * self.rng.randint(0, 6)
            choices: list[Any] = [None, (value, at), (value, at), (value, at, 2**63, 0), (TOO_LARGE, at)]
            active = [key for key in KEYS if key != self.quiet_key(at)]
            changed = self.rng.sample(active, self.rng.randint(0, 3))
            self.log.append(self.log[-1] | {key: self.rng.choice(choices) for key in changed})
        return self.log[index]

    def quiet_key(self, index: int) -> bytes:
        """Return the key that is left alone for a while, so that the cleaner has something to copy."""
        return KEYS[index // 40 % len(KEYS)]

    def start(self) -> None:
        """Storage starts at an older position, or from a snapshot at a newer one."""
        self.index, self.acknowledged = max(0, self.index + self.rng.randint(-6, 6)), 0
        self.starts += 1
        self.is_hidden = False
        self.storage = self.writer.ValueCache(MEMORY_BYTES, self.memory)
        self.storage.reader = self.reader.CacheReader(self.memory)
        self.cleaner = self.cleaning.CacheCleaner(self.storage)
        self.storage.begin(AppliedPosition(self.index, 2 * self.index))

    def write(self) -> None:
        self.is_hidden = False
        before = self.state(self.index)
        self.index += self.rng.randint(1, 2)
        changes = {key: value for key, value in self.state(self.index).items() if value != before[key]}
        self.storage.write(changes, AppliedPosition(self.index, 2 * self.index))
        self.acknowledged = self.index

    def fill(self) -> None:
        self.is_hidden &= self.index == 0  # Without a state, nothing is cached.
        keys = [key for key in self.rng.sample(KEYS, 2) if key != self.quiet_key(self.index)]
        self.storage.fill(keys, [self.state(self.index)[key] for key in keys])

    def preload(self) -> None:
        self.storage.preload([(DATA + key, encode(value)) for key, value in self.state(self.index).items() if value])

    def clean(self) -> None:
        end = self.api.words[reading.END]
        while self.cleaner.next_ns < NEVER_NS and self.rng.random() < 0.9:
            self.cleaner.advance(0)
        self.copies += self.api.words[reading.END] != end

    def hide(self) -> None:
        self.storage.hide()
        self.is_hidden = True

    def step(self) -> None:
        steps = [self.write, self.fill, self.preload, self.clean, self.hide, self.start]
        self.rng.choices(steps, [40, 20, 5, 20, 5, 0.4])[0]()
        assert self.storage.is_hidden == self.is_hidden

    def read(self, run: Callable[[Callable[[], Any]], Any] = lambda lookup: lookup()) -> None:
        keys, acknowledged, starts = self.rng.sample(KEYS, self.rng.randint(1, 3)), self.acknowledged, self.starts
        if (cached := run(partial(self.api.lookup, keys, 0, 0))) is not None:
            found, revision, index = cached
            assert index >= acknowledged or starts != self.starts
            assert revision == 2 * index
            assert found == [self.state(index)[key] for key in keys]
            self.hits += 1

    def interrupt_storage(self) -> None:
        """Run a step of storage. After any of its instructions, the api may read, and storage may be killed."""

        def between() -> None:
            chance = self.rng.random()
            if chance < 0.1:
                self.read()
            if chance < 0.001:
                raise KilledError

        step = self.step
        while True:
            try:
                interrupted(step, self.writer, between)
            except KilledError:
                self.read()
                step = self.start
            else:
                return

    def interrupt_api(self) -> None:
        """Run a lookup. While it is paused, storage may take one step, or enough steps to wrap around the ring."""

        def between() -> None:
            if self.rng.random() < 0.01:
                for _ in range(self.rng.choice([1, 1, 1, 25])):
                    self.step()

        self.read(lambda lookup: interrupted(lookup, self.reader, between))


def run(writer: ModuleType = writing, reader: ModuleType = reading, cleaner: ModuleType = cleaning) -> list[Node]:
    nodes = [Node(seed, writer, reader, cleaner) for seed in range(4)]
    for node in nodes:
        for _ in range(200):
            node.interrupt_storage()
            node.interrupt_api()
            for _ in range(20):
                node.step()
                node.read()
    return nodes


@pytest.mark.long
def test_every_lookup_gives_one_state_of_the_log() -> None:
    nodes = run()
    assert sum(node.hits for node in nodes) > 1_000
    assert sum(node.copies for node in nodes) > 20


def edited(module: ModuleType, old: str, new: str) -> ModuleType:
    source = inspect.getsource(module)
    assert source.count(old) == 1
    copy = ModuleType(module.__name__)
    exec(source.replace(old, new), vars(copy))
    return copy


BUGS = {
    "torn records are not noticed": (reading, " if words[OLDEST] == oldest else None", ""),
    "an unpublished write is read": (reading, " or position > end", ""),
    "keys are not compared": (reading, "stored_key != key or ", ""),
    "evicted records are read": (reading, "while position >= oldest", "while position"),
    "a successor keeps the old records": (writing, "lap_bytes + 2)", "lap_bytes)"),
    "a segment is reused unannounced": (writing, "self._segment_end - reader.lap_bytes)", "0)"),
    "a large value leaves the old one": (
        writing,
        "segment_bytes:\n                    buckets[bucket] = 0",
        "segment_bytes:",
    ),
    "a commit is published before it is written": (
        writing,
        "self._memory.write(COMMIT",
        "self.reader.words[END] = self._next; self._memory.write(COMMIT",
    ),
    "a write is published before its keys": (
        writing,
        "self._append(self.reader, changes",
        "self._commit(state); self._append(self.reader, changes",
    ),
    "a preload shows a hidden cache": (
        writing,
        "lookup(keys, 0, 0, misses) is not None",
        "lookup(keys, 0, 0, misses) != 0",
    ),
    "rows are cached a step after they were read": (
        writing,
        "        values = {row",
        "        rows, self.rows = getattr(self, 'rows', []), rows\n        values = {row",
    ),
    "values are copied a step after they were checked": (
        cleaning,
        "cache.fill(keys, cached[0])",
        "cache.fill(*getattr(self, 'late', ((), ()))); self.late = keys, cached[0]",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_bugs_are_found(name: str) -> None:
    module, old, new = BUGS[name]
    faulty = edited(module, old, new)
    with pytest.raises(AssertionError):
        run(*(faulty if one is module else one for one in (writing, reading, cleaning)))
