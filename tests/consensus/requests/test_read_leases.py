"""Tests of which nodes get a read lease, and how leases delay writes. tests/simulation checks that they are safe."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from tests.consensus.members.test_membership import formed
from vaultdb import versions
from vaultdb.consensus.members.administration import TRANSFER
from vaultdb.consensus.members.admission import ExclusionReason
from vaultdb.consensus.peers.format import Notice, encode
from vaultdb.kv import commands
from vaultdb.raft.messages import NOBODY, LeaseConfirmation, LeaseRequest
from vaultdb.runtime.clock import NS_PER_US
from vaultdb.wire.codec import pack
from vaultdb.wire.lease import WANTED_US

VALUE = [(b"v", 1)]


class Recording(Member):
    def start(self) -> None:
        self.sent_types: set[type] = set()
        super().start()

    def send(self, peer, item) -> None:
        self.sent_types.add(type(item))
        super().send(peer, item)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path, member=Recording)
    formed(cluster)
    cluster.until(
        lambda: all(member.driver.parts.members.admission.in_use == versions.NEWEST for member in cluster.members)
    )
    yield cluster
    cluster.close()


def read(member: Member) -> None:
    """Do what the api does for a linearizable read while it has no lease."""
    member.lease.record_read(member.cluster.now_ns // NS_PER_US)
    member.submit_read(member.cluster.now_ns)


def holder_of(cluster: Cluster) -> Member:
    holder = cluster.follower()
    read(holder)
    cluster.until(lambda: holder.shown_index() is not None)
    return holder


def test_only_a_node_with_readers_holds_a_lease_and_only_while_it_has_them(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    for _ in range(30):
        cluster.step()
        assert holder.shown_index() is not None
        assert leader.status()["read_lease"]["holders"] == [holder.node.id]
    assert [member for member in cluster.members if LeaseRequest in member.sent_types] == [holder]
    cluster.run(WANTED_US // 1000 + 600)
    unused = {"held": False, "holders": [], "lease_ms": None}
    assert [member.status()["read_lease"] for member in cluster.members] == [unused] * 3


@pytest.mark.parametrize("leads", [False, True])
def test_an_excluded_node_withdraws_its_lease_at_once(cluster: Cluster, leads: bool) -> None:
    """Planted bug: the lease is withdrawn with the next Ready, which an excluded node never has."""
    leader, holder = cluster.elect(), holder_of(cluster)
    excluded, other = (leader, holder) if leads else (holder, leader)
    excluded.turn()
    assert excluded.shown_index() is not None
    notice = Notice(excluded.driver.parts.members.admission.me.instance_id, 0, ExclusionReason.OLD_COPY, "an old copy")
    excluded.receive(encode(other.driver.parts.members.admission.me, excluded.node.id, [notice]))
    excluded.turn()
    assert excluded.shown_index() is None
    assert not excluded.status()["read_lease"]["held"]


def test_a_holder_marks_the_keys_of_an_entry_and_learns_of_its_commit_at_once(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    before = leader.raft.last_index
    leader.propose(1)
    cluster.step(0)
    assert holder.shown_index() == holder.raft.commit_index == before + 1
    assert not holder.lease.are_current([b"k"], VALUE, before)
    assert holder.lease.are_current([b"other"], VALUE, before)
    assert LeaseConfirmation not in holder.sent_types, "the acknowledgement of a fast disk is enough"


def test_range_deletions_delay_only_the_keys_in_their_ranges(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    before = leader.raft.last_index
    leader.propose(1, payload=pack([[1, commands.delete_range(b"b", b"c")], [2, commands.delete_range(b"d", b"")]]))
    cluster.step(0)
    assert [key for key in (b"a", b"b", b"c", b"z") if holder.lease.are_current([key], VALUE, before)] == [b"a", b"c"]


def test_writes_do_not_wait_for_the_slow_disk_of_a_holder(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    holder.sync_ms = 20
    leader.propose(1)
    cluster.run(50)
    leader.propose(2)
    cluster.step(0)
    assert leader.raft.commit_index == leader.raft.last_index > holder.raft.stable_index
    assert holder.shown_index() == leader.raft.commit_index


def test_a_write_waits_for_a_silent_holder_until_its_lease_has_ended(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    cluster.isolated.add(holder.node.id)
    leader.propose(1)
    cluster.step(0)
    assert leader.raft.commit_index < leader.raft.last_index
    assert 0 < leader.driver.wakes_at_ns - cluster.now_ns <= leader.raft._config.lease_us * NS_PER_US
    cluster.until(lambda: leader.raft.commit_index == leader.raft.last_index)
    assert holder.shown_index() is None
    assert leader.status()["counters"]["lease_waits_total"] == 1


def test_a_transfer_succeeds_although_reads_keep_arriving(cluster: Cluster) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    leader.administer(1, TRANSFER, NOBODY)
    cluster.until(lambda: read(holder) or cluster.leader() not in (None, leader))
    cluster.until(lambda: read(holder) or holder.shown_index() is not None)


@pytest.mark.parametrize("payload", [b"\xc1", pack([[1, [999]]])], ids=["undecodable", "unknown"])
def test_a_write_with_unknown_keys_delays_all_keys(cluster: Cluster, payload: bytes) -> None:
    leader, holder = cluster.elect(), holder_of(cluster)
    before = leader.raft.last_index
    assert holder.lease.are_current([b"other"], VALUE, before)
    leader.propose(1, payload=payload)
    cluster.step(0)
    assert holder.shown_index() == before + 1
    assert not holder.lease.are_current([b"other"], VALUE, before)
