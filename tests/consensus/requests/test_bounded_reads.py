"""Tests of bounded reads, which are served locally while a confirmed read index is recent enough, or else refused."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus.requests.reads import PendingReads
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.wire import ipc


class PartitionedCluster(Cluster):
    """A cluster that drops frames between the sides of a partition, without closing any connection."""

    sides: tuple[set[NodeId], ...] = ()

    def is_cut(self, src: NodeId, dst: NodeId) -> bool:
        return super().is_cut(src, dst) or any((src in side) != (dst in side) for side in self.sides)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PartitionedCluster]:
    cluster = PartitionedCluster(3, tmp_path)
    yield cluster
    cluster.close()


def submit_read(member: Member, batch: int, max_staleness_ms: int) -> list[ipc.ToApi]:
    """Submit a bounded read, run one loop iteration, and return the replies so far."""
    member.submit_read(batch, max_staleness_ms)
    member.turn()
    return member.answers_to(batch)


def test_the_first_read_waits_for_a_leader_and_later_ones_are_local(cluster: PartitionedCluster) -> None:
    cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    cluster.run(100)
    assert submit_read(follower, 2, 500) == []
    cluster.run(50)
    [answer] = follower.answers_to(2)
    index = answer.index
    assert index >= max(index for index, payload in follower.entries.items() if payload)
    assert 0 <= answer.age_ms <= 50
    cluster.network.clear()
    cluster.now_ns += 100 * NS_PER_MS
    [answer] = submit_read(follower, 3, 500)
    assert answer.index == index
    assert 100 <= answer.age_ms <= 200
    assert not cluster.network  # the index is recent enough, so no message was sent


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_node_that_is_cut_off_answers_until_its_last_confirmation_is_too_old(
    cluster: PartitionedCluster, role: str
) -> None:
    """An isolated leader still considers itself the leader for a while.

    Planted bugs: measuring the age from the last heartbeat received; a leader that always treats its own commit index
    as fresh.
    """
    leader = cluster.elect()
    node = leader if role == "leader" else cluster.follower()
    for batch in range(1, 4):
        submit_read(node, batch, 300)
        cluster.run(100)
    cluster.isolated = {node.node.id}
    answers = []
    for batch in range(10, 60):
        requested_ns = cluster.now_ns
        submit_read(node, batch, 300)
        answers.append((requested_ns, batch))
        cluster.step()
    cluster.run(500)
    kinds = [node.answers_to(batch)[0] for _, batch in answers]
    assert type(kinds[0]) is ipc.ReadState
    assert kinds[-1].code == "too_stale"
    last = max(n for n, answer in enumerate(kinds) if type(answer) is ipc.ReadState)
    assert all(type(answer) is ipc.Rejected for answer in kinds[last + 1 :])
    assert kinds[last].age_ms <= 300
    assert last <= 40


def test_a_read_is_refused_as_soon_as_a_reply_would_be_too_late(cluster: PartitionedCluster) -> None:
    leader = cluster.elect()
    cluster.isolated = {leader.node.id}
    assert submit_read(leader, 1, 100) == []
    cluster.run(160)  # includes the interval between timeout checks
    [answer] = leader.answers_to(1)
    assert (answer.code, answer.retry_after_s) == ("too_stale", 1)


def test_without_a_known_leader_it_is_refused_at_once(cluster: PartitionedCluster) -> None:
    [answer] = submit_read(cluster.members[0], 1, 1000)
    assert answer.code == "too_stale"


def test_time_spent_suspended_counts_towards_staleness(cluster: PartitionedCluster) -> None:
    """The node's tick clock stopped during the suspend, while the clocks of the other nodes kept running."""
    cluster.elect()
    follower = cluster.follower()
    submit_read(follower, 1, 500)
    cluster.run(100)
    follower.boot_offset_ns = 60 * NS_PER_S
    assert submit_read(follower, 2, 500) == []


def test_steady_reads_renew_the_index_and_never_wait(cluster: PartitionedCluster) -> None:
    cluster.elect()
    follower = cluster.follower()
    submit_read(follower, 1, 200)
    cluster.run(50)
    for batch in range(2, 60):
        [answer] = submit_read(follower, batch, 200)
        assert answer.age_ms <= 150
        cluster.run(20)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_staleness_is_never_understated(tmp_path: Path, seed: int) -> None:
    """The read index covers every entry that was committed anywhere longer ago than the reported age.

    The test partitions any leader into a minority, alone or with a follower, and delivers delayed frames.

    Planted bug: returning the commit index that the node knows, with the time since the leader's last message as its
    age.
    """
    cluster = PartitionedCluster(5, tmp_path, seed)
    cluster.elect()
    rng, batch, answered = cluster.rng, 0, 0
    committed: list[tuple[int, int]] = []
    """Pairs of a time and the highest commit index at that time."""
    origins: dict[int, Member] = {}
    for _ in range(25):
        kept = list(cluster.network)
        leader = cluster.leader()
        others = rng.sample(range(5), rng.choice((1, 2)))
        with_leader = {leader.node.id, others[0]} if leader is not None else set(others)
        cluster.sides = () if rng.random() < 0.4 else (with_leader,)
        for _ in range(rng.randrange(2, 40)):
            batch += 2
            rng.choice(cluster.members).propose(batch)
            origin = rng.choice(cluster.members)
            origin.submit_read(batch + 1, rng.choice((30, 200, 1000, 5000)))
            origins[batch + 1] = origin
            cluster.step()
            committed.append((cluster.now_ns, max(member.raft.commit_index for member in cluster.members)))
            for number, member in list(origins.items()):
                for answer in member.answers_to(number):
                    del origins[number]
                    if type(answer) is ipc.ReadState:
                        answered += 1
                        before = cluster.now_ns - (answer.age_ms + 10) * NS_PER_MS
                        assert answer.index >= max((index for at, index in committed if at < before), default=0)
        cluster.network += kept
    assert answered > 100
    cluster.close()


def test_no_background_refresh_is_sent_while_a_request_is_in_flight() -> None:
    reads = PendingReads(wait_ms=100, retry_ms=30, first_context=1)
    reads.refresh()
    assert reads.wants_context
    context = reads.open_context(0, 7)
    reads.refresh()
    assert not reads.wants_context
    assert reads.opened_at(context) == 7
    assert reads.confirmed(context) == []
    reads.refresh()
    assert reads.wants_context
