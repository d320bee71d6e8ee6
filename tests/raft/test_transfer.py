"""Leadership transfer (thesis §3.10)."""

from __future__ import annotations

from typing import Any

import pytest

from tests.raft.cluster import Cluster
from vaultdb.errors import Busy, ChangeRefused, NotLeader
from vaultdb.raft.membership import Change, ChangeKind
from vaultdb.raft.messages import NOBODY, Append, AppendResponse, Heartbeat, TimeoutNow, VoteRequest, VoteResponse
from vaultdb.raft.state import Role


def led(size: int = 3, **settings: Any) -> Cluster:
    """Return a cluster in which n0 is the leader and has committed x at index 2."""
    cluster = Cluster(size, **settings)
    cluster.elect(0)
    cluster.propose(0, b"x")
    cluster.settle()
    return cluster


def orders(cluster: Cluster) -> list[TimeoutNow]:
    return [message for message in [*cluster.wire, *cluster.lost] if isinstance(message, TimeoutNow)]


def test_the_target_leads_the_next_term_without_a_pre_vote() -> None:
    """The voters have a live leader, but grant their votes because the request is marked as a transfer."""
    cluster = led(5)
    cluster.trace.clear()
    cluster.transfer(0, 3)
    assert orders(cluster) == [TimeoutNow(0, 3, term=1, index=2)]
    cluster.settle()
    assert (cluster.leaders(), cluster[3].term, cluster[0].role) == ([3], 2, Role.FOLLOWER)
    assert not any("pre-vote" in line for line in cluster.trace)
    cluster.propose(3, b"y")
    cluster.settle()
    assert [member.committed() for member in cluster.members] == [[b"x", b"y"]] * 5


def test_the_target_catches_up_first() -> None:
    """TimeoutNow is sent only when the target has the whole log. Planted bug: it is sent immediately."""
    cluster = led()
    cluster.isolate(2)
    cluster.propose(0, b"y", b"z")
    cluster.settle()
    cluster.heal_links()
    cluster.transfer(0, 2)
    assert (orders(cluster), cluster[0].transferring) == ([], 2)
    cluster[0].peer_unreachable(2)
    cluster.settle()
    assert cluster.leaders() == [2]
    assert cluster.members[2].committed() == [b"x", b"y", b"z"]


def test_proposals_are_refused_during_a_transfer() -> None:
    """Otherwise the target might never catch up. Planted bug: proposals are accepted."""
    cluster = led()
    cluster.isolate(2)
    cluster.transfer(0, 2)
    with pytest.raises(Busy, match="leadership is being handed over"):
        cluster[0].propose([b"y"])
    assert cluster[0].last_index == 2


def test_a_joint_membership_is_not_left_during_a_transfer() -> None:
    cluster = led()
    cluster[0].propose_membership([Change(ChangeKind.REMOVE, 2)], joint=True, auto_leave=False)
    cluster.settle()
    cluster.heartbeat(0)
    assert cluster[0].is_membership_committed
    cluster.isolate(1)
    cluster.transfer(0, 1)
    with pytest.raises(Busy, match="leadership is being handed over"):
        cluster[0].leave_joint()


def test_reads_continue_during_a_transfer() -> None:
    """Reads use ReadIndex, which confirms leadership even while another node is campaigning."""
    cluster = led()
    cluster.isolate(2)
    cluster.transfer(0, 2)
    cluster.read(0, 7)
    cluster.settle()
    assert cluster.members[0].reads == {7: 2}


def test_given_up_after_an_election_timeout() -> None:
    cluster = led()
    cluster.isolate(2)
    cluster.transfer(0, 2)
    for _ in range(9):
        cluster.tick(0)
        cluster.settle()
    assert cluster[0].transferring == 2
    cluster.tick(0)
    assert (cluster[0].transferring, cluster[0].role) == (NOBODY, Role.LEADER)
    cluster.propose(0, b"y")
    cluster.settle()
    assert cluster[1].commit_index == 3
    cluster.transfer(0, 1)
    cluster.settle()
    assert cluster.leaders() == [1]


