"""The lease that consensus shows to the api."""

from __future__ import annotations

from vaultdb.wire.lease import SharedLeaderLease


def test_the_api_sees_what_consensus_told_last_until_the_lease_ends() -> None:
    memory = bytearray(4096)
    consensus, api = SharedLeaderLease(memory), SharedLeaderLease(memory)
    assert api.index(1) is None
    consensus.publish(100, 7)
    assert (api.index(99), api.index(100)) == (7, None)
    consensus.publish(100, 8)
    assert api.index(99) == 8
    consensus.publish(0, 9)
    assert api.index(1) is None
    consensus.publish(200, 9)
    assert api.index(99) == 9


def test_a_process_that_starts_withdraws_its_predecessors_lease() -> None:
    """Caught: it took zero for what it had told already."""
    memory = bytearray(4096)
    SharedLeaderLease(memory).publish(100, 7)
    SharedLeaderLease(memory).publish(0, 0)
    assert SharedLeaderLease(memory).index(1) is None
