"""Leases grow while their renewals are late, and only then. tests/simulation checks that this is safe."""

from contextlib import closing
from dataclasses import replace

import pytest

from tests.consensus.cluster import Cluster, config
from tests.consensus.members.test_membership import formed
from tests.consensus.requests.test_read_leases import holder_of
from vaultdb.config import RaftSettings
from vaultdb.consensus.process import raft_config
from vaultdb.runtime.clock import NS_PER_US

SHORTEST_MS, LONGEST_MS = 64, 232


def cluster_with(directory, **settings):
    file = replace(config(3, directory), raft=RaftSettings(**settings))
    cluster = Cluster(3, directory, files=dict.fromkeys(range(3), file))
    formed(cluster)
    cluster.run(1_000)
    return closing(cluster)


def lapses(cluster, reader, ms, *, is_busy):
    """Read every 10 ms, and count the reads that find no lease. A busy cluster handles no message for 60 of 130 ms."""
    count, delayed = 0, []
    for step in range(ms // 10):
        reader.lease.record_read(cluster.now_ns // NS_PER_US)
        with pytest.MonkeyPatch.context() as patches:
            if is_busy and step % 13 < 6:
                for member in cluster.members:
                    patches.setattr(member, "receive", lambda frame, member=member: delayed.append((member, frame)))
            else:
                while delayed:
                    member, frame = delayed.pop(0)
                    member.receive(frame)
            cluster.step()
        count += reader.shown_index() is None
    return count


def lease_ms(cluster):
    return cluster.leader().status()["read_lease"]["lease_ms"]


@pytest.mark.long
@pytest.mark.parametrize("at_leader", [False, True])
def test_leases_stop_lapsing_on_a_busy_machine_and_shrink_on_a_calm_one(tmp_path, at_leader):
    with cluster_with(tmp_path) as cluster:
        reader = cluster.leader() if at_leader else holder_of(cluster)
        lapses(cluster, reader, 400, is_busy=False)
        assert lease_ms(cluster) == SHORTEST_MS
        lapses(cluster, reader, 100, is_busy=True)
        assert lease_ms(cluster) <= 80, "a single stall must hardly delay a failover"
        lapses(cluster, reader, 3_900, is_busy=True)
        assert lapses(cluster, reader, 3_900, is_busy=True) == 0
        assert SHORTEST_MS < lease_ms(cluster) <= LONGEST_MS
        assert lapses(cluster, reader, 4_000, is_busy=False) == 0
        assert lease_ms(cluster) == SHORTEST_MS


def test_the_setting_can_keep_the_length_fixed(tmp_path):
    with cluster_with(tmp_path, lease_promise_max_ms=90) as cluster:
        assert lapses(cluster, holder_of(cluster), 1_000, is_busy=True) >= 5
        assert lease_ms(cluster) == SHORTEST_MS


@pytest.mark.long
def test_followers_that_promise_less_than_the_leader_asks_for_keep_their_leases(tmp_path):
    with cluster_with(tmp_path) as cluster:
        holder = holder_of(cluster)
        for member in cluster.members:
            if member is not cluster.leader():
                member.raft._protocol.timer._config = replace(member.raft._config, promise_ticks_max=0)
        lapses(cluster, holder, 3_900, is_busy=True)
        assert lease_ms(cluster) > 2 * SHORTEST_MS
        assert lapses(cluster, holder, 4_000, is_busy=False) == 0
        assert lease_ms(cluster) == SHORTEST_MS


@pytest.mark.parametrize(
    ("settings", "promise"),
    [
        ({}, (30, 232_000)),
        ({"lease_promise_max_ms": 5_000}, (30, 232_000)),
        ({"heartbeat_ms": 50, "election_timeout_min_ms": 150}, (15, 112_000)),
        ({"lease_promise_ms": 500, "election_timeout_min_ms": 550}, (50, 392_000)),
    ],
)
def test_a_promise_stays_within_the_nodes_own_settings(tmp_path, settings, promise):
    node = replace(config(3, tmp_path), raft=RaftSettings(**settings)).node(0)
    assert raft_config(node).promise_for(10_000_000) == promise
