"""Tests of how a slow disk is detected, and when the driver transfers leadership because of it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.consensus.cluster import Cluster, Member, config
from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.handover import PAUSE_NS
from vaultdb.runtime.clock import NS_PER_MS


class Disk:
    """A DiskSpeedMonitor that is updated ten times a second."""

    def __init__(self) -> None:
        self.speed = DiskSpeedMonitor("node1")
        self.now_ms = 1_000

    def run(self, ms: int, sync_ms: float | None = None, busy_ms: float = 0) -> int:
        """Run for `ms`, and return how many syncs the monitor requested.

        If `sync_ms` is given, a sync of that duration completes in every iteration.
        """
        wanted = 0
        for _ in range(ms // 100):
            self.now_ms += 100
            if sync_ms is not None:
                self.speed.synced(int(sync_ms * NS_PER_MS))
            self.speed.update(self.now_ms * NS_PER_MS, 5_000_000 + self.now_ms, busy_ms)
            wanted += self.speed.wants_sync
        return wanted


def test_a_slow_disk_is_reported_with_the_time_it_became_slow() -> None:
    disk = Disk()
    disk.run(2_000, 3)
    assert disk.speed.stats() == {"typical_ms": 3, "since_ms": None}
    began_ms = disk.now_ms
    disk.run(3_000, 300)
    since_ms = disk.speed.since_ms
    assert since_ms is not None
    assert 0 < since_ms - 5_000_000 - began_ms <= 500
    assert disk.speed.description == "the disk of node1 takes 300 ms per sync"
    disk.run(1_500, 2)
    assert disk.speed.stats() == {"typical_ms": 300, "since_ms": since_ms}
    disk.run(1_500, 2)
    assert disk.speed.stats() == {"typical_ms": 2, "since_ms": None}


@pytest.mark.parametrize("times_ms", [(3, 3, 3, 900), (99, 99, 99, 99), (300, 300, 3, 3, 3)])
def test_a_few_slow_syncs_do_not_mark_the_disk_as_slow(times_ms: tuple[int, ...]) -> None:
    disk = Disk()
    for _ in range(30):
        for took_ms in times_ms:
            disk.run(100, took_ms)
            assert not disk.speed.is_slow


def test_a_disk_between_the_thresholds_keeps_its_classification() -> None:
    disk = Disk()
    disk.run(10_000, 70)
    assert not disk.speed.is_slow
    disk.run(5_000, 200)
    disk.run(10_000, 70)
    assert disk.speed.is_slow


def test_a_hung_write_marks_the_disk_as_slow_immediately() -> None:
    disk = Disk()
    disk.run(1_000, 1)
    disk.run(100, busy_ms=1_200)
    assert disk.speed.is_slow
    assert disk.speed.description == "the disk of node1 takes 1200 ms per sync"


def test_an_idle_log_is_written_until_the_disk_is_known_to_be_quick() -> None:
    """Planted bug: without these writes, an idle cluster reports the disk as slow forever."""
    disk = Disk()
    assert disk.run(10_000, 1) + disk.run(10_000) == 0
    disk.run(3_000, 300)
    assert disk.run(5_000) == 10
    disk.run(3_000, 1)
    assert disk.run(10_000) == 0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


def write(cluster: Cluster, ms: int, until: Callable[[], bool] = lambda: False) -> None:
    """Write to the leader every 100 ms, for `ms` or until `until` returns true."""
    for batch in range(cluster.now_ns, cluster.now_ns + ms // 100):
        if until():
            return
        leader = cluster.leader()
        if leader is not None:
            leader.propose(batch)
        for _ in range(2):
            cluster.step(50)


def other_leads(cluster: Cluster, former: Member) -> Callable[[], bool]:
    return lambda: cluster.leader() not in (None, former)


def test_leadership_leaves_a_slow_disk_once_and_says_why(cluster: Cluster) -> None:
    leader = cluster.elect()
    write(cluster, 1_000)
    leader.sync_ms = 300
    with capture_logs() as logs:
        write(cluster, 9_000, until=other_leads(cluster, leader))
        successor = cluster.leader()
        assert successor not in (None, leader)
        write(cluster, 10_000)
    assert cluster.leader() is successor
    [handed_over] = [line for line in logs if line["event"] == "handing over leadership"]
    assert handed_over["why"] == f"the disk of {leader.node.name} takes 300 ms per sync"
    assert leader.status()["sync"]["typical_ms"] == 300


def test_leadership_stays_where_all_disks_are_slow(cluster: Cluster) -> None:
    leader = cluster.elect()
    for member, sync_ms in zip(cluster.members, (300, 200, 250), strict=True):
        member.sync_ms = sync_ms
    write(cluster, 6_000)
    assert all(member.status()["sync"]["since_ms"] for member in cluster.members)
    assert cluster.leader() is leader


def test_leadership_does_not_return_to_a_slow_disk_when_its_successor_stops(cluster: Cluster) -> None:
    """Planted bug: a stopping leader transfers leadership to the up-to-date node with the lowest id."""
    leader = cluster.elect()
    leader.sync_ms = 300
    write(cluster, 9_000, until=other_leads(cluster, leader))
    successor = cluster.leader()
    assert successor not in (None, leader)
    write(cluster, 3_000)
    while not successor.driver.may_stop(cluster.now_ns):
        cluster.step()
    assert leader.raft.leader not in (leader.node.id, successor.node.id)


def test_leadership_is_transferred_again_only_after_a_pause(cluster: Cluster) -> None:
    leader = cluster.elect()
    leader.sync_ms = 300
    write(cluster, 9_000, until=other_leads(cluster, leader))
    write(cluster, 1_000)
    successor = cluster.leader()
    assert successor is not None
    leader.sync_ms = 0  # otherwise it would not catch up in time
    successor.raft.transfer_leadership(leader.node.id)
    write(cluster, 1_000, until=lambda: cluster.leader() is leader)
    leader.sync_ms = 300
    write(cluster, 4_000)
    assert cluster.leader() is leader
    cluster.now_ns += PAUSE_NS
    write(cluster, 3_000, until=other_leads(cluster, leader))
    assert cluster.leader() is not leader


def test_leadership_stays_at_a_slow_disk_where_self_healing_is_off(tmp_path: Path) -> None:
    given = config(3, tmp_path)
    given = replace(given, cluster=replace(given.cluster, self_healing=False))
    cluster = Cluster(3, tmp_path, files=dict.fromkeys(range(3), given))
    leader = cluster.elect()
    leader.sync_ms = 300
    write(cluster, 10_000)
    assert leader.status()["sync"]["since_ms"] is not None
    assert cluster.leader() is leader
    cluster.close()
