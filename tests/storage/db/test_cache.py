"""Tests of what the cache keeps, how much memory it uses, and that a hit does not access RocksDB.

Races between the storage and api processes are tested in tests/wire/test_cache.py.
"""

from __future__ import annotations

import mmap
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import psutil
import pytest

from tests.storage.databases import open_engine
from vaultdb import limits
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.storage.db.cache import WRITE_THROUGH_BYTES_MAX, ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.cache import CacheReader

START = AppliedPosition(10, 5)


def shared_cache(capacity_bytes: int = limits.MIB, start: AppliedPosition = START) -> tuple[ValueCache, CacheReader]:
    memory = mmap.mmap(-1, capacity_bytes)
    cache = ValueCache(capacity_bytes, memory)
    cache.begin(start)
    return cache, CacheReader(memory)


def kept(api: CacheReader, keys: Sequence[bytes]) -> int:
    return sum(api.lookup([key], 0, 0) is not None for key in keys)


def test_the_api_reads_a_write_at_once_unless_it_needs_a_later_one() -> None:
    cache, api = shared_cache()
    changes: Changes = {
        b"a": (b"", 6),
        b"ttl": (b"v", 6, 77, 0),
        b"leased": (b"v" * 2_000, 6, 0, 2**64 - 1),
        b"x": None,
    }
    cache.write(changes, AppliedPosition(11, 6))
    assert api.lookup([*changes], 11, 6) == ([*changes.values()], 6, 11)
    assert api.lookup([b"a"], 12, 0) is api.lookup([b"a"], 0, 7) is api.lookup([b"a", b"other"], 0, 0) is None


def test_a_node_without_a_state_does_not_say_that_a_key_is_missing() -> None:
    assert CacheReader(mmap.mmap(-1, limits.MIB)).lookup([b"a"], 0, 0) is None
    cache, api = shared_cache(start=AppliedPosition())
    cache.fill([b"a"], [None])
    assert api.lookup([b"a"], 0, 0) is None


def test_a_large_value_is_cached_when_it_is_read_and_leaves_no_old_one() -> None:
    cache, api = shared_cache()
    largest = bytes(WRITE_THROUGH_BYTES_MAX)
    cache.write({b"k": (largest, 6)}, START)
    assert api.lookup([b"k"], 0, 0) == ([(largest, 6)], 5, 10)
    cache.write({b"k": (largest + b"v", 7)}, START)
    assert api.lookup([b"k"], 0, 0) is None
    cache.fill([b"k"], [(largest + b"v", 7)])
    assert api.lookup([b"k"], 0, 0) == ([(largest + b"v", 7)], 5, 10)


def test_a_lookup_copies_no_more_than_a_message_holds() -> None:
    cache, api = shared_cache(64 * limits.MIB)
    cache.fill([b"k"], [(bytes(limits.MIB), 1)])
    most = limits.MESSAGE_BYTES_MAX // limits.MIB
    assert api.lookup([b"k"] * most, 0, 0) is not None
    assert api.lookup([b"k"] * (most + 1), 0, 0) is None


@pytest.mark.parametrize("capacity_bytes", [0, 20_000, 300_000, 4 * limits.MIB])
def test_a_key_has_its_latest_value_or_none(capacity_bytes: int) -> None:
    """Long keys with a common prefix share buckets here, and some keys and values are too large for the cache."""
    rng, cache = Random(capacity_bytes), ValueCache(capacity_bytes)
    cache.begin(START)
    keys = [b"k" * size for size in (1, 254, 255, 256, 4_103, 70_000)] + [b"k" * 255 + b"%d" % n for n in range(100)]
    truth: dict[bytes, Any] = {}
    for revision in range(1_000):
        value = rng.randbytes(rng.choice([0, 1, 100, 1_024, 1_025, 20_000]))
        key = rng.choice(keys)
        truth[key] = rng.choice([None, (value, revision), (value, revision, 2**62, 0)])
        cache.write({key: truth[key]}, START)
        requested = [key, *rng.sample(keys, 3)]
        found, misses = cache.lookup(requested)
        assert found == [None if position in misses else truth[key] for position, key in enumerate(requested)]
    assert cache.hits > 300 or not capacity_bytes


