"""Tests of full disks.

Writes are refused with status 507, everything else keeps working, and the nodes recover without an operator.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import structs

from tests.consensus.cluster import Cluster, Member
from vaultdb import limits
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.peers.format import Forward, Offer, PeerItem, SpaceReport
from vaultdb.raft.messages import Append, Entry, EntryKind, InstallSnapshot, NodeId
from vaultdb.raft.state import Role
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.wire import ipc

RESERVE = 64 * limits.MIB
"""The default of disk.reserve_bytes."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    cluster.elect()
    cluster.run(200)
    yield cluster
    cluster.close()


class ForwardCounter:
    """Counts the Forward messages that the nodes send after this object is created."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.total = 0
        send = Member.send

        def counted(member: Member, peer: NodeId, item: PeerItem) -> None:
            self.total += isinstance(item, Forward)
            send(member, peer, item)

        monkeypatch.setattr(Member, "send", counted)


def disk_space_of(member: Member, free_bytes: int) -> DiskSpaceMonitor:
    member.disk_free_bytes = free_bytes
    return DiskSpaceMonitor(member.node.id, member, member, RESERVE)


def append(term: int, *entries: tuple[int, EntryKind]) -> Append:
    """Return an Append whose entries have the given (term, kind) pairs."""
    listed = [Entry(entry_term, index, kind, b"") for index, (entry_term, kind) in enumerate(entries, 1)]
    return Append(1, 0, term, 0, 0, 0, listed)


def kinds(item: PeerItem | None) -> list[tuple[int, int]]:
    assert isinstance(item, Append)
    return [(entry.term, entry.kind) for entry in item.entries]


def refusals(member: Member, batch: int) -> list[str]:
    return [answer.code for answer in member.answers_to(batch) if type(answer) is ipc.Rejected]


def test_a_leader_with_a_full_disk_transfers_leadership(cluster: Cluster) -> None:
    """Writes through other nodes wait for the new leader, while the full node immediately refuses its own writes.

    Planted bug: transferring leadership to a full node.
    """
    leader = cluster.leader()
    assert leader is not None
    full, other = (member for member in cluster.members if member is not leader)
    full.disk_free_bytes = 0
    cluster.run(200)
    leader.disk_free_bytes = 0
    leader.propose(0)
    other.propose(1)
    cluster.run(300)
    leader.propose(2)
    cluster.run(50)
    assert other.raft.role is Role.LEADER
    assert refusals(leader, 2) == ["insufficient_storage"]
    assert refusals(other, 1) != ["unavailable"]


def test_with_all_disks_full_writes_are_refused_and_reads_continue(cluster: Cluster) -> None:
    """Reads also work after the leader has died. Writes resume automatically once there is space.

    Planted bugs: a full follower also rejects empty entries, so the next leader never commits in its term and serves no
    reads; a full node never rechecks its disk.
    """
    follower = cluster.follower()
    follower.propose(1)
    cluster.run(100)
    for member in cluster.members:
        member.disk_free_bytes = RESERVE // 2 - 1
    cluster.run(200)
    for member in cluster.members:
        member.propose(2)
    cluster.run(50)
    assert [refusals(member, 2) for member in cluster.members] == [["insufficient_storage"]] * 3
    first = cluster.leader()
    assert first is not None
    first.kill()
    second = cluster.elect()
    second.submit_read(3)
    cluster.run(300)
    assert [type(answer) for answer in second.answers_to(3)] == [ipc.ReadState]
    for member in cluster.members:
        member.disk_free_bytes = 2 * RESERVE
    first.start()
    cluster.run(500)
    cluster.members[0].propose(4)
    cluster.run(300)
    for member in cluster.members:
        assert member.committed_batches() == [(follower.node.id, 1), (0, 4)]


def test_a_full_follower_falls_behind_and_comes_back(cluster: Cluster) -> None:
    leader, follower = cluster.leader(), cluster.follower()
    assert leader is not None
    follower.disk_free_bytes = RESERVE // 2 - 1
    cluster.run(200)
    term = leader.raft.term
    for batch in range(10):
        leader.propose(batch)
        cluster.run(100)
    assert follower.committed_batches() == []
    assert len(leader.committed_batches()) == 10
    # This is enough to replicate, but not to accept writes, which would soon fill the disk again.
    follower.disk_free_bytes = RESERVE
    cluster.run(500)
    follower.propose(20)
    cluster.run(50)
    assert follower.committed_batches() == leader.committed_batches()
    assert refusals(follower, 20) == ["insufficient_storage"]
    follower.disk_free_bytes = 2 * RESERVE
    cluster.run(200)
    follower.propose(21)
    cluster.run(100)
    assert (follower.node.id, 21) in leader.committed_batches()
    assert leader.raft.term == term


def test_a_leader_does_not_propose_if_too_few_nodes_have_space(cluster: Cluster) -> None:
    """The outcome of such a write would be unknown. Planted bug: the leader checks only its own disk."""
    leader = cluster.leader()
    assert leader is not None
    followers = [member for member in cluster.members if member is not leader]
    for member in followers:
        member.disk_free_bytes = 0
    cluster.run(200)
    leader.propose(1)
    cluster.run(50)
    assert refusals(leader, 1) == ["insufficient_storage"]
    assert leader.raft.uncommitted_bytes == 0
    followers[0].disk_free_bytes = 2 * RESERVE
    cluster.run(200)
    leader.propose(2)
    cluster.run(100)
    assert leader.committed_batches() == [(leader.node.id, 2)]


def test_a_full_disk_is_announced_on_a_new_connection(cluster: Cluster) -> None:
    follower = cluster.follower()
    follower.disk_free_bytes = 0
    follower.kill()
    cluster.run(300)
    follower.start()
    cluster.run(300)
    leader = cluster.leader()
    assert leader is not None
    for member in cluster.members:
        if member not in (leader, follower):
            member.kill()
    cluster.run(100)
    leader.propose(1)
    cluster.run(50)
    assert refusals(leader, 1) == ["insufficient_storage"]


def test_writes_pending_during_a_handover_are_written_by_the_next_leader(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bugs: returning the proposal to its origin, which forwards it repeatedly; refusing it for lack of space
    once another node leads.
    """
    leader, other = cluster.leader(), cluster.follower()
    assert leader is not None
    followers = [member for member in cluster.members if member is not leader]
    for member in followers:
        member.syncs = False
    leader.propose(0)
    cluster.run(50)
    leader.disk_free_bytes = 0
    cluster.run(110)
    forwards = ForwardCounter(monkeypatch)
    other.propose(1)
    cluster.run(150)
    assert (leader.raft.role, other.answers_to(1)) == (Role.LEADER, [])
    assert forwards.total == 1
    for member in followers:
        member.syncs = True
    cluster.run(500)
    assert cluster.leader() in followers
    assert refusals(other, 1) == []
    assert other.committed_batches() == [(leader.node.id, 0), (other.node.id, 1)]


