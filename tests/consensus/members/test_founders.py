"""Tests that a voter counts towards a majority only under a log id that the others have recorded."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.new_log import begin_log, create_log
from vaultdb.consensus.peers.format import decode, encode
from vaultdb.consensus.process import first_membership
from vaultdb.raft.membership import NOBODY_YET
from vaultdb.raft.messages import Append, VoteRequest, VoteResponse
from vaultdb.raft.state import Role


class Stopped(Member):
    def start(self) -> None:
        """A node starts only once the test has given it a log."""
        if self.node.log_dir.exists():
            super().start()


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(3, tmp_path, member=Stopped)) as cluster:
        yield cluster


def found(*members: Member) -> None:
    """Begin the logs of nodes that have answered each other, and start them."""
    logs = {one.node.id: WriteAheadLog(one.node.log_dir, "local", one.node.id, NOBODY_YET) for one in members}
    for member in members:
        with closing(logs[member.node.id]) as log:
            begin_log(log, first_membership(member.node), {node: one.log_id for node, one in logs.items()})
        member.start()


def restore(member: Member) -> None:
    create_log(member.node.log_dir, "local", member.node.id, member.cluster.config.nodes, "ab" * 16, 1)
    member.entries[1] = b""


def wipe(member: Member) -> None:
    member.kill()
    member.wipe()
    found(member)


def write(cluster: Cluster, batch: int) -> None:
    leader = cluster.elect()
    leader.propose(batch)
    cluster.until(lambda: (leader.node.id, batch) in leader.committed_batches())


def assert_no_election(cluster: Cluster) -> None:
    for _ in range(300):
        cluster.step()
        assert all(member.raft.role is not Role.LEADER for member in cluster.members if member.is_up)


def test_a_late_voter_cannot_replace_a_founder_until_it_has_joined(three: Cluster) -> None:
    """Planted bug: a voter without a recorded log id counts."""
    first, second, late = three.members
    found(first, second)
    write(three, 1)
    first.kill()
    three.run(1_000)
    found(late)
    assert_no_election(three)
    assert (second.status()["awaited_founders"], second.status()["lost_founders"]) == ([0], [])
    reason = second.driver.parts.availability.unavailable_reason()
    assert reason.endswith("start node 0")
    assert "recover" not in reason

    first.start()
    three.until(lambda: late.committed_batches() == second.committed_batches())
    first.kill()
    write(three, 2)


def test_only_a_founder_whose_disk_is_gone_calls_for_a_recovery(three: Cluster) -> None:
    first, second, _ = three.members
    found(first, second)
    write(three, 1)
    wipe(first)
    three.run(1_500)
    assert second.status()["lost_founders"] == [0]
    assert "writes may be lost; use `vaultdb recover`" in second.driver.parts.availability.unavailable_reason()


def test_no_write_is_committed_until_every_founder_has_an_entry(three: Cluster) -> None:
    """Otherwise that founder could begin the cluster again with a wiped node. Planted bug: the leader does not wait."""
    found(*three.members)
    three.isolated = {2}
    leader = three.elect()
    leader.propose(1)
    three.run(500)
    assert leader.committed_batches() == []
    assert leader.status()["awaited_founders"] == [2]
    three.isolated = set()
    three.until(lambda: leader.committed_batches() == [(leader.node.id, 1)])


def test_a_founder_that_has_missed_the_roster_does_not_count_a_wiped_one(three: Cluster) -> None:
    """Planted bug: the founders are not written to the log."""
    found(*three.members)
    three.members[2].kill()
    three.elect()
    three.members[1].kill()
    three.members[1].wipe()
    three.members[0].kill()
    found(three.members[1])
    three.members[2].start()
    assert_no_election(three)


def test_a_restored_node_does_not_count_an_empty_one(three: Cluster) -> None:
    """Planted bug: it records whichever log id it sees first."""
    first, second, third = three.members
    for member in three.members:
        restore(member)
    first.start()
    third.start()
    write(three, 1)
    first.kill()
    third.kill()
    third.wipe()
    WriteAheadLog(third.node.log_dir, "local", 2, NOBODY_YET).close()
    second.start()
    third.start()
    assert_no_election(three)
    assert PositionTable(second.log.notes).founders.keys() == {1}


def test_an_unrecorded_voter_neither_campaigns_nor_gets_a_vote_for_an_equal_log(three: Cluster) -> None:
    """It would count its own vote. Planted bugs: it campaigns; its request, as 0.8.0 would send it, is granted."""
    first, second, late = three.members
    found(first, second)
    write(three, 1)
    three.elect().driver.parts.members.reconciler._next_ns = 1 << 60
    found(late)
    late.driver.parts.raft.step(_whole_log(three.elect(), late))
    three.run(100)
    assert late.raft.membership == second.raft.membership
    first.kill()
    for _ in range(200):
        three.step()
        assert late.raft.role is Role.FOLLOWER
    three.network.clear()
    request = VoteRequest(2, 1, second.raft.term + 1, second.raft.last_index, second.raft.last_term, True, False)
    second.receive(encode(late.sender, 1, [request]))
    second.turn()
    assert not [item for *_, frame in three.network for item in decode(frame).items if type(item) is VoteResponse]


def _whole_log(leader: Member, follower: Member) -> Append:
    entries = leader.raft.entries(1, 1 << 20)
    return Append(leader.node.id, follower.node.id, leader.raft.term, 0, 0, 0, entries)


def test_a_released_log_without_ids_counts_every_voter(tmp_path: Path) -> None:
    with closing(Cluster(3, tmp_path)) as cluster:
        cluster.members[2].kill()
        assert not PositionTable(cluster.members[0].log.notes).founders
        write(cluster, 1)


def test_the_founders_leave_the_notes_once_the_roster_is_committed(three: Cluster) -> None:
    """Release 0.8.0 can then read the notes again."""
    found(*three.members)
    write(three, 1)
    three.run(100)
    assert not any(member.driver.parts.members.durable_positions.founders for member in three.members)
