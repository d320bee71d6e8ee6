"""Delayed commit notifications: which followers still need one, and how a lost one is repaired."""

from __future__ import annotations

from typing import Any

import pytest

from tests.raft.cluster import Cluster, is_commit_notice
from vaultdb.raft.messages import NO_ANSWER, AppendResponse, HeartbeatResponse


def led(**settings: Any) -> Cluster:
    cluster = Cluster(hurries_commits=False, **settings)
    cluster.elect(0)
    cluster[0].broadcast_commit()
    cluster.settle()
    assert not cluster[0].owes_commit
    return cluster


def test_no_commit_notice_is_due_for_a_follower_with_unsent_entries() -> None:
    """n2's disk hangs, and its in-flight window is full. Planted bug: the leader keeps waking up to notify it."""
    cluster = led(inflight_appends_max=1)
    cluster.members[2].holds_writes = True
    for payload in (b"x", b"y"):
        cluster.propose(0, payload)
        cluster.settle()
    cluster[0].broadcast_commit()
    cluster.settle()
    assert cluster[1].commit_index == cluster[0].commit_index == 3
    assert not cluster[0].owes_commit
    cluster.members[2].holds_writes = False
    cluster.sync(2)
    cluster.settle()
    assert cluster[2].commit_index == 3


@pytest.mark.parametrize("leader_hears", [True, False])
def test_the_next_heartbeat_replaces_a_lost_commit_notice(*, leader_hears: bool) -> None:
    cluster = led()
    cluster.propose(0, b"x")
    cluster.settle()
    cluster[0].broadcast_commit()
    cluster.settle(only=lambda message: not is_commit_notice(message))
    assert {cluster[node].commit_index for node in (1, 2)} == {1}
    if not leader_hears:
        cluster.cut |= {(1, 0), (2, 0)}
    cluster.heartbeat(0)
    assert {cluster[node].commit_index for node in (1, 2)} == {2}


def test_an_answer_to_a_notice_confirms_no_read() -> None:
    """Nodes of earlier releases reply to commit notifications."""
    cluster = led()
    cluster.read(0, 7)
    cluster.wire.clear()
    for peer in (1, 2):
        cluster[0].step(HeartbeatResponse(peer, 0, 1, NO_ANSWER, 0))
    cluster.process_readys(0)
    assert cluster.members[0].reads == {}
    cluster.heartbeat(0)
    assert cluster.members[0].reads == {7: 1}


def test_an_acknowledgement_after_the_commit_causes_no_ready() -> None:
    cluster = led()
    cluster.propose(0, b"x")
    cluster.settle(only=lambda message: message.src != 2)
    leader = cluster[0]
    assert (leader.commit_index, leader.progress[2].match_index) == (2, 1)
    leader.step(AppendResponse(2, 0, 1, True, 2, 0, 0))
    assert (leader.progress[2].match_index, leader.has_ready()) == (2, False)