def test_keys_that_have_room_are_all_kept_and_the_oldest_go_first() -> None:
    """A 100-byte value with a 16-byte key takes 155 bytes in the cache."""
    cache, api = shared_cache()
    keys = [b"key:%012d" % number for number in range(limits.MIB // 155)]
    cache.write(dict.fromkeys(keys, (b"x" * 100, 1)), START)
    assert kept(api, keys) == len(keys)
    newer = [b"new:%012d" % number for number in range(len(keys) // 2)]
    cache.write(dict.fromkeys(newer, (b"x" * 100, 1)), START)
    assert (kept(api, keys[:100]), kept(api, keys[-100:]), kept(api, newer)) == (0, 100, len(newer))
    statistics = cache.statistics()
    assert statistics["entries"] == kept(api, keys + newer) == len(keys + newer) - statistics["evictions"]
    assert 0.99 * limits.MIB < statistics["bytes"] <= statistics["capacity"] == limits.MIB


def test_a_hot_key_hides_its_neighbour_until_the_neighbour_is_read_again() -> None:
    """The two keys have the same checksum. Planted bug: a lookup follows a chain of any length."""
    cache, api = shared_cache()
    cache.write({b"plumless": None}, START)
    for revision in range(100):
        cache.write({b"buckeroo": (b"v", revision)}, START)
    assert kept(api, [b"plumless"]) == 0
    cache.fill([b"plumless"], [None])
    assert kept(api, [b"plumless", b"buckeroo"]) == 2


def test_untouched_pages_take_no_memory_even_after_restarts() -> None:
    before, memory = psutil.Process().memory_info().rss, mmap.mmap(-1, 512 * limits.MIB)
    for _ in range(3):
        cache = ValueCache(len(memory), memory)
        cache.begin(START)
        cache.write({b"a": (b"1", 1)}, START)
    assert psutil.Process().memory_info().rss - before < 30 * limits.MIB


def test_what_was_written_or_read_before_touches_no_rocksdb(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write({b"read": (b"1", 1), b"deleted": (b"1", 1)}, AppliedPosition(1, 1, 0))
    cache = ValueCache(limits.MIB)
    store = CachedStore(engine, cache)
    store.read([b"read", b"absent", b"deleted"])
    store.write({b"written": (b"2", 2), b"deleted": None}, AppliedPosition(2, 2, 0))
    engine.close()  # Any read of RocksDB now fails.
    keys = [b"written", b"deleted", b"read", b"absent"]
    assert store.read(keys) == [(b"2", 2), None, (b"1", 1), None]
    assert (cache.hits, cache.misses) == (4, 3)
    assert store.existing(keys) == [b"written", b"read"]
    with pytest.raises(Exception, match="closed"):
        store.read([b"uncached"])


def test_the_api_learns_when_the_tokens_may_have_changed(tmp_path: Path) -> None:
    """Planted bugs: starting from a snapshot does not count as a change; starting at an older position hides a later
    change.
    """
    applied = AppliedTable(mmap.mmap(-1, mmap.PAGESIZE))
    engine, older = open_engine(tmp_path / "db"), open_engine(tmp_path / "older")
    engine.write({}, AppliedPosition(5, 0, 0))
    store = CachedStore(engine, ValueCache(0), applied=applied)
    store.write({b"a": (b"1", 1)}, AppliedPosition(6, 1, 0))
    assert [applied.are_tokens_current(index) for index in (4, 5)] == [False, True]
    store.write({limits.TOKENS_KEY: (b"1", 2)}, AppliedPosition(7, 2, 0))
    CachedStore(older, ValueCache(0), applied=applied)
    assert [applied.are_tokens_current(index) for index in (6, 7)] == [False, True]
    engine.close()
    older.close()


def test_the_api_finds_collections_and_their_pages_but_never_a_page_as_a_key(tmp_path: Path) -> None:
    cache, api = shared_cache()
    pages, collection = CacheReader(api.memory, of_pages=True), (b"summary", 6, 77, 0, b"root")
    with closing(open_engine(tmp_path)) as engine:
        CachedStore(engine, cache).write({b"a": collection}, AppliedPosition(11, 6), {b"\x02pb": b"page"})
        assert engine.rows([b"\x01a"]) == [bytes.fromhex("0500000000000006 000000000000004d 00000004") + b"rootsummary"]
        assert engine.read([b"a"]) == api.lookup([b"a"], 0, 0)[0] == [collection]
    assert pages.lookup([b"b"], 0, 0)[0] == [(b"page", 0)]
    assert api.lookup([b"b"], 0, 0) is pages.lookup([b"a"], 0, 0) is None