def test_ticks_until_due_includes_the_transfer_timeout() -> None:
    """`ticks_until_due` includes the transfer's timeout, so that the driver wakes up in time."""
    cluster = led(heartbeat_ticks=50, election_ticks_min=100, election_ticks_max=200)
    cluster.isolate(2)
    cluster.tick(0, count=49)
    cluster.transfer(0, 2)
    for _ in range(2):
        cluster.tick(0, count=cluster[0].ticks_until_due())
        cluster.settle()
    assert (cluster[0].transferring, cluster[0].ticks_until_due()) == (2, 49)
    cluster.tick(0, count=49)
    assert cluster[0].transferring == NOBODY


def test_the_best_voter_is_chosen_if_none_is_named() -> None:
    """The target is the responsive voter with the longest log. Learners are not eligible."""
    cluster = Cluster(4, nodes=5)
    cluster.elect(0)
    cluster.change(0, Change(ChangeKind.LEARNER, 4))
    cluster.settle()
    cluster.heartbeat(0)
    cluster.isolate(1)
    cluster.propose(0, b"x")
    cluster.settle(only=lambda message: message.dst != 2 or not isinstance(message, Append))
    cluster.heal_links()
    cluster.transfer(0, NOBODY)
    assert cluster[0].transferring == 3
    cluster.settle()
    assert cluster.leaders() == [3]


@pytest.mark.parametrize(
    ("target", "reason"),
    [(0, "node 0: it is already the leader"), (9, "node 9: it is not a voter"), (3, "node 3: it is not a voter")],
)
def test_only_another_voter_is_a_target(target: int, reason: str) -> None:
    """n3 is a learner."""
    cluster = Cluster(3, nodes=4)
    cluster.elect(0)
    cluster.change(0, Change(ChangeKind.LEARNER, 3))
    cluster.settle()
    cluster.heartbeat(0)
    with pytest.raises(ChangeRefused, match=reason):
        cluster[0].transfer_leadership(target)
    assert cluster[0].transferring == NOBODY


def test_only_a_responsive_node_can_be_the_target() -> None:
    cluster = led()
    cluster.crash(2)
    for _ in range(8):
        cluster.heartbeat(0)
    with pytest.raises(ChangeRefused, match="node 2 is not responding"):
        cluster[0].transfer_leadership(2)
    alone = Cluster(1)
    alone.elect(0)
    with pytest.raises(ChangeRefused, match="no other voter is responding"):
        alone[0].transfer_leadership(NOBODY)


def test_one_at_a_time_and_only_by_a_leader() -> None:
    cluster = led()
    with pytest.raises(NotLeader):
        cluster[1].transfer_leadership(2)
    cluster[0].transfer_leadership(1)
    with pytest.raises(ChangeRefused, match="already being handed over to node 1"):
        cluster[0].transfer_leadership(2)


def test_a_target_that_lacks_entries_ignores_it() -> None:
    """TimeoutNow may overtake the entries, or the target may have lost the end of its log. Planted bug: the index in
    TimeoutNow is not checked.
    """
    cluster = led()
    cluster[2].step(TimeoutNow(0, 2, term=1, index=3))
    assert (cluster[2].role, cluster[2].term) == (Role.FOLLOWER, 1)
    cluster[2].step(TimeoutNow(0, 2, term=1, index=2))
    assert (cluster[2].role, cluster[2].term) == (Role.CANDIDATE, 2)


