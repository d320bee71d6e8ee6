"""Tests of which senders a node trusts, which get an exclusion notice, and how a node reacts to such a notice."""

from __future__ import annotations

import pytest
from msgspec import structs

from vaultdb import versions
from vaultdb.consensus.members.admission import Admission, ExclusionReason, PeerTrust
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.format import Admin, Floor, Forward, Hello, Notice, PeerItem, Sender
from vaultdb.consensus.peers.roster import UNFORMED, Roster, RosterMember, log_id_text
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    ReadIndex,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from vaultdb.runtime.clock import NS_PER_S

CLUSTER = "ab" * 16
MEMBERS = Membership((0, 1, 2), learners=(3,))
INDEX = 40
INSTANCE_ID = 77


def sender(
    src: int, *, disk: int = 0, instance_id: int = INSTANCE_ID, start: tuple[int, int] = (5, 50), cluster: str = CLUSTER
) -> Sender:
    """Return the sender header of node `src`. Its log id is `disk`, or 100 + src by default."""
    return Sender("local", cluster, src, disk or 100 + src, instance_id, *start)


def roster(*, retired: tuple[int, ...] = (), unbound: tuple[int, ...] = ()) -> Roster:
    members = {
        n: RosterMember(f"node{n}", "h", 10 + n, 20 + n, 30 + n, "" if n in unbound else log_id_text(100 + n))
        for n in MEMBERS.nodes
    }
    return Roster(CLUSTER, 5, members, tuple(map(log_id_text, retired)))


def admission(
    known: Roster | None = None, membership: Membership = MEMBERS, durable_positions: PositionTable | None = None
) -> Admission:
    """Return the Admission of node 0."""
    gate = Admission(sender(0, cluster=""), durable_positions or PositionTable())
    gate.membership_changed(membership, INDEX, roster() if known is None else known)
    return gate


ASSERTIONS: list[PeerItem] = [
    AppendResponse(1, 0, 5, True, 50, 0, 0),
    VoteResponse(1, 0, 5, True, False),
    HeartbeatResponse(1, 0, 5, 1, 0),
    ReadIndex(1, 0, 5, 1),
    Forward(5, []),
    Floor(5, 1),
    Admin(1, "change", [], False),
    Notice(INSTANCE_ID, 41, ExclusionReason.WIPED, ""),
]
REQUESTS: list[PeerItem] = [
    VoteRequest(1, 0, 5, 50, 5, False, False),
    Append(1, 0, 5, 0, 0, 0, []),
    Heartbeat(1, 0, 5, 0, 0, 0),
]


def accepted_types(gate: Admission, peer: Sender, items: list[PeerItem]) -> list[type[PeerItem]]:
    trust = gate.trust_of(peer)
    return [type(item) for item in items if gate.accepts(trust, item)]


def types(items: list[PeerItem]) -> list[type[PeerItem]]:
    return [type(item) for item in items]


def test_a_member_with_its_registered_disk_is_fully_trusted() -> None:
    gate = admission()
    assert accepted_types(gate, sender(1), ASSERTIONS + REQUESTS) == types(ASSERTIONS + REQUESTS)
    assert gate.notice_for(sender(1), 0, is_committed=True) is None


def test_a_member_with_another_disk_may_ask_and_lead_but_not_vote_or_ack() -> None:
    """The sender may have been readmitted by a membership that this node has not seen yet, and may even be the leader.

    Planted bug: comparing only node ids. The vote of a wiped node then elects a leader that lacks the entries on the
    wiped disk.
    """
    gate = admission()
    wiped = sender(1, disk=999)
    assert accepted_types(gate, wiped, ASSERTIONS) == []
    assert accepted_types(gate, wiped, REQUESTS) == types(REQUESTS)
    assert gate.dropped_total == len(ASSERTIONS)
    notice = gate.notice_for(wiped, 0, is_committed=True)
    assert notice is not None
    assert (notice.instance_id, notice.index, notice.reason) == (INSTANCE_ID, INDEX, ExclusionReason.WIPED)


def test_a_stale_disk_copy_is_ignored_even_as_a_candidate() -> None:
    """It may have forgotten a vote, and could then vote for itself in the same term."""
    durable_positions = PositionTable()
    durable_positions.record(101, INSTANCE_ID, 5, 60)
    gate = admission(durable_positions=durable_positions)
    old = sender(1, instance_id=INSTANCE_ID + 1)
    assert accepted_types(gate, old, [*ASSERTIONS, *REQUESTS]) == []
    assert accepted_types(gate, old, [Hello("h", 1)]) == [Hello]
    assert accepted_types(gate, sender(1), ASSERTIONS) == types(ASSERTIONS)


