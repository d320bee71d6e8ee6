"""Tests of what the cleaner keeps in the cache, and of its bounds. Its races are tested in tests/wire/test_cache.py."""

from __future__ import annotations

import pytest

from tests.storage.db.test_cache import START, kept, shared_cache
from vaultdb import limits
from vaultdb.kv.machine import Changes
from vaultdb.storage.background import NEVER_NS
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cache_cleaner import CacheCleaner

VALUE = (bytes(100), 1)


def appended(cache: ValueCache) -> int:
    return cache.statistics()["entries"] + cache.evictions


def clean(cleaner: CacheCleaner, cache: ValueCache) -> int:
    """Run the cleaner until it has no work, and return the number of records that it has copied."""
    start = appended(cache)
    for _ in range(1_000):
        before = appended(cache)
        if cleaner.next_ns == NEVER_NS:
            return before - start
        cleaner.advance(0)
        assert appended(cache) - before <= limits.STEP_ROWS
    raise AssertionError("the cleaner does not stop")


@pytest.mark.parametrize("churn", ["overwrites", "deletions", "pages"])
def test_live_values_outlast_three_laps_of_dead_ones(churn: str) -> None:
    cache, api = shared_cache()
    cleaner, copies = CacheCleaner(cache), 0
    live: Changes = {b"limit%d" % number: VALUE for number in range(2_000)}
    live |= {b"k" * 300: (b"v", 2, 77, 0), b"plumless": (b"summary", 3, 0, 9, b"root"), b"buckeroo": (b"", 4)}
    cache.write(dict.fromkeys(live, (b"old", 1)), START)
    cache.write(live, START)
    for turn in range(3 * limits.MIB // 4_000):
        if churn == "pages":
            cache.add_pages([(b"limit%d" % turn, bytes(4_000))])
        cache.write(
            {"overwrites": {b"quote": (bytes(4_000), turn)}, "deletions": {b"%4000d" % turn: None}}.get(churn, {}),
            START,
        )
        copies += clean(cleaner, cache)
    assert api.lookup([*live], 0, 0) == ([*live.values()], 5, 10)
    assert copies <= 7 * len(live)
    assert cache.hits == cache.misses == 0


@pytest.mark.parametrize("share", [0.004, 0.51, 1])
def test_a_cache_that_is_full_of_live_values_copies_nothing(share: float) -> None:
    """Each record takes `share` of a segment. The larger ones leave half of the ring empty, which no copying frees."""
    cache, api = shared_cache()
    cleaner = CacheCleaner(cache)
    for number in range(int(50 / share)):
        cache.fill([b"%7d" % number], [(bytes(int(share * api.segment_bytes) - 30), 1)])
        assert clean(cleaner, cache) == 0
    assert cache.evictions > 0


def test_a_record_is_live_only_if_a_lookup_finds_it_first() -> None:
    cache, _ = shared_cache()
    cache.write(dict.fromkeys([b"same", b"changed", b"deleted", b"grown", b"plumless"], VALUE), START)
    cache.add_pages([(b"same", b"page"), (b"address", b"page")])
    cache.write({b"changed": VALUE, b"deleted": None, b"grown": (bytes(limits.MIB), 2)}, START)
    for _ in range(20):
        cache.write({b"buckeroo": None}, START)
        neighbour = [b"plumless"] * kept(cache.reader, [b"plumless"])
        assert cache.reader.live_keys(*cache.uncleaned[0]) == [b"same", *neighbour, b"changed"]


def test_the_cleaner_waits_for_a_hidden_cache_and_recovers_from_being_overtaken() -> None:
    cache, api = shared_cache()
    cleaner = CacheCleaner(cache)
    for turn in range(600):
        cache.write({b"quote": (bytes(4_000), turn), b"key%d" % turn: VALUE}, START)
        if turn > 300:
            clean(cleaner, cache)
        cache.hide()
        assert cleaner.next_ns == NEVER_NS
    cache.write({}, START)
    assert kept(api, [b"key0"]) == 0
    assert kept(api, [b"key%d" % turn for turn in range(100, 600)]) == 500