@pytest.mark.long
def test_a_full_leader_without_a_successor_refuses_proposals(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The only voter with free space does not catch up.

    Planted bug: always replying that another node should be tried. The proposal then bounces back and forth in every
    iteration, and is never refused.
    """
    leader = cluster.leader()
    assert leader is not None
    slow, full = (member for member in cluster.members if member is not leader)
    slow.syncs = False
    leader.propose(0)
    cluster.run(50)
    full.disk_free_bytes = 0
    cluster.run(200)
    leader.disk_free_bytes = 0
    cluster.run(200)
    forwards = ForwardCounter(monkeypatch)
    prompt = 0
    for batch in range(1, 51):
        slow.propose(batch)
        cluster.run(100)
        prompt += len(refusals(slow, batch))
    cluster.run(1_500)
    assert leader.raft.role is Role.LEADER
    assert [refusals(slow, batch) for batch in range(1, 51)] == [["insufficient_storage"]] * 50
    assert prompt >= 35  # between transfer attempts, proposals are refused immediately
    assert forwards.total <= 60


def test_a_follower_not_known_to_match_is_not_chosen_as_successor(cluster: Cluster) -> None:
    """Planted bug: attempting a transfer to that node, which delays proposals needlessly."""
    leader = cluster.leader()
    assert leader is not None
    slow, full = (member for member in cluster.members if member is not leader)
    slow.syncs = False
    leader.propose(0)
    full.disk_free_bytes = 0
    cluster.run(200)
    leader.driver.housekeeping.on_connection(slow.node.id, connected=True)
    leader.disk_free_bytes = 0
    cluster.run(150)
    slow.propose(1)
    cluster.run(20)
    assert refusals(slow, 1) == ["insufficient_storage"]


def test_a_stalled_leader_is_not_retried_in_every_loop_iteration(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's disk has stalled, and no other node can take over.

    Planted bugs: a refused proposal is forwarded again immediately, so the timeout check never finds it parked; the
    leader retries the transfer without a pause, and so holds forwarded proposals indefinitely.
    """
    leader = cluster.leader()
    assert leader is not None
    others = [member for member in cluster.members if member is not leader]
    for member in others:
        member.syncs = False
    leader.propose(0)
    cluster.run(50)
    leader.hang_disk(2_000)
    forwards = ForwardCounter(monkeypatch)
    others[0].propose(1)
    wait_ms = leader.node.config.api.leader_wait_ms
    cluster.run(wait_ms + 1_500)  # allow for the last transfer attempt
    assert leader.raft.role is Role.LEADER
    assert refusals(others[0], 1) == ["unavailable"]
    assert 0 < forwards.total <= wait_ms // 100 + 5


def test_a_lost_space_report_is_resent(cluster: Cluster) -> None:
    """Planted bug: a node reports its disk space only when the state changes."""
    leader, follower = cluster.leader(), cluster.follower()
    assert leader is not None
    follower.disk_free_bytes = 0
    cluster.run(200)
    cluster.isolated.add(follower.node.id)
    follower.disk_free_bytes = 2 * RESERVE
    cluster.run(200)
    cluster.isolated.clear()
    for member in cluster.members:
        if member not in (leader, follower):
            member.disk_free_bytes = 0
    cluster.run(1_200)
    leader.propose(1)
    cluster.run(100)
    assert leader.committed_batches() == [(leader.node.id, 1)]


def test_the_space_report_of_a_peer_is_dropped_with_its_connection(cluster: Cluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    gone, full = (member for member in cluster.members if member is not leader)
    for member in (gone, full):
        member.disk_free_bytes = 0
    cluster.run(200)
    gone.kill()
    cluster.run(20)
    assert leader.status()["disk_full"] is False
    leader.disk_free_bytes = RESERVE  # it remains the leader, and has space
    assert leader.driver.parts.disk.space.full == {full.node.id}


def test_reads_continue_after_a_leader_change_among_full_nodes(cluster: Cluster) -> None:
    """The leader has space, but the entries that its followers dropped precede its no-op.

    Planted bug: a full node accepts no commands at all.
    """
    leader = cluster.leader()
    assert leader is not None
    for member in cluster.members:
        if member is not leader:
            member.disk_free_bytes = RESERVE // 2 - 1
            cluster.isolated.add(member.node.id)
    leader.propose(0)
    cluster.run(150)  # the leader appends it before it learns of the full disks
    cluster.isolated.clear()
    last_index = leader.raft.last_index
    assert leader.raft.commit_index < last_index
    leader.kill()
    leader.start()
    # Without this node, the other follower cannot win an election.
    next(member for member in cluster.members if member is not leader).kill()
    cluster.until(lambda: cluster.leader() is leader)
    leader.submit_read(9)
    cluster.run(500)
    assert [type(answer) for answer in leader.answers_to(9)] == [ipc.ReadState]
    assert leader.raft.commit_index > last_index


def test_reads_continue_on_the_first_node_to_see_the_full_disk(cluster: Cluster) -> None:
    """A disk shared by all nodes fills up while writes are in flight. The node that notices first drops entries that
    the others commit, and receives them once the cluster refuses new writes.

    Planted bug: it also rejects these entries below a quarter of the reserve, so its storage never reaches the read
    index.
    """
    leader, first = cluster.leader(), cluster.follower()
    assert leader is not None
    first.disk_free_bytes = 12 * limits.MIB
    cluster.run(110)
    leader.propose(1)
    cluster.run(100)
    assert (leader.committed_batches(), first.committed_batches()) == ([(leader.node.id, 1)], [])
    for member in cluster.members:
        member.disk_free_bytes = 12 * limits.MIB
    cluster.until(lambda: first.committed_batches() == leader.committed_batches())
    first.submit_read(2)
    cluster.run(100)
    [index] = [answer.index for answer in first.answers_to(2)]
    assert index <= max(first.entries)


def test_a_full_node_that_falls_behind_reports_it_immediately(cluster: Cluster) -> None:
    """Planted bug: making storage wait for an index that it cannot reach."""
    leader, full = cluster.leader(), cluster.follower()
    assert leader is not None
    full.disk_free_bytes = 12 * limits.MIB
    cluster.run(110)
    leader.propose(1)
    cluster.run(1_500)
    full.submit_read(2)
    full.submit_read(3, max_staleness_ms=500)
    cluster.run(100)
    assert (refusals(full, 2), refusals(full, 3)) == (["unavailable"], ["too_stale"])
    assert "the disk of node" in full.answers_to(2)[0].message
    full.disk_free_bytes = 2 * RESERVE
    cluster.until(lambda: full.committed_batches() == leader.committed_batches())
    full.submit_read(4)
    cluster.run(100)
    assert [type(answer) for answer in full.answers_to(4)] == [ipc.ReadState]


def test_each_node_uses_only_its_share_of_space_between_disk_checks(cluster: Cluster) -> None:
    """Until the next disk check, each of the three nodes may use a third of the space above 1/16 of the reserve."""
    member = cluster.members[0]
    voters = (tuple(other.node.id for other in cluster.members),)
    space = disk_space_of(member, RESERVE // 16 + 3_000)
    entries = [Entry(3, index, EntryKind.COMMAND, bytes(600)) for index in (1, 2)]
    large_append = Append(1, 0, 3, 0, 0, 0, entries)
    assert space.trim_to_fit(large_append, voters) is None
    space.on_space(1, SpaceReport(has_space=False))
    assert space.trim_to_fit(large_append, voters) == structs.replace(large_append, entries=entries[:1])
    assert space.trim_to_fit(large_append, voters) is None
    lowest = disk_space_of(member, RESERVE // 16)
    lowest.on_space(1, SpaceReport(has_space=False))
    assert lowest.trim_to_fit(large_append, voters) is None


def test_which_entries_a_full_node_accepts(cluster: Cluster) -> None:
    """A full node accepts commands of earlier terms while a quarter of the reserve is free.

    An append is truncated at the first entry that the node does not accept.
    """
    command, noop = EntryKind.COMMAND, EntryKind.NOOP
    mixed = append(3, (2, command), (3, noop), (3, command))
    member = cluster.members[0]
    assert disk_space_of(member, RESERVE // 2).trim_to_fit(mixed) == mixed
    low = disk_space_of(member, RESERVE // 2 - 1)
    assert kinds(low.trim_to_fit(mixed)) == [(2, command), (3, noop)]
    assert low.trim_to_fit(append(3, (3, command))) is None
    assert low.trim_to_fit(append(3)) == append(3)
    lowest = disk_space_of(member, RESERVE // 4 - 1)
    assert lowest.trim_to_fit(mixed) is None
    assert kinds(lowest.trim_to_fit(append(3, (3, noop), (3, command)))) == [(3, noop)]


def test_an_already_received_snapshot_is_installed(cluster: Cluster) -> None:
    """Installing a snapshot frees space, and only fetching another one would use more. Planted bug: dropping both."""
    low = disk_space_of(cluster.members[0], 0)
    done = InstallSnapshot(1, 0, 3, 1000, 3, b"")
    manifest = Manifest(cluster="local", node=1, index=1000, revision=1, clock_ms=1).document()
    assert low.trim_to_fit(done) == done
    assert low.trim_to_fit(Offer(*structs.astuple(done), "a-1", manifest)) is None


def test_the_status_reports_a_full_disk(cluster: Cluster) -> None:
    member = cluster.members[0]
    assert not member.status()["disk_full"]
    member.disk_free_bytes = 5
    cluster.run(200)
    assert member.status()["disk_full"]
    assert member.status()["disk_free_bytes"] == 5
