"""The driver's part in bringing a state to a peer that needs what the log no longer has."""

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
    """Its state is the list of entries that storage was given; it is brought at once, or not at all."""

    can_make = can_carry = True
    is_slow = False
    """What it makes is not ready yet."""
    made = carried = installed = 0
    brought: dict[int, bytes] | None = None
    """The state that was received, and not installed yet."""
    refuses_to_install = False
    """What storage was told is lost with it."""
    loses_orders = 0
    """So many orders to storage do not arrive."""
    log_ends_at = 0
    """As the last `prune` said."""
    subscribes_at = 0
    """The index of the state that storage has taken, and not told."""

    def turn(self) -> None:
        super().turn()
        index, self.subscribes_at = self.subscribes_at, 0
        if index:
            self.driver.on_storage([ipc.SUBSCRIBE, 1, index, index, 0, 0])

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
        member.made += 1
        if member.can_make and not member.is_slow:
            member.driver.snapshot_made(peer, member.log.base_index)
        return member.can_make

    def send(self, message: InstallSnapshot) -> bool:
        member = self._member
        member.carried += 1
        receiver = member.cluster.members[message.dst]
        assert isinstance(receiver, SnapshotMember)
        if member.can_carry:
            receiver.brought = {n: payload for n, payload in member.entries.items() if n <= message.index}
            receiver.driver.snapshot_received(member.sender, message)
            assert receiver.log_ends_at == receiver.raft.last_index  # or the next offer takes the state away (c28)
        return member.can_carry

    def on_offer(self, offer: Offer, _sender: Sender, _address: PeerAddress, _me: Sender) -> None:
        self._member.offers.append(offer)

    def prune(self, _above: int, last_index: int) -> None:
        self._member.log_ends_at = last_index

    def install(self, first: int, last: int) -> bool:
        member = self._member
        if member.brought is None or not first <= max(member.brought) <= last:
            return False
        if member.refuses_to_install:
            return True
        if member.loses_orders:
            member.loses_orders -= 1
            return True
        member.installed += 1
        member.entries, member.brought = member.brought, None
        member.subscribes_at = max(member.entries)
        return True


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(3, tmp_path, member=SnapshotMember)
    yield made
    made.close()


def left_behind(cluster: Cluster) -> tuple[SnapshotMember, SnapshotMember]:
    """A leader whose log was cut in an earlier term, and a follower that is down and needs what was cut."""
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


def test_a_peer_that_needs_what_was_cut_gets_a_state_and_goes_on_from_there(cluster: Cluster) -> None:
    """Planted bugs: streaming to the state before; looking for own proposals in what the snapshot replaced."""
    leader, follower = left_behind(cluster)
    follower.start()
    follower.propose(40)
    cluster.run(1_000)
    assert (leader.made, leader.carried) == (1, 1)
    assert follower.log.base_index > 0
    assert follower.log.memberships[0][1] == leader.raft.membership
    assert follower.committed_batches() == leader.committed_batches()
    assert (follower.node.id, 40) in follower.committed_batches()
    follower.kill()
    follower.start()
    leader.propose(41)
    cluster.run(500)
    assert follower.committed_batches() == leader.committed_batches()


def test_an_order_to_storage_that_was_lost_is_repeated(cluster: Cluster) -> None:
    """A full queue loses it, and storage, which is sent nothing meanwhile, would wait for ever.

    Planted bug: telling it once.
    """
    leader, follower = left_behind(cluster)
    follower.loses_orders = 2
    follower.start()
    cluster.run(4_000)
    assert follower.installed == 1
    assert follower.committed_batches() == leader.committed_batches()


@pytest.mark.parametrize("what", ["can_make", "can_carry"])
def test_what_cannot_be_done_now_is_tried_again(cluster: Cluster, what: str) -> None:
    """Planted bug: not telling the core, which then waits for ever."""
    leader, follower = left_behind(cluster)
    setattr(leader, what, False)
    follower.start()
    cluster.run(1_000)
    assert leader.made > 2
    assert len(follower.committed_batches()) == 1
    setattr(leader, what, True)
    cluster.run(1_000)
    assert follower.committed_batches() == leader.committed_batches()


def offer_to(cluster: Cluster, receiver: SnapshotMember, leader: SnapshotMember, index: int, term: int) -> None:
    """An offer on the wire, from `leader`."""
    offer = Offer(leader.node.id, receiver.node.id, term, index, 1, b"", "1f-1", {})
    receiver.driver.on_frame(PeerFrame(leader.sender, receiver.node.id, [offer]), cluster.now_ns)


def test_late_and_duplicate_offers_change_nothing(cluster: Cluster) -> None:
    """Catalogue row 26. What is committed already needs no state, nor does the offer of a former leader: nothing is
    fetched, commit and applied index stay. Planted bug: fetching whatever is offered.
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


def test_storage_takes_a_state_only_once_the_log_begins_after_it(cluster: Cluster) -> None:
    """Catalogue row 28. Until that is durable storage is neither told nor sent anything, even if it subscribes
    meanwhile; killed before it was told, the node tells it when it subscribes below the log. Planted bugs: telling at
    once; CorruptData although the state is there; asking the core for entries that it does not have.
    """
    leader, follower = left_behind(cluster)
    follower.start()
    follower.syncs = False
    cluster.until(lambda: leader.carried > 0)
    cluster.step()
    applied = max(follower.entries)
    follower.driver.on_storage([ipc.SUBSCRIBE, 2, applied, applied, 0, 0])
    cluster.run(200)
    assert follower.installed == 0
    assert max(follower.entries) == applied
    brought = follower.brought
    follower.syncs = True
    follower.refuses_to_install = True
    cluster.step()
    assert follower.log.base_index > applied
    follower.kill()
    follower.brought, follower.refuses_to_install = brought, False
    follower.start()
    assert follower.installed == 1, "storage came up below the log"
    cluster.until(lambda: follower.committed_batches() == leader.committed_batches())


def test_storage_below_a_log_without_a_state_that_fits_is_corrupt(cluster: Cluster) -> None:
    leader, follower = left_behind(cluster)
    follower.start()
    cluster.until(lambda: follower.log.base_index > 0)
    cluster.run(300)
    follower.brought = {1: b""}
    with pytest.raises(CorruptData, match="lost or replaced"):
        follower.driver.on_storage([ipc.SUBSCRIBE, 2, 0, 0, 0, 0])
    with pytest.raises(CorruptData, match="lost or replaced"):
        follower.driver.on_storage([ipc.SUBSCRIBE, 2, follower.raft.last_index + 1, 0, 0, 0])
    assert leader.is_up


def test_a_state_below_the_log_is_not_offered(cluster: Cluster) -> None:
    """The log was cut past it meanwhile. Planted bug: BrokenInvariant ends the leader's process."""
    leader, follower = left_behind(cluster)
    leader.is_slow = True
    follower.start()
    cluster.until(lambda: leader.made > 0)
    leader.is_slow = False
    leader.driver.snapshot_made(follower.node.id, leader.log.base_index - 1)
    cluster.run(1_000)
    assert follower.committed_batches() == leader.committed_batches()