def test_a_removed_disk_is_ignored_but_gets_a_reply() -> None:
    gate = admission(roster(retired=(104,)))
    removed = sender(4)
    assert accepted_types(gate, removed, ASSERTIONS + REQUESTS) == []
    notice = gate.notice_for(removed, 0, is_committed=True)
    assert notice is not None
    assert "not a member of the cluster any more" in notice.message


def test_a_node_newer_than_the_local_log_may_send_requests_and_lead() -> None:
    """Planted bug: accepting only members, which strands a lagging follower if a new member leads."""
    gate = admission()
    newer = sender(5)
    assert accepted_types(gate, newer, ASSERTIONS + REQUESTS) == types(REQUESTS)
    assert gate.notice_for(newer, 0, is_committed=True) is None


def test_frames_of_another_cluster_are_ignored_without_a_reply() -> None:
    gate = admission()
    foreign = sender(1, cluster="cd" * 16)
    assert accepted_types(gate, foreign, [*ASSERTIONS, *REQUESTS, Hello("h", 1)]) == []
    assert gate.notice_for(foreign, 0, is_committed=True) is None
    assert gate.foreign(1) == [{"id": 1, "cluster_id": "cd" * 16}]
    assert gate.foreign(60 * NS_PER_S) == [], "it is gone, or is one of us now"


def test_a_peer_without_the_cluster_id_yet_is_judged_by_its_disk() -> None:
    gate = admission()
    assert gate.trust_of(sender(1, cluster="")) is PeerTrust.MEMBER
    assert gate.trust_of(sender(1, cluster="", disk=999)) is PeerTrust.IGNORED


@pytest.mark.parametrize("known", [UNFORMED, roster()])
def test_an_unknown_peer_without_a_cluster_may_not_send_requests(known: Roster) -> None:
    """It cannot be this cluster's leader, and its log is unrelated.

    Planted bug: accepting its messages, which makes this process exit with "two leaders".
    """
    assert accepted_types(admission(known), sender(7, cluster=""), ASSERTIONS + REQUESTS) == []


@pytest.mark.parametrize("membership", [NOBODY_YET, MEMBERS])
def test_before_the_cluster_is_formed_all_possible_members_are_accepted(membership: Membership) -> None:
    gate = admission(UNFORMED, membership)
    assert gate.trust_of(sender(1)) is PeerTrust.MEMBER


def test_an_unbound_voter_does_not_count_but_is_remembered_for_binding() -> None:
    gate = admission(roster(unbound=(1,)))
    assert gate.trust_of(sender(1, disk=999)) is PeerTrust.UNRECORDED
    assert gate.log_ids == {0: log_id_text(100), 1: log_id_text(999)}


def test_a_membership_change_reclassifies_the_same_sender() -> None:
    """Planted bug: keeping the cached decision from the previous membership."""
    gate = admission(roster(unbound=(1,)))
    assert gate.trust_of(sender(1, disk=999)) is PeerTrust.UNRECORDED
    gate.membership_changed(MEMBERS, INDEX + 1, roster())
    assert gate.trust_of(sender(1, disk=999)) is PeerTrust.REQUESTS_ONLY


def test_notices_are_sent_once_a_second_and_not_for_revocable_changes() -> None:
    gate = admission()
    wiped = sender(1, disk=999)
    gate.trust_of(wiped)
    assert gate.notice_for(wiped, 0, is_committed=False) is None
    assert gate.notice_for(wiped, NS_PER_S, is_committed=True) is not None
    assert gate.notice_for(wiped, 2 * NS_PER_S - 1, is_committed=True) is None
    assert gate.notice_for(wiped, 2 * NS_PER_S, is_committed=True) is not None


# How a node reacts to a notice.


def test_a_peer_deemed_too_old_is_notified_and_resends_its_versions() -> None:
    """A delayed frame from the sender's previous process makes the sender look too old.

    Planted bug: withholding the notice until the newest membership is committed, which may require this same node.
    """
    gate = admission()
    in_use = roster()._replace(versions=versions.NEWEST)
    gate.membership_changed(MEMBERS, INDEX, in_use, committed_roster=in_use)
    gate.on_versions(sender(1), version_announcement(versions.NEWEST))
    assert gate.trust_of(sender(1)) is PeerTrust.MEMBER
    assert gate.trust_of(sender(1, instance_id=INSTANCE_ID - 1)) is PeerTrust.IGNORED
    assert gate.trust_of(sender(1)) is PeerTrust.IGNORED
    notice = gate.notice_for(sender(1), 0, is_committed=False)
    assert notice is not None
    assert notice.reason == ExclusionReason.TOO_OLD
    others = [notice, structs.replace(notice, reason=ExclusionReason.WIPED)]
    assert [gate.accepts(PeerTrust.IGNORED, one) for one in others] == [True, False], (
        "it may think the same of this node"
    )
    gate.on_versions(sender(1), version_announcement(versions.NEWEST))
    assert gate.trust_of(sender(1)) is PeerTrust.MEMBER


