"""Tests that the leader waits for other nodes' proposals only if batching is worthwhile, and never for long."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus.requests.group_commit import WAIT_NS_MAX
from vaultdb.consensus.timers import NEVER
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.codec import pack

ONE = pack([[1, [1, [b"k", b"v"]]]])
SEVERAL = pack([[number, [1, [b"k", b"v"]]] for number in range(4)])
_batches = itertools.count(1)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Return a five-node cluster whose leader has measured a cost of 3 ms per entry."""
    cluster = Cluster(5, tmp_path)
    leader = cluster.elect()
    leader.turn_ms = 3
    in_turn(cluster, [leader] * 30)
    yield cluster
    cluster.close()


def in_turn(cluster: Cluster, members: Iterable[Member], payload: bytes = SEVERAL, queued: bool = False) -> list[int]:
    """Propose from each member at 1 ms intervals, and return the total number of new entries after each proposal."""
    leader = cluster.leader()
    assert leader is not None
    before, counts = leader.raft.last_index, []
    for member in members:
        member.propose(next(_batches), payload=payload, queued=queued)
        cluster.step(1)
        counts.append(leader.raft.last_index - before)
    return counts


def all_at_once(cluster: Cluster, payload: bytes = SEVERAL) -> None:
    for member in cluster.members:
        member.propose(next(_batches), payload=payload)
    for _ in range(WAIT_NS_MAX // NS_PER_MS + 2):
        cluster.step(1)
        if not any(len(member.driver.parts.requests.router) for member in cluster.members):
            return
    pytest.fail("the proposals were not committed")


def crowded(cluster: Cluster) -> Member:
    """Write through all nodes concurrently, and return the leader."""
    all_at_once(cluster)
    leader = cluster.leader()
    assert leader is not None
    return leader


def test_nodes_that_wrote_together_share_the_next_entry(cluster: Cluster) -> None:
    """Planted bug: the leader never waits."""
    crowded(cluster)
    for _ in range(3):
        assert in_turn(cluster, cluster.members) == [0, 0, 0, 0, 1]


def test_a_client_that_writes_alone_through_all_nodes_never_waits(cluster: Cluster) -> None:
    """Planted bug: the leader waits for all nodes that have written recently."""
    assert in_turn(cluster, cluster.members * 2) == [*range(1, 11)]


def test_the_wait_ends_if_the_others_send_nothing_and_is_not_repeated(cluster: Cluster) -> None:
    leader = crowded(cluster)
    before = leader.raft.last_index
    assert in_turn(cluster, [leader]) == [0]
    for _ in range(WAIT_NS_MAX // NS_PER_MS):
        assert leader.driver.wakes_at_ns != NEVER
        cluster.step(1)
    assert leader.raft.last_index == before + 1
    cluster.step(WAIT_NS_MAX // NS_PER_MS)
    assert in_turn(cluster, [leader] * 2) == [1, 2]


@pytest.mark.parametrize("is_contended", [False, True])
def test_single_writes_wait_for_each_other_only_while_cpu_time_is_short(cluster: Cluster, is_contended: bool) -> None:
    cluster.leader().driver.parts.requests.router.group_commit.is_contended = is_contended
    assert in_turn(cluster, cluster.members, ONE) == [1, 2, 3, 4, 5], "a lone client never waits"
    all_at_once(cluster, ONE)
    assert in_turn(cluster, cluster.members, ONE)[-1] == (1 if is_contended else 5)


def test_a_quick_leader_does_not_wait(cluster: Cluster) -> None:
    leader = crowded(cluster)
    leader.turn_ms = 0
    for _ in range(40):
        all_at_once(cluster)
    assert in_turn(cluster, cluster.members) == [1, 2, 3, 4, 5]


def test_a_few_clients_do_not_wait_for_each_other(cluster: Cluster) -> None:
    """Planted bug: counting only origin nodes, which slows fast clients to the pace of a slow one."""
    all_at_once(cluster, ONE)
    assert in_turn(cluster, cluster.members, ONE) == [1, 2, 3, 4, 5]


def test_six_writes_in_flight_are_worth_a_wait(cluster: Cluster) -> None:
    cluster.members[0].propose(next(_batches), payload=ONE)
    all_at_once(cluster, ONE)
    assert in_turn(cluster, cluster.members, ONE) == [0, 0, 0, 0, 1]


def test_a_queued_proposal_ends_the_wait(cluster: Cluster) -> None:
    """A single client can have many queued writes in flight, and would end up waiting for its own next writes."""
    leader = crowded(cluster)
    assert in_turn(cluster, [leader]) == [0]
    assert in_turn(cluster, [leader], queued=True) == [1]


def test_a_proposal_does_not_wait_behind_collected_writes(cluster: Cluster) -> None:
    leader = crowded(cluster)
    assert in_turn(cluster, [leader] * 2, queued=True) == [1, 1]
    assert in_turn(cluster, [leader]) == [1]


def test_large_proposals_do_not_wait(cluster: Cluster) -> None:
    crowded(cluster)
    assert in_turn(cluster, cluster.members, pack([[1, [1, [b"k", bytes(100_000)]]]])) == [1, 2, 3, 4, 5]


def test_proposals_that_wait_when_the_leader_dies_are_committed_once(cluster: Cluster) -> None:
    leader, follower = crowded(cluster), cluster.follower()
    before = follower.committed_batches()
    assert in_turn(cluster, [follower]) == [0]
    leader.kill()
    cluster.elect()
    cluster.run(200)
    assert [origin for origin, _ in follower.committed_batches()[len(before) :]] == [follower.node.id]
