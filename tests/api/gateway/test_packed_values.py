"""A key only ever returns a value that was stored for it, even after collisions and overwritten records."""

from __future__ import annotations

from random import Random
from typing import Any
from zlib import crc32

import pytest

from vaultdb.api.gateway.cache.packed_values import PackedValues


def versioned_of(generator: Random) -> Any:
    value, revision = generator.randbytes(generator.choice([0, 1, 30, 31, 400])), generator.randrange(1, 2**56)
    return generator.choice([None, (value, revision), (value, revision, 2**62, 0), (value, revision, 0, 2**63 - 1)])


@pytest.mark.parametrize("capacity_bytes", [1, 100, 700, 5_000, 100_000])
def test_a_key_gets_what_was_put_for_it_at_that_index(capacity_bytes: int) -> None:
    """Planted bug: keys are not compared."""
    generator, packed = Random(capacity_bytes), PackedValues(capacity_bytes)
    keys = [generator.randbytes(generator.randint(1, 12)) for _ in range(capacity_bytes // 50 + 3)]
    put: dict[tuple[bytes, int], Any] = {}
    hits = 0
    for index in range(30_000):
        key = generator.choice(keys)
        put[key, index] = versioned_of(generator)
        packed.put(key, index, put[key, index])
        for asked in (key, generator.choice(keys)):
            if (found := packed.get(asked, crc32(asked))) is not None:
                assert found[1] == put[asked, found[0]]
                hits += 1
    assert hits > 5_000 or capacity_bytes <= 100
    assert packed.size_bytes <= max(capacity_bytes, 100)


def test_a_value_that_looks_like_a_record_is_not_taken_for_the_one_that_it_overwrote() -> None:
    """Planted bug: a record counts as there after the ring has come round."""
    packed = PackedValues(700)
    packed.put(b"a", 1, (b"x" * 10, 1))
    packed.put(b"k", 1, (b"true", 1))
    lookalike = packed._ring[: packed._next % packed._ring_bytes].replace(b"true", b"fake").partition(b"a")[2]
    for _ in range(20):  # until it is accepted; it fits only at the beginning
        packed.put(b"b", 2, (lookalike.ljust(590), 2))
    assert packed.get(b"b", crc32(b"b")) is not None
    assert packed.get(b"k", crc32(b"k")) is None


def test_keys_with_one_checksum_keep_their_own_values() -> None:
    keys = [b"plumless", b"buckeroo"]
    assert crc32(keys[0]) == crc32(keys[1])
    packed = PackedValues(1 << 16)
    packed.put(keys[0], 1, (keys[0], 1))
    assert packed.get(keys[1], crc32(keys[1])) is None
    packed.put(keys[1], 1, (keys[1], 1))
    assert [packed.get(key, crc32(key)) for key in keys] == [(1, (key, 1)) for key in keys]