def with_notice(
    gate: Admission,
    *,
    reason: ExclusionReason = ExclusionReason.WIPED,
    index: int = INDEX + 5,
    instance_id: int = INSTANCE_ID,
) -> Admission:
    gate.on_notice(Notice(instance_id, index, reason, "the sentence"))
    return gate


def test_a_silenced_node_follows_but_neither_campaigns_nor_votes() -> None:
    gate = with_notice(admission())
    assert gate.is_silenced
    assert gate.notice == "the sentence"
    both: list[PeerItem] = [*REQUESTS, TimeoutNow(1, 0, 5, 50)]
    assert accepted_types(gate, sender(1), both) == [Append, Heartbeat]


def test_a_notice_for_a_predecessor_or_an_older_membership_is_ignored() -> None:
    """A lagging follower may not know yet that this disk was admitted. Planted bug: accepting every notice."""
    assert not with_notice(admission(), instance_id=INSTANCE_ID - 1).is_silenced
    assert not with_notice(admission(), index=INDEX).is_silenced
    assert with_notice(admission(), index=INDEX, reason=ExclusionReason.OLD_COPY).is_silenced


def test_a_later_membership_that_accepts_the_disk_unsilences_the_node() -> None:
    """Planted bug: the node stays silenced forever."""
    gate = with_notice(admission())
    gate.membership_changed(MEMBERS, INDEX + 5, roster())
    assert gate.is_silenced
    gate.membership_changed(MEMBERS, INDEX + 6, roster(unbound=(0,)))
    assert not gate.is_silenced


def test_a_disk_stays_marked_as_an_old_copy_until_the_process_exits() -> None:
    gate = with_notice(admission(), reason=ExclusionReason.OLD_COPY)
    gate.membership_changed(MEMBERS, INDEX + 6, roster())
    with_notice(gate, index=INDEX + 9)
    gate.membership_changed(MEMBERS, INDEX + 10, roster())
    assert gate.is_silenced


def test_a_node_is_not_silenced_until_its_removal_is_known_to_be_committed() -> None:
    """Until the removal is committed, the other nodes may need its log (thesis §4.2.2).

    Planted bug: silencing the node immediately. If the entry is then truncated, it stays silenced forever.
    """
    gate = admission()
    without_me = roster()._replace(retired=(log_id_text(100),))
    gate.membership_changed(Membership((1, 2)), INDEX + 1, without_me, roster())
    assert not gate.is_silenced
    gate.membership_changed(Membership((1, 2)), INDEX + 1, roster(), roster())  # the roster is updated later
    assert not gate.is_silenced
    with_notice(gate, index=INDEX + 1, reason=ExclusionReason.REMOVED)
    assert gate.is_silenced


def test_a_node_detects_its_committed_removal_from_its_own_log() -> None:
    """After a restart, it may never receive a notice. Planted bug: only a notice silences a node."""
    gate = admission()
    gate.membership_changed(Membership((1, 2)), INDEX + 1, roster()._replace(retired=(log_id_text(100),)))
    assert gate.is_silenced
    assert "not a member" in str(gate.notice)


def test_an_old_copy_is_detected_by_a_position_learned_later() -> None:
    """Planted bug: the decision made for its first frame is never revised."""
    table = PositionTable()
    gate = admission(durable_positions=table)
    old = sender(1)
    assert gate.trust_of(old) is PeerTrust.MEMBER
    table.record(old.log_id, old.instance_id + 1, old.start_term + 1, 1)
    assert gate.trust_of(old) is PeerTrust.IGNORED


def test_a_rolled_back_removal_silences_no_node() -> None:
    gate = admission()
    without_me = roster()._replace(retired=(log_id_text(100),))
    gate.membership_changed(Membership((1, 2)), INDEX + 1, without_me, roster())
    gate.membership_changed(MEMBERS, INDEX, roster())
    assert not gate.is_silenced
    with_notice(gate, index=INDEX, reason=ExclusionReason.REMOVED)
    assert not gate.is_silenced


def test_a_node_detects_from_its_own_log_that_its_disk_was_replaced() -> None:
    """Otherwise, it could vote for itself in a term in which it voted for another node before the disk was replaced."""
    gate = admission()
    known = roster()
    other = known.members[0]._replace(log_id=log_id_text(999))
    gate.membership_changed(MEMBERS, INDEX + 1, known._replace(members={**known.members, 0: other}))
    assert gate.is_silenced


def test_forged_senders_use_bounded_memory() -> None:
    gate = admission()
    for src in range(10_000):
        gate.trust_of(sender(src))
        gate.notice_for(sender(src), src, is_committed=True)
    assert len(gate.log_ids) < 1_000
    assert gate.trust_of(sender(1)) is PeerTrust.MEMBER
