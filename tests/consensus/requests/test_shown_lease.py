"""Tests of the lease that the leader publishes to its api process in shared memory.

In all tests, cluster.py checks on every outgoing message that no other process learns of a commit before the api.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus.members.administration import TRANSFER
from vaultdb.raft.messages import NOBODY
from vaultdb.raft.state import Role


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


def lease_of(cluster: Cluster) -> Member:
    """Send reads until the leader has a lease, and return the leader."""
    leader = cluster.elect()
    batch = 1_000
    while leader.shown_index() is None:
        batch += 1
        assert batch < 1_100, "it gets no lease"
        leader.submit_read(batch)
        cluster.run(30)
    return leader


def test_a_commit_is_published_to_the_api_first(cluster: Cluster) -> None:
    """Planted bug: the lease is published only at the end of the loop iteration."""
    leader = lease_of(cluster)
    for batch in range(50):
        leader.propose(batch)
        cluster.follower().propose(100 + batch)
        leader.submit_read(200 + batch)
        cluster.step()
        assert leader.shown_index() == leader.raft.commit_index
    assert leader.compared > 100


def test_the_lease_is_withdrawn_before_another_node_may_lead(cluster: Cluster) -> None:
    leader = lease_of(cluster)
    leader.administer(1, TRANSFER, NOBODY)
    cluster.until(lambda: cluster.leader() not in (None, leader))
    assert leader.shown_index() is None


def test_the_lease_of_a_dead_process_expires_before_another_node_leads(cluster: Cluster) -> None:
    """The api keeps using the dead process's lease.

    Planted bug: a follower's promise not to elect another node ends when the connection closes.
    """
    leader = lease_of(cluster)
    leader.kill()
    assert leader.shown_index() is not None
    cluster.until(lambda: any(other.raft.role is Role.LEADER for other in cluster.members if other.is_up))
    assert leader.shown_index() is None


def test_a_starting_process_withdraws_its_predecessors_lease(cluster: Cluster) -> None:
    """Planted bug: the old lease is not withdrawn until the first loop iteration."""
    leader = lease_of(cluster)
    leader.kill()
    leader.start()
    assert leader.shown_index() is None


def test_the_lease_ends_when_reads_or_peer_replies_stop(cluster: Cluster) -> None:
    leader = lease_of(cluster)
    cluster.isolated = {member.node.id for member in cluster.members if member is not leader}
    for batch in range(20):
        leader.submit_read(batch)
        cluster.run(10)
    assert leader.shown_index() is None
    cluster.isolated = set()
    leader = lease_of(cluster)
    cluster.run(1_000)
    assert leader.shown_index() is None


def test_a_single_node_also_publishes_a_lease_of_no_greater_length(tmp_path: Path) -> None:
    """Planted bug: a single node needs no confirmation, so its lease never expires, even after the process has died."""
    cluster = Cluster(1, tmp_path)
    try:
        leader = lease_of(cluster)
        cluster.now_ns += 1_000_000_000
        assert leader.shown_index() is None
    finally:
        cluster.close()


def test_storage_is_sent_all_entries_up_to_the_published_index(cluster: Cluster) -> None:
    """Caught: the first reads after an idle period, which bypass consensus, waited for up to 20 ms."""
    leader = lease_of(cluster)
    leader.is_read = False
    for batch in range(5):
        leader.submit_read(batch)
        cluster.follower().propose(100 + batch)
        cluster.step()
        assert max(leader.entries) == leader.shown_index()
