"""Tests that a leader with lossy links or frequent restarts transfers leadership, but only to a healthier node."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus import dispatcher
from vaultdb.consensus.fitness import STARTS_MANY
from vaultdb.wire.sockets import PacketCounts


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


def run(cluster: Cluster, seconds: int, lossy: Collection[int] = ()) -> None:
    """Run the cluster with ten writes a second to the leader, and 20 packets a second on each link.

    Links to and from the nodes in `lossy` lose a fifth of their packets.
    """
    for _ in range(seconds):
        for member in cluster.members:
            for peer in range(len(cluster.members)):
                sent, resent, _ = member.link_packets.get(peer, PacketCounts(0, 0))
                is_lossy = peer in lossy or member.node.id in lossy
                member.link_packets[peer] = PacketCounts(sent + 20, resent + 4 * is_lossy)
        for _ in range(10):
            if (leader := cluster.leader()) is not None:
                leader.propose(cluster.now_ns)
            for _ in range(2):
                cluster.step(50)


def led_by(cluster: Cluster) -> Member:
    leader = cluster.leader()
    assert leader is not None
    return leader


@pytest.mark.long
def test_leadership_leaves_a_node_whose_links_lose_packets(cluster: Cluster) -> None:
    leader = cluster.elect()
    run(cluster, 20)
    assert cluster.leader() is leader
    with capture_logs() as lines:
        run(cluster, 8, lossy={leader.node.id})
    successor = led_by(cluster)
    assert successor is not leader
    [why] = [line["why"] for line in lines if line["event"] == "handing over leadership"]
    assert why.startswith(f"the links of {leader.node.name} lose")
    lossy = [row["id"] for row in successor.status()["peers"] if row["lost_percent"] >= 10]
    assert lossy == [leader.node.id]
    run(cluster, 10, lossy={leader.node.id})
    assert cluster.leader() is successor


@pytest.mark.long
def test_leadership_stays_where_all_links_lose_packets(cluster: Cluster) -> None:
    """Planted bug: transferring leadership to an equally bad node, which then does the same."""
    leader = cluster.elect()
    run(cluster, 20)
    run(cluster, 12, lossy={0, 1, 2})
    assert cluster.leader() is leader


@pytest.mark.long
def test_a_bad_link_to_one_follower_is_no_reason_to_leave(cluster: Cluster) -> None:
    leader = cluster.elect()
    run(cluster, 20)
    run(cluster, 12, lossy={cluster.follower().node.id})
    assert cluster.leader() is leader


def test_leadership_leaves_a_node_that_keeps_restarting(cluster: Cluster) -> None:
    leader = cluster.elect()
    run(cluster, 20)
    for member in (*[one for one in cluster.members if one is not leader], leader):
        member.recent_starts = STARTS_MANY
        run(cluster, 2)
    assert cluster.leader() is leader
    cluster.follower().recent_starts = 1
    run(cluster, 3)
    assert led_by(cluster).recent_starts == 1


@pytest.mark.long
def test_leadership_does_not_flap_between_a_slow_disk_and_a_restarting_node(cluster: Cluster) -> None:
    """Planted bug: each rule avoids only its own fault, and so picks a node that has the other fault."""
    leader = cluster.elect()
    for member in cluster.members:
        member.sync_ms = 0 if member is leader else 300
    run(cluster, 20)
    leader.recent_starts = STARTS_MANY + 1
    with capture_logs() as lines:
        run(cluster, 120)
    assert [line for line in lines if line["event"] == "handing over leadership"] == []
    assert cluster.leader() is leader


@pytest.mark.long
def test_a_rather_slow_disk_hides_no_other_fault(cluster: Cluster) -> None:
    """Planted bug: if no other disk is clearly faster, the remaining fitness checks are skipped."""
    leader = cluster.elect()
    for member in cluster.members:
        member.sync_ms = 150 if member is leader else 60
    run(cluster, 20)
    assert cluster.leader() is leader
    leader.recent_starts = STARTS_MANY
    run(cluster, 5)
    assert cluster.leader() is not leader


def test_leadership_leaves_a_hung_disk_even_if_peer_disk_speeds_are_unknown(cluster: Cluster) -> None:
    leader = cluster.elect()
    run(cluster, 3)
    for member in cluster.members:
        if member is not leader:
            leader.driver.housekeeping.on_connection(member.node.id, connected=True)
    leader.syncs, leader.disk_busy_ms = False, 1_500
    for _ in range(40):
        cluster.step(50)
    assert cluster.leader() is not leader


def test_a_leader_of_an_earlier_release_refuses_reports(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader treats a fitness report as an unknown admin request, and keeps serving."""
    monkeypatch.setattr(dispatcher, "REPORT", "not known there")
    leader, follower = cluster.elect(), cluster.follower()
    follower.propose(1)
    run(cluster, 4)
    assert cluster.leader() is leader
    assert (follower.node.id, 1) in follower.committed_batches()
    assert not leader.driver.housekeeping.is_waiting
    assert not follower.driver.housekeeping.is_waiting