def test_a_late_timeout_now_from_an_earlier_term_is_ignored() -> None:
    """TimeoutNow is delayed until the next term. Planted bug: its term is not checked."""
    cluster = led()
    cluster.transfer(0, 2)
    (late,) = [cluster.wire.pop(0)]
    assert isinstance(late, TimeoutNow)
    cluster.tick(0, count=10)
    cluster.settle()
    cluster.elect(1)
    assert cluster[2].term == 2
    cluster.deliver(late)
    cluster.settle()
    assert (cluster.leaders(), cluster[2].role, cluster[2].term) == ([1], Role.FOLLOWER, 2)


def test_a_late_timeout_now_from_this_term_only_costs_an_election() -> None:
    """The leader has abandoned the transfer and accepted another write, so the target's log is too short to win."""
    cluster = led()
    cluster.transfer(0, 2)
    late = cluster.wire.pop(0)
    cluster.tick(0, count=10)
    cluster.isolate(2)
    cluster.propose(0, b"y")
    cluster.settle()
    cluster.heal_links()
    cluster.wire.clear()
    cluster.deliver(late)
    cluster.settle()
    assert cluster[2].role is not Role.LEADER
    for _ in range(60):
        cluster.tick()
        cluster.settle()
    (leader,) = cluster.leaders()
    assert cluster.members[leader].committed() == [b"x", b"y"]


def test_late_transfer_vote_requests_do_not_disrupt_a_later_election() -> None:
    """The target's vote requests arrive after the next election, when the voters have voted and know a leader."""
    cluster = led(5)
    cluster.transfer(0, 3)
    order = cluster.wire.pop(0)
    cluster.deliver(order)
    requests = [message for message in cluster.wire if isinstance(message, VoteRequest)]
    assert [(request.term, request.transfer) for request in requests] == [(2, True)] * 4
    cluster.wire.clear()
    cluster.isolate(3)
    cluster.crash(0)
    cluster.elect(1)
    cluster.heal_links()
    for request in requests[1:]:
        cluster[request.dst].step(request)
        cluster.process_readys(request.dst)
    assert not any(isinstance(message, VoteResponse) and message.granted for message in cluster.wire)
    assert cluster[1].role is Role.LEADER


def test_the_vote_still_needs_the_longer_log() -> None:
    """A transfer does not bypass the election restriction (§5.4.1)."""
    cluster = led()
    cluster[1].step(VoteRequest(2, 1, 2, last_index=1, last_term=1, pre=False, transfer=True))
    cluster.process_readys(1)
    assert cluster.wire == [VoteResponse(1, 2, 2, granted=False, pre=False)]


def test_entries_that_wait_for_commit_are_kept() -> None:
    """The target commits them as the new leader."""
    cluster = led()
    cluster.propose(0, b"y")
    cluster.transfer(0, 1)
    cluster.settle()
    assert cluster.leaders() == [1]
    assert all(member.committed() == [b"x", b"y"] for member in cluster.members)


def test_the_target_that_dies_leaves_the_leader_in_office() -> None:
    cluster = led()
    cluster.transfer(0, 2)
    cluster.crash(2)
    for _ in range(10):
        cluster.tick(0, 1)
        cluster.settle()
    assert (cluster.leaders(), cluster[0].term, cluster[0].transferring) == ([0], 1, NOBODY)
    cluster.propose(0, b"y")
    cluster.settle()
    assert cluster[1].commit_index == 3


def test_a_transfer_ends_with_leadership() -> None:
    cluster = led()
    cluster.isolate(2)
    cluster.transfer(0, 2)
    cluster[0].step(Heartbeat(1, 0, 5, 0, 0, 0))
    assert (cluster[0].role, cluster[0].transferring) == (Role.FOLLOWER, NOBODY)


def test_an_acknowledgement_from_another_node_does_not_advance_the_transfer() -> None:
    """Only the target's match index counts."""
    cluster = led()
    cluster.isolate(2)
    cluster.propose(0, b"y")
    cluster.transfer(0, 2)
    cluster[0].step(AppendResponse(1, 0, 1, accepted=True, index=3, hint_index=0, hint_term=0))
    cluster.process_readys(0)
    assert orders(cluster) == []
