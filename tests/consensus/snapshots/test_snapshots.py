"""Tests of how the driver sends a snapshot to a peer that needs entries that have been compacted."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member, NoSnapshots
from vaultdb.consensus.interfaces import SnapshotReceiving, SnapshotSending
from vaultdb.consensus.members.administration import TRANSFER
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Offer, PeerFrame, Sender
from vaultdb.errors import CorruptData
from vaultdb.raft.messages import NOBODY, InstallSnapshot, NodeId
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

BIG = pack([[1, [1, [b"k", b"v" * 30_000]]]])


class SnapshotMember(Member):
    """A member whose state is the entries sent to storage. Its snapshots are transferred instantly or not at all."""

    can_make = can_carry = True
    is_slow = False
    """Whether the snapshots that it creates stay unfinished."""
    created = transferred = installed = 0
    received_snapshot: dict[int, bytes] | None = None
    """The snapshot that has been received but not installed yet."""
    refuses_to_install = False
    """Whether storage accepts install requests without executing them, as if it had crashed."""
    loses_orders = 0
    """The number of install requests to drop on their way to storage."""
    log_ends_at = 0
    """The last index passed to the most recent `prune`."""
    subscribes_at = 0
    """The index of a snapshot that storage has installed but not yet reported."""

    def turn(self) -> None:
        super().turn()
        index, self.subscribes_at = self.subscribes_at, 0
        if index:
            self.driver.dispatcher.on_storage(ipc.Subscribe(1, index, index, 0, 0))

    def start(self) -> None:
        self.offers: list[Offer] = []
        super().start()

    def snapshots(self) -> SnapshotSending:
        return FakeSnapshotTransfer(self)

    def received(self) -> SnapshotReceiving:
        return FakeSnapshotTransfer(self)


class FakeSnapshotTransfer(NoSnapshots):
    def __init__(self, member: SnapshotMember) -> None:
        self._member = member

    def prepare(self, peer: NodeId) -> bool:
        member = self._member
        member.created += 1
        if member.can_make and not member.is_slow:
            member.driver.dispatcher.snapshot_created(peer, member.log.base_index)
        return member.can_make

    def send(self, message: InstallSnapshot) -> bool:
        member = self._member
        member.transferred += 1
        receiver = member.cluster.members[message.dst]
        assert isinstance(receiver, SnapshotMember)
        if member.can_carry:
            receiver.received_snapshot = {n: payload for n, payload in member.entries.items() if n <= message.index}
            receiver.driver.dispatcher.snapshot_received(member.sender, message)
            # Otherwise, the next offer would delete the snapshot.
            assert receiver.log_ends_at == receiver.raft.last_index
        return member.can_carry

    def on_offer(self, offer: Offer, _sender: Sender, _address: PeerAddress, _me: Sender) -> None:
        self._member.offers.append(offer)

    def prune(self, _above: int, last_index: int) -> None:
        self._member.log_ends_at = last_index

    def install(self, first: int, last: int) -> bool:
        member = self._member
        if member.received_snapshot is None or not first <= max(member.received_snapshot) <= last:
            return False
        if member.refuses_to_install:
            return True
        if member.loses_orders:
            member.loses_orders -= 1
            return True
        member.installed += 1
        member.entries, member.received_snapshot = member.received_snapshot, None
        member.subscribes_at = max(member.entries)
        return True


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path, member=SnapshotMember)
    yield cluster
    cluster.close()


def left_behind(cluster: Cluster) -> tuple[SnapshotMember, SnapshotMember]:
    """Return a leader whose log base is in an earlier term, and a stopped follower that needs compacted entries."""
    leader = cluster.elect()
    cluster.run(300)
    follower = cluster.follower()
    follower.propose(1)
    cluster.run(100)
    follower.kill()
    for batch in range(10, 30):
        leader.propose(batch, payload=BIG)
        cluster.step()
    leader.administer(1, TRANSFER, NOBODY)
    cluster.until(lambda: cluster.leader() not in (None, leader))
    leader = cluster.elect()
    cluster.run(100)
    leader.raft.compact(leader.log.cut(leader.raft.commit_index - 2))
    assert leader.log.base_term < leader.raft.term
    assert leader.log.base_index > follower.log.last_index
    assert isinstance(leader, SnapshotMember)
    assert isinstance(follower, SnapshotMember)
    return leader, follower


def test_a_peer_behind_the_compacted_log_catches_up_from_a_snapshot(cluster: Cluster) -> None:
    """Planted bugs: streaming entries to the old state; searching the replaced entries for the node's own proposals."""
    leader, follower = left_behind(cluster)
    follower.start()
    follower.propose(40)
    cluster.run(1_000)
    assert (leader.created, leader.transferred) == (1, 1)
    assert follower.log.base_index > 0
    assert follower.log.memberships[0][1] == leader.raft.membership
    assert follower.committed_batches() == leader.committed_batches()
    assert (follower.node.id, 40) in follower.committed_batches()
    follower.kill()
    follower.start()
    leader.propose(41)
    cluster.run(500)
    assert follower.committed_batches() == leader.committed_batches()


