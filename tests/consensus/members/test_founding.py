"""Tests of whether a node without data founds a cluster, waits, or follows an existing leader."""

from __future__ import annotations

import pytest

from vaultdb.consensus.members.founding import FoundingDecision
from vaultdb.consensus.peers.format import Hello, PeerFrame, PeerItem, Sender, VersionAnnouncement
from vaultdb.errors import WrongRelease
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.messages import Heartbeat, VoteRequest

PATIENCE_NS = 10
HELLO = Hello("127.0.0.1", 1)
EXISTING_ID = "ab" * 16
"""The id of an existing cluster."""


def founding(nodes: int) -> FoundingDecision:
    """Return the FoundingDecision of node 0 at time 0, in a configuration of `nodes` nodes."""
    return FoundingDecision(0, {node: f"node{node}" for node in range(nodes)}, 0, PATIENCE_NS)


def frame(src: int, item: PeerItem = HELLO, cluster_id: str = "", entries: int = 0) -> PeerFrame:
    """Return a frame from `src`, whose log had `entries` entries when it started."""
    return PeerFrame(Sender("local", cluster_id, src, 7, 7, min(1, entries), entries), 0, [item])


def test_a_cluster_is_founded_when_all_nodes_answer_and_none_has_one() -> None:
    """The nodes found the cluster immediately. Planted bug: they always wait for the timeout."""
    three = founding(3)
    three.on_frame(frame(1), 1)
    assert three.decide(1) is None
    three.on_frame(frame(2), 2)
    assert three.decide(2) == Membership((0, 1, 2))


@pytest.mark.parametrize("others", [[], [1], [1, 2]])
def test_a_majority_does_not_wait_for_ever(others: list[int]) -> None:
    """A minority waits indefinitely. Planted bug: two of five nodes found a cluster, and the other three another."""
    five = founding(5)
    for node in others:
        five.on_frame(frame(node), 1)
    assert five.decide(PATIENCE_NS) is None
    assert ("waiting briefly for node3, node4" in five.description) == (len(others) == 2)
    decided = five.decide(1 + PATIENCE_NS)
    assert decided == (Membership((0, 1, 2, 3, 4)) if len(others) == 2 else None)


def test_a_newly_seen_node_restarts_the_wait() -> None:
    """Nodes that boot slowly may know of an existing cluster."""
    five = founding(5)
    five.on_frame(frame(1), 0)
    five.on_frame(frame(2), PATIENCE_NS - 1)
    assert five.decide(PATIENCE_NS) is None
    assert five.decide(2 * PATIENCE_NS) is not None


def test_a_vote_request_from_a_founder_ends_the_wait() -> None:
    """A vote request ends the wait, but founding still requires a majority."""
    five = founding(5)
    vote_request = VoteRequest(1, 0, 1, 0, 0, False, True)
    five.on_frame(frame(1, vote_request), 1)
    assert five.decide(1) is None
    five.on_frame(frame(2), 1)
    assert five.decide(1) == Membership((0, 1, 2, 3, 4))


@pytest.mark.parametrize("src", [1, 9])
def test_no_cluster_is_founded_if_a_peer_already_has_one(src: int) -> None:
    """Any node can report the existing cluster, including one that joined later.

    Planted bug: the node founds a new cluster after the timeout.
    """
    three = founding(3)
    three.on_frame(frame(src, cluster_id=EXISTING_ID), 1)
    three.on_frame(frame(2), 1)
    assert three.decide(100 * PATIENCE_NS) is None
    assert three.cluster_id == EXISTING_ID
    assert "`vaultdb add node0`" in three.description


def test_no_cluster_is_founded_if_a_peer_has_log_entries() -> None:
    """The peer stopped before it recorded that its cluster id was committed, so it cannot report the id yet."""
    three = founding(3)
    three.on_frame(frame(1, entries=2), 1)
    three.on_frame(frame(2), 1)
    assert three.decide(100 * PATIENCE_NS) is None
    assert "(id unknown)" in three.description
    three.on_frame(frame(1, Heartbeat(1, 0, 3, 0, 0, 0), entries=2), 2)
    assert three.decide(2) == NOBODY_YET


def test_a_member_begins_with_what_its_leader_sends() -> None:
    three = founding(3)
    three.on_frame(frame(1, cluster_id=EXISTING_ID), 1)
    three.on_frame(frame(1, Heartbeat(1, 0, 3, 0, 0, 0), EXISTING_ID), 2)
    assert three.decide(2) == NOBODY_YET


def test_an_abandoned_cluster_does_not_block_founding() -> None:
    """The only node that reported the cluster has been wiped, and is now as empty as the others."""
    three = founding(3)
    three.on_frame(frame(1, cluster_id=EXISTING_ID), 1)
    three.on_frame(frame(2), 1)
    three.on_frame(frame(1), 2)
    assert three.decide(2) == Membership((0, 1, 2))


def test_unknown_peers_without_a_cluster_are_not_counted() -> None:
    three = founding(3)
    for stranger in (7, 8):
        three.on_frame(frame(stranger), 1)
    assert three.decide(100 * PATIENCE_NS) is None
    assert three.silent == ["node1", "node2"]


def test_a_node_exits_if_it_does_not_support_the_formats_of_the_cluster() -> None:
    """Planted bug: the node drops all other messages, and so waits forever to be added."""
    with pytest.raises(WrongRelease, match="peers format 9"):
        founding(3).on_frame(frame(1, VersionAnnouncement("9.0", [("peers", 9, 9)]), EXISTING_ID), 1)


