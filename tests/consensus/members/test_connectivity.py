"""Tests that complete drivers move votes and leadership only where the links between followers allow it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.consensus.members.test_autopilot import (  # noqa: F401
    ENOUGH_MS,
    LEARNER,
    PREFERRED,
    SPARE,
    VOTER,
    leader_after,
    start,
    voters_after,
)
from tests.consensus.members.test_membership import admin_request
from vaultdb.consensus import dispatcher
from vaultdb.consensus.members.administration import CHANGE, TRANSFER
from vaultdb.raft.messages import NOBODY

# ruff: noqa: F811


def changes(**nodes):
    return [{"change": kind, "id": node} for kind, ids in nodes.items() for node in ids]


def broken_links(cluster):
    return cluster.members[0].status()["membership"]["broken_links"]


def test_the_leader_knows_the_broken_links_between_running_members(start):
    cluster = start(VOTER, VOTER, VOTER, LEARNER)
    cluster.members[1].reachable.discard(2)  # One direction is enough.
    cluster.members[3].kill()
    voters_after(cluster, ENOUGH_MS)
    assert broken_links(cluster) == [[1, 2]]
    cluster.members[1].reachable.add(2)
    voters_after(cluster, 200)
    assert broken_links(cluster) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("broken", "wanted", "is_refused"),
    [
        ([(3, 4)], changes(promote=[3, 4], demote=[0, 1, 2]), True),
        ([(3, 4)], changes(promote=[3, 4, 5], demote=[0, 1, 2]), True),
        ([(1, 2)], changes(remove=[0]), True),
        ([(1, 3), (2, 3)], changes(promote=[3]), True),
        ([(1, 3)], changes(promote=[3]), False),
        ([(1, 2)], changes(promote=[3], demote=[2]), False),
        ([(1, 2)], changes(remove=[2]), False),
    ],
)
def test_a_change_that_broken_links_would_make_harmful_is_refused(start, broken, wanted, is_refused):
    cluster = start(*[VOTER] * 3, *[LEARNER] * 3)
    cluster.break_links(*broken)
    reply = admin_request(cluster, cluster.members[0], 1, CHANGE, wanted)
    assert ("no working link between node {} and node {}".format(*broken[0]) in str(reply)) == is_refused
    assert (cluster.members[0].raft.membership.voters == (0, 1, 2)) == is_refused


@pytest.mark.long
@pytest.mark.parametrize("origin", [0, 1])
def test_a_promotion_waits_for_the_next_attempt_to_connect(start, origin):
    """A node that has just joined is refused until the followers know its key, and tries again after two seconds."""
    cluster = start(VOTER, VOTER, VOTER, LEARNER)
    cluster.break_links((1, 3), (2, 3))
    cluster.members[origin].administer(1, CHANGE, changes(promote=[3]))
    cluster.run(2_200)
    assert not cluster.members[origin].answers_to(1)
    cluster.mend_links()
    assert voters_after(cluster, 500) == (0, 1, 2, 3)


def test_a_transfer_cuts_off_no_voter(start):
    cluster = start(*[VOTER] * 5)
    cluster.break_links((1, 2), (2, 3))
    assert "between node 1 and node 2" in admin_request(cluster, cluster.members[0], 1, TRANSFER, 1)[1]
    assert admin_request(cluster, cluster.members[0], 2, TRANSFER, NOBODY)["leader"] == 4


@pytest.mark.parametrize("reason", ["stop", "full disk", "demotion"])
def test_a_leader_that_must_go_chooses_the_voter_with_the_best_links(start, reason):
    cluster = start(*[VOTER] * 6)
    cluster.break_links((1, 2), (3, 4))
    leader = cluster.members[0]
    if reason == "stop":
        leader.driver.may_stop(cluster.now_ns)
    elif reason == "full disk":
        leader.disk_free_bytes = 0
    else:
        leader.administer(1, CHANGE, changes(demote=[0]))
    assert leader_after(cluster, 2_000) == 5


@pytest.mark.sources
def test_a_leader_that_keeps_restarting_stays_if_it_alone_reaches_all_voters(start):
    cluster = start(VOTER, VOTER, VOTER)
    cluster.break_links((1, 2))
    cluster.members[0].driver.parts.fitness.is_fitter = lambda *_: True
    cluster.members[0].recent_starts = 9
    assert leader_after(cluster, ENOUGH_MS) == 0


@pytest.mark.long
def test_a_preferred_voter_leads_only_once_it_reaches_all_members(start):
    cluster = start(VOTER, VOTER, PREFERRED, LEARNER)
    assert leader_after(cluster, ENOUGH_MS) == 2
    admin_request(cluster, cluster.leader(), 1, TRANSFER, 0)
    cluster.members[0].driver.parts.handover._voluntary_ns.clear()
    cluster.break_links((2, 3))
    assert leader_after(cluster, 8_000) == 0
    cluster.mend_links()
    assert leader_after(cluster, ENOUGH_MS) == 2


@pytest.mark.parametrize(("broken", "expected"), [([(2, 3)], (0, 2, 4)), ([(2, 3), (2, 4)], (0, 2, 3))])
def test_the_spare_with_the_best_links_replaces_a_dead_voter(start, broken, expected):
    """A badly connected spare is still better than none."""
    cluster = start(VOTER, VOTER, VOTER, SPARE, replace(SPARE, site="far"))
    cluster.break_links(*broken)
    cluster.members[1].kill()
    assert voters_after(cluster, ENOUGH_MS) == expected


@pytest.mark.long
def test_a_voter_that_only_the_leader_cannot_reach_is_not_replaced_by_a_worse_spare(start):
    cluster = start(*[VOTER] * 5, SPARE)
    cluster.break_links((0, 1), (2, 5), (3, 5), (4, 5))
    cluster.run(ENOUGH_MS)
    assert cluster.members[0].raft.membership.voters == (0, 1, 2, 3, 4)


def test_a_leader_of_an_earlier_release_refuses_the_reports(start, monkeypatch):
    monkeypatch.setattr(dispatcher, "UNREACHED", "not known there")
    cluster = start(VOTER, VOTER, VOTER)
    cluster.break_links((1, 2))
    cluster.members[1].propose(1)
    assert (leader_after(cluster, 2_000), broken_links(cluster)) == (0, [])
    assert (1, 1) in cluster.members[1].committed_batches()