def test_a_lost_request_to_storage_is_resent(cluster: Cluster) -> None:
    """A full queue drops the install request. Storage receives no entries in the meantime, and would wait forever.

    Planted bug: sending the request only once.
    """
    leader, follower = left_behind(cluster)
    follower.loses_orders = 2
    follower.start()
    cluster.run(4_000)
    assert follower.installed == 1
    assert follower.committed_batches() == leader.committed_batches()


@pytest.mark.parametrize("what", ["can_make", "can_carry"])
def test_temporary_failures_are_retried(cluster: Cluster, what: str) -> None:
    """Planted bug: the failure is not reported to the Raft core, which then waits forever."""
    leader, follower = left_behind(cluster)
    setattr(leader, what, False)
    follower.start()
    cluster.run(1_000)
    assert leader.created > 2
    assert len(follower.committed_batches()) == 1
    setattr(leader, what, True)
    cluster.run(1_000)
    assert follower.committed_batches() == leader.committed_batches()


def offer_to(cluster: Cluster, receiver: SnapshotMember, leader: SnapshotMember, index: int, term: int) -> None:
    """Deliver a snapshot offer from `leader` to `receiver`."""
    offer = Offer(leader.node.id, receiver.node.id, term, index, 1, b"", "1f-1", {})
    receiver.driver.dispatcher.on_frame(PeerFrame(leader.sender, receiver.node.id, [offer]), cluster.now_ns)


def test_late_and_duplicate_offers_change_nothing(cluster: Cluster) -> None:
    """An offer is ignored if its index is already committed or it comes from a former leader.

    Nothing is fetched, and the commit and applied indexes do not change. Planted bug: fetching every offered snapshot.
    """
    leader, follower = left_behind(cluster)
    follower.start()
    cluster.until(lambda: follower.log.base_index > 0)
    cluster.run(500)
    before = follower.log.base_index, follower.raft.commit_index, dict(follower.entries)
    for index in (1, follower.log.base_index, follower.raft.commit_index):
        offer_to(cluster, follower, leader, index, leader.raft.term)
    offer_to(cluster, follower, leader, follower.raft.commit_index + 5, leader.raft.term - 1)
    cluster.run(500)
    assert follower.offers == []
    assert (follower.log.base_index, follower.raft.commit_index, follower.entries) == before
    offer_to(cluster, follower, leader, follower.raft.commit_index + 5, leader.raft.term)
    assert [offer.index for offer in follower.offers] == [follower.raft.commit_index + 5]


def test_storage_installs_a_snapshot_only_once_the_log_begins_after_it(cluster: Cluster) -> None:
    """Until the log's new base is durable, storage gets neither the install request nor any entries,
    even if it resubscribes. If the node is killed before it sends the request, it sends it when storage subscribes
    below the log's base.

    Planted bugs: sending the request immediately; raising CorruptData although the snapshot exists; asking the Raft
    core for entries that it does not have.
    """
    leader, follower = left_behind(cluster)
    follower.start()
    follower.syncs = False
    cluster.until(lambda: leader.transferred > 0)
    cluster.step()
    applied = max(follower.entries)
    follower.driver.dispatcher.on_storage(ipc.Subscribe(2, applied, applied, 0, 0))
    cluster.run(200)
    assert follower.installed == 0
    assert max(follower.entries) == applied
    received = follower.received_snapshot
    follower.syncs = True
    follower.refuses_to_install = True
    cluster.step()
    assert follower.log.base_index > applied
    follower.kill()
    follower.received_snapshot, follower.refuses_to_install = received, False
    follower.start()
    assert follower.installed == 1, "storage came up below the log"
    cluster.until(lambda: follower.committed_batches() == leader.committed_batches())


def test_storage_behind_the_log_without_a_matching_snapshot_is_corrupt(cluster: Cluster) -> None:
    leader, follower = left_behind(cluster)
    follower.start()
    cluster.until(lambda: follower.log.base_index > 0)
    cluster.run(300)
    follower.received_snapshot = {1: b""}
    with pytest.raises(CorruptData, match="lost or replaced"):
        follower.driver.dispatcher.on_storage(ipc.Subscribe(2, 0, 0, 0, 0))
    with pytest.raises(CorruptData, match="lost or replaced"):
        follower.driver.dispatcher.on_storage(ipc.Subscribe(2, follower.raft.last_index + 1, 0, 0, 0))
    assert leader.is_up


def test_a_snapshot_older_than_the_log_start_is_not_offered(cluster: Cluster) -> None:
    """The log was compacted past the snapshot in the meantime. Planted bug: BrokenInvariant crashes the leader."""
    leader, follower = left_behind(cluster)
    leader.is_slow = True
    follower.start()
    cluster.until(lambda: leader.created > 0)
    leader.is_slow = False
    leader.driver.dispatcher.snapshot_created(follower.node.id, leader.log.base_index - 1)
    cluster.run(1_000)
    assert follower.committed_batches() == leader.committed_batches()
