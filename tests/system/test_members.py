"""Tests of membership changes and leadership transfers under load, and of disks that are wiped or rolled back."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from bench.faults.membership import FOUNDERS, NODES, Administrator, grow, hand_over, shrink, stop_cleanly
from bench.harness.nodes import StandaloneCluster
from bench.load.steady import Writer, lost_writes, running
from tests.system.conftest import secure_in_ci
from tests.system.test_five_nodes import wait_until
from vaultdb.runtime.clock import monotonic_ns, sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

RATE = 60.0
ELECTION_TIMEOUT_MS = 600


@pytest.fixture
def three(is_secure: bool) -> Iterator[Administrator]:
    """Three running nodes with room for two more, and a writer that the test must start."""
    with StandaloneCluster(NODES, founders=FOUNDERS, is_secure=is_secure) as cluster:
        yield Administrator(cluster, Writer(cluster, RATE, cluster.founders))
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


def assert_nothing_lost(admin: Administrator) -> None:
    writer = admin.writer
    assert len(writer.acknowledged) > 100, f"only {len(writer.acknowledged)} writes: the run is void"
    assert not writer.given_up
    lost = lost_writes(admin.cluster, writer, admin.active_nodes)
    assert not lost, f"{len(lost)} of {len(writer.acknowledged)} acknowledged writes are lost: {lost[:5]}"
    ids = [admin.id_of(node) for node in admin.active_nodes]
    assert ids == admin.active_nodes, "these tests count on ids in the order of joining"
    admin.cluster.digests(among=admin.active_nodes)


@secure_in_ci
def test_three_nodes_grow_to_five_and_shrink_to_three_under_load(three: Administrator) -> None:
    """The new nodes join as learners and are promoted together in a joint change. The leader is one of the two removed
    nodes. No write is lost, the joint configuration ends, and the removed nodes keep running without causing elections.
    """
    admin = three
    with running(admin.writer):
        grow(admin)
        assert admin.voters() == [0, 1, 2, 3, 4]
        disturbed = shrink(admin)
    document = admin.members()
    assert not disturbed or is_stable(admin), disturbed
    assert document["joint"] is False
    assert document["committed"] is True
    assert len(document["members"]) == FOUNDERS
    assert admin.voters() == sorted(admin.active_nodes)
    assert_nothing_lost(admin)


@secure_in_ci
def test_a_learner_without_a_process_is_not_promoted(three: Administrator) -> None:
    """The learner has never connected, so it has not caught up. The response is 409 with an
    explanation.
    """
    admin = three
    ports = {f"{kind}_port": port for kind, port in admin.cluster.ports(3).items()}
    admin.change([{"change": "add", "name": "node3", "host": "127.0.0.1", **ports}])
    refused = admin.request(0, "POST", "/cluster/members", {"change": "promote", "id": admin.id_of(3)})
    assert refused.status == 409, refused
    assert refused.json["outcome"] == "rejected", refused
    assert "node 3" in refused.json["detail"], refused
    assert admin.voters() == [0, 1, 2]
    assert admin.cluster.put(0, "k", "still").status == 200


@secure_in_ci
def test_the_leadership_is_handed_to_each_node_under_load(three: Administrator) -> None:
    """No write fails, because writes that arrive during a transfer wait for it to finish."""
    admin = three
    with running(admin.writer):
        hand_over(admin, transfers=2 * FOUNDERS)
    assert sum(step.failed for step in admin.steps) == 0, [str(step) for step in admin.steps]
    assert_nothing_lost(admin)


@secure_in_ci
def test_a_leader_that_is_stopped_cleanly_hands_over_first(three: Administrator) -> None:
    admin = three
    with running(admin.writer):
        wait_until(lambda: len(admin.writer.acknowledged) > 100, "a hundred writes")
        stop_cleanly(admin)
    assert_nothing_lost(admin)


def is_stable(admin: Administrator) -> bool:
    """Return whether the leader and term stay the same for several election timeouts. A busy machine may cause one
    election, but not a series.
    """
    before = admin.leader(), admin.term()
    sleep_ms(5 * ELECTION_TIMEOUT_MS)
    return before == (admin.leader(), admin.term())


def is_admitted(cluster: StandaloneCluster, node: int) -> bool | None:
    """Return whether the node is admitted, or None if its consensus process does not respond."""
    admitted: bool | None = (cluster.status(node)["consensus"] or {}).get("admitted")
    return admitted


def assert_it_does_not_vote(admin: Administrator, node: int) -> None:
    """Check that `node`, which has lost acknowledged data, reports this and does not help the third node win an
    election.
    """
    cluster = admin.cluster
    wait_until(lambda: is_admitted(cluster, node) is False, f"node{node}'s insight")
    assert cluster.full_status(node)["consensus"]["notice"], "the node does not say why"
    leader = admin.leader()
    (third,) = {*cluster.founders} - {leader, node}
    admin.writer.nodes = [third]
    cluster.kill(leader)
    begun_ns = monotonic_ns()
    while monotonic_ns() - begun_ns < 5 * ELECTION_TIMEOUT_MS * 1_000_000:
        roles = [cluster.status(one)["role"] for one in (third, node)]
        assert "leader" not in roles, f"node{node} voted: a quorum of one good disk and one bad one"
        sleep_ms(50)
    cluster.restart(leader)
    cluster.leader(among=cluster.founders)
    admin.writer.nodes = [leader, third]


def test_a_wiped_node_does_not_vote_until_it_is_let_in_again(three: Administrator) -> None:
    """A node's data directory is deleted, and the node is started with the same id. It must not vote,
    because it has lost writes that it acknowledged. After it is removed and rejoins, it is a normal voter.

    Planted bugs: log ids are not compared; the node's votes count although its log id differs.
    """
    admin = three
    cluster = admin.cluster
    wiped = next(node for node in cluster.founders if node != admin.leader())
    with running(admin.writer):
        wait_until(lambda: len(admin.writer.acknowledged) > 100, "a hundred writes")
    cluster.terminate(wiped)
    shutil.rmtree(cluster.data_of(wiped))
    cluster.restart(wiped)
    assert_it_does_not_vote(admin, wiped)
    lost = lost_writes(cluster, admin.writer, admin.active_nodes)
    assert not lost

    admin.remove(wiped)
    cluster.terminate(wiped)
    shutil.rmtree(cluster.data_of(wiped))
    admin.join(wiped)
    admin.promote([wiped])
    assert is_admitted(cluster, wiped) is True
    cluster.digests(among=admin.active_nodes)


@secure_in_ci
def test_an_old_copy_of_a_disk_does_not_vote(three: Administrator) -> None:
    """An old copy of the data directory is put back after the node has acknowledged more writes. The
    rollback is detected, and the node neither votes nor crashes in a loop.

    Planted bug: the log is not compared with what the node had acknowledged, so the rollback goes unnoticed and its
    vote counts.
    """
    admin = three
    cluster = admin.cluster
    node = next(node for node in cluster.founders if node != admin.leader())
    copy = cluster.directory / "copy"
    with running(admin.writer):
        wait_until(lambda: len(admin.writer.acknowledged) > 50, "fifty writes")
        cluster.terminate(node)
        shutil.copytree(cluster.data_of(node), copy)
        cluster.restart(node)
        since = len(admin.writer.acknowledged)
        wait_until(lambda: len(admin.writer.acknowledged) > since + 200, "two hundred writes more")
    cluster.digests(among=cluster.founders)
    cluster.terminate(node)
    shutil.rmtree(cluster.data_of(node))
    copy.rename(cluster.data_of(node))
    cluster.restart(node)
    pids = cluster.pids(node)
    assert_it_does_not_vote(admin, node)
    assert cluster.pids(node) == pids, "a process of the node died and was started again"
    lost = lost_writes(cluster, admin.writer, admin.active_nodes)
    assert not lost
