"""The lease that consensus publishes for the api."""

from __future__ import annotations

from functools import partial
from itertools import count, product

import pytest

from tests.interruption import interrupted
from vaultdb.runtime.supervisor_link import LEASE_BYTES
from vaultdb.wire import lease as lease_module
from vaultdb.wire.lease import RANGES_MAX, WANTED_US, SharedLease


def waits(lease: SharedLease, key: bytes, applied_index: int = 5) -> bool:
    return not lease.are_current([key], [(b"v", 1)], applied_index)


def with_ranges(*ranges: tuple[bytes, bytes]) -> SharedLease:
    """Return a lease in which the entries from index 6 on delete `ranges`."""
    lease = SharedLease(bytearray(4096))
    for index, (start, end) in enumerate(ranges, 6):
        lease.mark_range(start, end, index)
    return lease


def test_the_api_sees_what_consensus_published_last_until_the_lease_ends() -> None:
    memory = bytearray(4096)
    consensus, api = SharedLease(memory), SharedLease(memory)
    assert api.index(1) is None
    consensus.publish(100, 7, 6)
    assert (api.index(99), api.index(100), api.committed) == (7, None, 6)
    consensus.publish(100, 8, 8)
    assert api.index(99) == 8
    consensus.withdraw()
    assert api.index(1) is None


def test_a_lease_is_wanted_for_a_while_after_a_read() -> None:
    lease = SharedLease(bytearray(4096))
    assert not lease.is_wanted(1)
    lease.record_read(5)
    assert (lease.is_wanted(4 + WANTED_US), lease.is_wanted(5 + WANTED_US)) == (True, False)


def test_a_range_delays_its_own_keys_until_it_is_applied() -> None:
    lease, keys = with_ranges((b"b", b"d"), (b"x", b"")), [b"a", b"b", b"c", b"d", b"z"]
    delayed = [[key for key in keys if waits(lease, key, applied_index)] for applied_index in (5, 6, 7)]
    assert delayed == [[b"b", b"c", b"z"], [b"z"], []]


def test_missing_and_expiring_keys_wait_outside_a_range_too() -> None:
    for value in (None, (b"v", 1, 9_000, 0), (b"v", 1, 0, 7)):
        assert not with_ranges((b"b", b"d")).are_current([b"a"], [value], 5)


def test_long_bounds_cover_their_whole_range() -> None:
    keys = [b"k" * size + last for size in (125, 126, 127, 128, 300) for last in (b"", b"\0", b"a", b"\xff")]
    for start, end in product(keys, keys):
        lease = with_ranges((start, end))
        assert all(waits(lease, key) for key in keys if start <= key < end)
        assert not waits(lease, b"other")


@pytest.mark.sources
def test_a_range_stays_covered_at_every_step_of_reusing_its_slot() -> None:
    lease, seen = with_ranges((b"a", b"b"), *[(b"x", b"y")] * (RANGES_MAX - 1)), set()
    interrupted(partial(lease.mark_range, b"x", b"y", 20), lease_module, lambda: seen.add(waits(lease, b"a")))
    assert seen == {True}
    assert not waits(lease, b"a", applied_index=6)


@pytest.mark.sources
def test_a_read_waits_if_the_slot_of_its_range_is_reused_at_any_step() -> None:
    """Planted bug: the floor is read before the ranges."""

    def waits_with_reuse_at(instruction: int) -> bool:
        lease, instructions = with_ranges((b"a", b"b"), *[(b"x", b"y")] * (RANGES_MAX - 1)), count()

        def between() -> None:
            if next(instructions) == instruction:
                lease.mark_range(b"x", b"y", 20)

        return interrupted(partial(waits, lease, b"a"), lease_module, between)

    assert all(map(waits_with_reuse_at, range(150)))


def test_a_large_write_delays_few_other_keys() -> None:
    lease = SharedLease(bytearray(LEASE_BYTES))
    lease.mark([b"bulk/%07d" % number for number in range(5_000)], 6)
    assert sum(waits(lease, b"data/%07d" % number) for number in range(10_000)) < 150
