"""Tests of complete drivers with spares, sites and leader priorities."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from tests.consensus.cluster import Cluster, config
from tests.consensus.members.test_membership import add_of, admin_request, formed, roster_of, row_of, settled
from vaultdb import versions
from vaultdb.config import ClusterSettings, NodePlacement
from vaultdb.consensus.members.administration import CHANGE, MEMBERS, TRANSFER, UPGRADE
from vaultdb.errors import Busy
from vaultdb.raft.node import RaftNode

SETTINGS = ClusterSettings(replace_after_ms=2_000, stable_ms=1_500, priority_pause_ms=5_000)
ENOUGH_MS = 4_000
VOTER, LEARNER, PREFERRED = NodePlacement(), NodePlacement(learner=True), NodePlacement(leader_priority=5)
SPARE = replace(LEARNER, spare=True)


@pytest.fixture
def start(tmp_path):
    """Returns a function that starts one node for each placement. Without priorities, node 0 leads."""
    clusters = []

    def start(*placements, **settings):
        named = {f"node{n}": one for n, one in enumerate(placements)}
        file = replace(config(len(named), tmp_path), placement=named, cluster=replace(SETTINGS, **settings))
        cluster = Cluster(len(named), tmp_path, files=dict.fromkeys(range(len(named)), file))
        clusters.append(cluster)
        if not roster_of(leader := formed(cluster)).has_priorities:
            admin_request(cluster, leader, 900, TRANSFER, 0)
        return cluster

    yield start
    clusters[0].close()


def voters_after(cluster, ms):
    for _ in range(ms // 50):
        cluster.step(50)
    return cluster.elect().raft.membership.voters


def leader_after(cluster, ms):
    voters_after(cluster, ms)
    return cluster.leader().node.id


def spares(cluster):
    return [row["id"] for row in cluster.elect().status()["membership"]["members"] if row["spare"]]


def test_a_dead_voter_becomes_a_spare_and_stays_one_when_it_returns(start):
    cluster = start(VOTER, VOTER, VOTER, LEARNER, SPARE)
    cluster.members[1].kill()
    assert voters_after(cluster, 1_900) == (0, 1, 2)
    assert cluster.leader().status()["membership"]["replaceable"] == [1]
    with capture_logs() as lines:
        assert voters_after(cluster, 1_500) == (0, 2, 4)
    audit = [(line["event"], line["voter"], line["spare"]) for line in lines if line["component"] == "audit"]
    assert audit == [("voter replacement started", "node1", "node4"), ("voter replaced", "node1", "node4")]
    cluster.members[1].start()
    assert (voters_after(cluster, ENOUGH_MS), spares(cluster)) == ((0, 2, 4), [1])
    cluster.members[2].kill()
    assert voters_after(cluster, ENOUGH_MS) == (0, 1, 4)


@pytest.mark.long
def test_voters_are_replaced_one_at_a_time(start):
    cluster = start(*[VOTER] * 5, SPARE, SPARE)
    cluster.isolated = {1, 2}
    assert voters_after(cluster, 3_500) == (0, 2, 3, 4, 5)
    assert voters_after(cluster, 2_000) == (0, 3, 4, 5, 6)


@pytest.mark.parametrize(("fourth", "settings"), [(LEARNER, {}), (SPARE, {"self_healing": False})])
def test_nothing_is_replaced_without_permission(start, fourth, settings):
    cluster = start(PREFERRED, VOTER, VOTER, fourth, **settings)
    cluster.members[1].kill()
    assert voters_after(cluster, ENOUGH_MS) == (0, 1, 2)
    assert cluster.leader().status()["membership"]["replaceable"] == []


@pytest.mark.parametrize(
    ("sites", "expected"),
    [("aaaba", (0, 2, 4)), ("aaab", (0, 2, 3)), ("aabb", (0, 1, 2)), ("aabc", (0, 1, 2)), ("abca", (0, 1, 2))],
)
def test_the_same_site_is_preferred_and_no_majority_moves(start, sites, expected):
    cluster = start(*(replace(VOTER if n < 3 else SPARE, site=site) for n, site in enumerate(sites)))
    cluster.members[1].kill()
    assert voters_after(cluster, ENOUGH_MS) == expected


def test_the_timer_restarts_with_each_leader(start):
    cluster = start(VOTER, VOTER, VOTER, SPARE)
    cluster.members[1].kill()
    for batch, target in enumerate((2, 0, 2, 0)):
        assert voters_after(cluster, 1_500) == (0, 1, 2)
        admin_request(cluster, cluster.leader(), batch, TRANSFER, target)


@pytest.mark.parametrize(("lost", "flapping"), [({1}, 3), (set(), 1)])
def test_a_flapping_node_is_neither_promoted_nor_replaced(start, lost, flapping):
    cluster = start(VOTER, VOTER, VOTER, SPARE)
    for cluster.isolated in [lost | {flapping}, lost] * 3:
        assert voters_after(cluster, 800) == (0, 1, 2)


def test_a_spare_with_a_full_disk_is_not_promoted(start):
    cluster = start(VOTER, VOTER, VOTER, SPARE)
    cluster.members[3].disk_free_bytes = 0
    cluster.members[1].kill()
    assert voters_after(cluster, ENOUGH_MS) == (0, 1, 2)


def test_commands_override_the_configured_marks(start):
    cluster = start(VOTER, VOTER, VOTER, SPARE, LEARNER)
    changes = [{"change": kind, "id": n} for kind, n in (("promote", 3), ("demote", 3), ("spare", 4), ("spare", 1))]
    replies = [admin_request(cluster, cluster.follower(), n, CHANGE, [one]) for n, one in enumerate(changes)]
    assert "only a learner can be a spare" in replies[-1][1]
    admin_request(cluster, cluster.leader(), 9, CHANGE, [add_of(5) | {"spare": True}])
    voters_after(cluster, 2_000)
    assert spares(cluster) == [4, 5]


def test_a_nodes_own_file_decides_its_placement(start):
    cluster = start(VOTER, replace(VOTER, site="old"), VOTER)
    member = cluster.members[1]
    member.kill()
    member.node = replace(member.node.config, placement={"node1": replace(LEARNER, site="new")}).node(1)
    member.start()
    assert voters_after(cluster, 2_500) == (0, 1, 2)
    admin_request(cluster, member, 1, TRANSFER, 2)
    cluster.until(lambda: settled(cluster.elect()))
    assert row_of(admin_request(cluster, member, 2, MEMBERS), 1)["site"] == "new"


def test_the_roster_has_no_new_field_before_the_upgrade(start, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(versions, "NEWEST", versions.NEWEST._replace(commands=6))
        cluster = start(VOTER, VOTER, PREFERRED, SPARE)
    for member in cluster.members:
        member.kill()
        member.start()
    leader = cluster.members[leader_after(cluster, 2_500)]
    assert "cluster upgrade" in admin_request(cluster, leader, 1, CHANGE, [{"change": "spare", "id": 3}])[1]
    assert not any(word in leader.raft.membership.context for word in ("placement", "spare", "priority"))
    admin_request(cluster, leader, 2, UPGRADE)
    assert (leader_after(cluster, ENOUGH_MS), spares(cluster)) == (2, [3])


def test_leadership_returns_to_a_preferred_voter_once_it_has_stayed_fit(start):
    cluster = start(VOTER, VOTER, PREFERRED, replace(LEARNER, leader_priority=9))
    assert leader_after(cluster, ENOUGH_MS) == 2
    for member in cluster.members:  # This also resets the limit on transfers.
        member.kill()
        member.start()
    cluster.isolated, cluster.members[2].recent_starts = {2}, 9
    term = cluster.elect().raft.term
    cluster.isolated = set()
    voters_after(cluster, ENOUGH_MS)
    cluster.members[2].recent_starts = 0
    voters_after(cluster, 1_400)
    assert cluster.leader().raft.term == term
    assert leader_after(cluster, 2_000) == 2


@pytest.mark.long
def test_a_manual_transfer_suspends_the_priorities_and_the_limits_apply(start):
    cluster = start(VOTER, VOTER, PREFERRED, LEARNER)
    target = int(cluster.leader().node.id == 0)
    assert leader_after(cluster, ENOUGH_MS) == 2
    assert "not a voter" in admin_request(cluster, cluster.follower(), 1, TRANSFER, 3)[1]
    assert not roster_of(cluster.leader()).priority_pause
    admin_request(cluster, cluster.follower(), 2, TRANSFER, target)
    assert leader_after(cluster, 4_000) == target
    assert 0 < cluster.leader().status()["membership"]["priority_paused_ms"] <= 1_000
    assert leader_after(cluster, 1_500) == 2
    admin_request(cluster, cluster.follower(), 3, TRANSFER, target)
    assert leader_after(cluster, 7_000) == target, "it has handed over within the last 30 s"


@pytest.mark.sources
def test_a_replacement_that_the_core_refuses_is_retried(start, monkeypatch):
    cluster = start(VOTER, VOTER, VOTER, SPARE)
    cluster.members[1].kill()
    with monkeypatch.context() as patches, capture_logs() as lines:
        patches.setattr(RaftNode, "propose_membership", refusing := Mock(side_effect=Busy("try again")))
        assert voters_after(cluster, 3_000) == (0, 1, 2)
    assert refusing.called
    assert "voter replacement started" not in [line["event"] for line in lines]
    assert voters_after(cluster, 1_500) == (0, 2, 3)
