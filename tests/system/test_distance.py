"""Tests of real nodes on distant, slow and dead links."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import closing

import pytest

from bench.harness import network
from bench.harness.hosts import HostCluster
from bench.harness.wire import Distance
from bench.perf.distance import Sites
from tests.processes import wait_until
from vaultdb.limits import MIB

pytestmark = [pytest.mark.system, pytest.mark.long]

PAIRS = [*itertools.combinations(range(3), 2)]
PATIENT = {
    "raft.election_timeout_min_ms": "2000",
    "raft.election_timeout_max_ms": "2500",
    "api.request_timeout_ms": "60000",
    "cluster.self_healing": "false",
}
"""With these settings, a busy machine causes no election."""


@pytest.fixture(autouse=True)
def _needs_network() -> None:
    if reason := network.missing_requirement():
        pytest.skip(reason)


@pytest.fixture
def three() -> Iterator[HostCluster]:
    with HostCluster(3, settings=PATIENT) as cluster:
        yield cluster


def is_connected(cluster: HostCluster, node: int, peer: int) -> bool:
    return any(one["connected"] for one in cluster.full_status(node)["consensus"]["peers"] if one["id"] == peer)


def test_a_write_that_takes_several_election_timeouts_causes_no_election(three: HostCluster) -> None:
    """The value needs 7 s to the leader, and 7 s back, and the slow connections are kept.

    Planted bug: only whole frames show that a peer is alive.
    """
    three.network.separate(Distance(20, mbit_per_s=1.2), *PAIRS)
    leader = three.leader_of_all()
    term = three.status(leader)["term"]
    assert three.request((leader + 1) % 3, "PUT", "/key/large", bytes(MIB), timeout_s=90).status == 200
    assert [three.status(node)["term"] for node in range(3)] == [term] * 3


def test_a_dead_link_is_noticed_while_its_send_buffer_is_full(three: HostCluster) -> None:
    """Planted bug: TCP_MAXRT is not set, so the connection lasts for a quarter of an hour."""
    leader = three.leader_of_all()
    follower = (leader + 1) % 3
    three.network.separate(Distance(20, mbit_per_s=0.5), (leader, follower))
    for _ in range(8):
        assert three.request(leader, "PUT", "/key/large", bytes(MIB), timeout_s=90).status == 200
    assert is_connected(three, leader, follower)
    three.network.cut((leader, follower), (follower, leader))
    wait_until(lambda: not is_connected(three, leader, follower), "the leader gives the connection up")


def test_an_encrypted_handshake_succeeds_at_the_distance_of_a_learner() -> None:
    """Planted bug: a handshake must complete within a second."""
    with closing(Sites(2, 2, settings=PATIENT, is_secure=True)) as cluster:
        cluster.network.separate(Distance(450), (0, 1))
        cluster.start()
