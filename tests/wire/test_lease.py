"""The lease that consensus publishes for the api."""

from __future__ import annotations

from vaultdb.wire.lease import WANTED_US, SharedLease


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