def test_an_empty_node_among_empty_peers_suggests_recovery_without_quorum() -> None:
    """Adding a node requires a quorum, which the cluster may have lost.

    Planted bug: suggesting `vaultdb recover` when only one disk was wiped.
    """
    five = founding(5)
    five.on_frame(frame(1, cluster_id=EXISTING_ID), 1)
    five.on_frame(frame(2), 1)
    assert "recover" not in five.description
    five.on_frame(frame(3), 1)
    assert "if a majority of its members has lost its data, use `vaultdb recover`" in five.description


def test_a_node_that_rejects_the_key_may_have_a_cluster() -> None:
    """Two new nodes must not found a second cluster because the only member does not know their keys yet."""
    three = founding(3)
    three.on_frame(frame(1), 1)
    three.rejected_by = {2}
    assert three.decide(1 + PATIENCE_NS) is None
    assert three.cluster_id is not None
    assert "its key is unknown to node2; add it with `vaultdb add node0`" in three.description
    three.rejected_by = set()
    three.on_frame(frame(2), 2)
    assert three.decide(2) == Membership((0, 1, 2))


@pytest.mark.parametrize(
    ("me", "others", "founds"), [(0, [3, 4], False), (3, [0, 1, 2, 4], False), (0, [1], True), (0, [1, 2], True)]
)
def test_learners_are_asked_but_never_help_to_found_a_cluster(me: int, others: list[int], founds: bool) -> None:
    decision = FoundingDecision(me, {node: f"node{node}" for node in range(5)}, 0, PATIENCE_NS, {3, 4})
    for node in others:
        decision.on_frame(frame(node), 0)
    assert decision.decide(1) is None
    assert decision.decide(PATIENCE_NS) == (Membership((0, 1, 2), learners=(3, 4)) if founds else None)


@pytest.mark.parametrize("item", [HELLO, VoteRequest(1, 0, 1, 0, 0, False, True)])
def test_a_silent_node_that_accepts_connections_may_have_a_cluster(item: PeerItem) -> None:
    """Neither the timeout nor another founder ends the wait. Planted bug: silence is taken for absence."""
    three = founding(3)
    three.on_frame(frame(1, item), 1)
    three.alive = {1, 2}
    assert three.decide(100 * PATIENCE_NS) is None
    assert "until it hears from node2, where connections are accepted" in three.description
    three.alive = {1}
    assert three.decide(100 * PATIENCE_NS) == Membership((0, 1, 2))


@pytest.mark.parametrize(("me", "reason"), [(0, "a majority of the voters responds"), (2, "is a learner without data")])
def test_a_cluster_with_learners_waits_for_its_voters(me: int, reason: str) -> None:
    decision = FoundingDecision(me, {node: f"node{node}" for node in range(3)}, 0, PATIENCE_NS, learners=[2])
    assert decision.decide(2 * PATIENCE_NS) is None
    assert reason in decision.description


def test_no_cluster_is_founded_beside_data_except_by_its_node() -> None:
    """Node 1 first runs on a wrong directory, and then on the log of an interrupted first start."""
    three = founding(3)
    three.with_data = {1: "/data"}
    for node in (1, 2):
        three.on_frame(frame(node), 1)
    assert three.decide(2 * PATIENCE_NS) is None
    assert "node1 in /data" in three.description
    three.on_frame(frame(1, VoteRequest(1, 0, 1, 0, 0, False, True)), 2)
    assert three.decide(2) == Membership((0, 1, 2))


@pytest.mark.parametrize(("src", "item"), [(2, HELLO), (1, Heartbeat(1, 0, 3, 0, 0, 0))])
def test_an_empty_node_does_not_vote_while_most_nodes_with_data_are_silent(src: int, item: PeerItem) -> None:
    five = founding(5)
    five.with_data = dict.fromkeys((1, 2, 3), "/data")
    five.on_frame(frame(1, VoteRequest(1, 0, 1, 0, 0, False, True), EXISTING_ID), 1)
    assert five.decide(1) is None
    five.on_frame(frame(src, item, EXISTING_ID), 2)
    assert five.decide(2) == NOBODY_YET


def test_the_founders_are_the_voters_that_have_answered() -> None:
    three = founding(3)
    three.on_frame(frame(1), 1)
    assert three.founders(5) == {0: 5, 1: 7}
    three.on_frame(frame(2, Heartbeat(2, 0, 1, 0, 0, 0), EXISTING_ID), 2)
    assert three.founders(5) == {0: 5}, "it joins a cluster that others have founded"


def test_a_wiped_node_makes_the_answers_of_absent_nodes_obsolete() -> None:
    """The two may have founded a cluster since. Planted bug: the old answer counts, and a second one is founded."""
    three = founding(3)
    three.on_frame(frame(1), 1)
    three.on_frame(frame(2), 1)
    three.on_frame(PeerFrame(Sender("local", "", 2, 8, 8, 0, 0), 0, [HELLO]), 2)
    assert three.decide(2) is None
    assert three.silent == ["node1"]


@pytest.mark.parametrize(("may_found", "alive"), [(False, ()), (True, (1, 2))])
def test_a_node_that_would_not_found_a_cluster_follows_the_leader_of_a_new_one(may_found, alive) -> None:
    """That leader has recorded this node as a founder, and commits nothing without it."""
    three = founding(3)
    three.may_found, three.alive = may_found, alive
    three.on_frame(frame(1), 1)
    assert three.decide(2 * PATIENCE_NS) is None
    three.on_frame(frame(1, Heartbeat(1, 0, 1, 0, 0, 0)), 2)
    assert three.decide(2) == Membership((0, 1, 2))
