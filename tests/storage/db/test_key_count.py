"""Counting keys by sampling, without a read for each write."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.storage.databases import SMALL
from vaultdb import limits
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.storage.db import key_count
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.key_count import KeyCount
from vaultdb.storage.integrity.scrub import Scrubber


def written(*numbers: int) -> Changes:
    return {b"%d" % number: (b"value", 1) for number in numbers}


def test_keys_are_counted_once_however_often_they_are_written(tmp_path: Path) -> None:
    """Planted bug: the count is RocksDB's estimate, which counts every write until the files are compacted."""
    engine = Engine(tmp_path / "db", SMALL)
    for index in range(1, 20):
        engine.write(written(*range(100)), AppliedPosition(index, index, 0))
        engine.flush()
    engine.write({b"7": None, b"none": None}, AppliedPosition(20, 20, 0))
    assert (engine.keys_estimate(), engine.key_count.is_exact) == (99, True)
    engine.close()


def test_what_was_there_before_is_counted_while_it_changes(tmp_path: Path) -> None:
    """Planted bug: keys that are written during the scrubber's pass are counted twice or not at all."""
    engine = Engine(tmp_path / "db", SMALL)
    engine.write(written(*range(5_000)), AppliedPosition(1, 1, 0))
    engine.flush()
    engine.close()
    engine = Engine(tmp_path / "db", SMALL)
    assert not engine.key_count.is_exact
    scrubber = Scrubber(engine, 1 << 40, DiskSpace(tmp_path, 0), 0)
    rng, expected, now_ns, index = random.Random(1), {*range(5_000)}, 0, 1
    while not engine.key_count.is_complete:
        now_ns, index = scrubber.next_ns, index + 1
        scrubber.advance(now_ns)
        new, gone = rng.randrange(20_000), rng.choice([*expected])
        engine.write(written(new) | {b"%d" % gone: None}, AppliedPosition(index, index, 0))
        expected = (expected | {new}) - {gone}
    assert engine.keys_estimate() == len(expected)
    engine.close()


def test_a_query_has_the_keys_sampled_although_scrubbing_is_off(tmp_path: Path) -> None:
    engine = Engine(tmp_path / "db", SMALL)
    engine.write(written(*range(10)), AppliedPosition(1, 1, 0))
    engine.key_count = count = KeyCount(is_complete=False)
    scrubber = Scrubber(engine, 0, DiskSpace(tmp_path, 0), 0)
    for until_ns, size_bytes in ((0, 0), (1 << 60, 60)):
        count.wanted_until_ns = until_ns
        for _ in range(3):
            scrubber.advance(scrubber.next_ns)
        assert (count.is_complete, count.size_bytes) == (size_bytes > 0, size_bytes)
    engine.close()


def test_only_keys_of_clients_count(tmp_path: Path) -> None:
    """Planted bug: a write or the scrubber's pass counts the internal key that stores the retention rules."""
    engine = Engine(tmp_path / "db", SMALL)
    engine.write(written(1) | {limits.RETENTION_KEY: (b"[]", 1)}, AppliedPosition(1, 1, 0))
    assert (engine.keys_estimate(), engine.key_count.is_exact) == (1, True)
    engine.flush()
    engine.close()
    engine = Engine(tmp_path / "db", SMALL)
    one_pass(engine, tmp_path)
    assert (engine.keys_estimate(), engine.key_count.is_exact) == (1, True)
    engine.close()


def one_pass(engine: Engine, directory: Path) -> None:
    scrubber = Scrubber(engine, 1 << 40, DiskSpace(directory, 0), 0)
    while not scrubber.statistics()["passes_total"]:
        scrubber.advance(scrubber.next_ns)


@pytest.mark.long
def test_few_keys_are_counted_exactly_although_there_were_many(tmp_path: Path) -> None:
    """Planted bug: the count keeps its low sampling rate after a mass deletion, and so misses the few remaining
    keys.
    """
    engine = Engine(tmp_path / "db", SMALL)
    engine.write(written(*range(200_000)), AppliedPosition(1, 1, 0))
    engine.write(dict.fromkeys(written(*range(5, 200_000))), AppliedPosition(2, 2, 0))
    one_pass(engine, tmp_path)
    assert (engine.keys_estimate(), engine.key_count.is_exact) == (5, True)
    engine.close()


@pytest.mark.parametrize("keys", [key_count.SAMPLE_MAX, 200_000])
def test_many_keys_are_estimated(keys: int) -> None:
    """Promise: the count is exact up to SAMPLE_MAX keys. Above that, its error is far below 50%. This test allows ten
    standard errors.
    """
    count = KeyCount(is_complete=True)
    for start in range(0, keys, 1_000):
        count.record_write(written(*range(start, min(start + 1_000, keys))))
    count.record_write(written(*range(0, keys, 2)))
    assert count.is_exact == (keys == key_count.SAMPLE_MAX)
    assert abs(len(count) - keys) <= (0 if count.is_exact else keys / 9)
    count.record_write(dict.fromkeys(written(*range(keys))))
    assert len(count) == 0
