"""Tests of complete drivers as members join, leave, lose their disks and transfer leadership."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import structs

from tests.consensus.cluster import Cluster, Member
from vaultdb import limits, versions
from vaultdb.consensus.members.administration import CHANGE, MEMBERS, MEMBERS_HERE, REQUESTS_MAX, TRANSFER, UPGRADE
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.format import Admin, AdminAnswer, Notice, PeerFrame, decode
from vaultdb.errors import BadRequest, Busy
from vaultdb.raft.messages import NOBODY, Append, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

BIG = pack([[1, [1, [b"k", b"v" * 30_000]]]])


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


def formed(cluster: Cluster) -> Member:
    """Wait until every member's log id is bound, and return the leader."""
    leader = cluster.elect()
    cluster.until(lambda: all(known.log_id for known in roster_of(leader).members.values()) and settled(leader))
    cluster.run(200)
    return leader


def roster_of(member: Member) -> rosters.Roster:
    return rosters.parse(member.raft.membership.context)


def settled(member: Member) -> bool:
    raft = member.raft
    return bool(roster_of(member).cluster_id) and raft.is_membership_committed and not raft.membership.is_joint


def add_of(n: NodeId) -> dict[str, Any]:
    return {
        "change": "add",
        "name": f"node{n}",
        "host": "127.0.0.1",
        "http_port": 1000 + n,
        "peer_port": 2000 + n,
        "native_port": 3000 + n,
    }


def admin_request(cluster: Cluster, member: Member, batch: int, operation: str, argument: Any = None) -> Any:
    """Send an admin request, and return the reply document, or [code, message] if it is refused."""
    member.administer(batch, operation, argument)
    cluster.until(lambda: bool(member.answers_to(batch)), 4_900)
    [answer] = member.answers_to(batch)
    return answer.fields if type(answer) is ipc.Document else [answer.code, answer.message]


def roles(document: dict[str, Any]) -> dict[NodeId, str]:
    return {member["id"]: member["role"] for member in document["members"]}


def row_of(document: dict[str, Any], node: NodeId) -> dict[str, Any]:
    [row] = [row for row in document["members"] if row["id"] == node]
    return dict(row)


def status_of(member: Member) -> dict[str, Any]:
    return member.status()


# Forming.


def test_the_first_leader_forms_the_cluster_and_binds_every_disk(cluster: Cluster) -> None:
    formed(cluster)
    known = [roster_of(member) for member in cluster.members]
    assert all(roster == known[0] for roster in known)
    assert len(known[0].cluster_id) == 32
    bound = {node: member.log_id for node, member in known[0].members.items()}
    assert bound == {m.node.id: rosters.log_id_text(m.log.log_id) for m in cluster.members}


def test_the_cluster_keeps_its_id_over_leaders_and_restarts(cluster: Cluster) -> None:
    leader = formed(cluster)
    before = roster_of(leader).cluster_id
    leader.kill()
    assert roster_of(cluster.elect()).cluster_id == before
    leader.start()
    cluster.run(500)
    assert roster_of(leader).cluster_id == before
    assert status_of(leader)["admitted"]


def test_nothing_is_appended_when_the_roster_needs_no_correction(cluster: Cluster) -> None:
    """Planted bug: a leader that writes its roster again and again."""
    leader = formed(cluster)
    before = leader.raft.last_index
    cluster.run(3_000)
    assert leader.raft.last_index == before


# Growing and shrinking.


def test_a_node_is_added_catches_up_and_is_promoted_via_a_follower(cluster: Cluster) -> None:
    formed(cluster)
    cluster.members[0].propose(1)
    follower = cluster.follower()
    assert roles(admin_request(cluster, follower, 10, CHANGE, [add_of(3)])) == {
        0: "voter",
        1: "voter",
        2: "voter",
        3: "learner",
    }
    joiner = cluster.join(3)
    cluster.until(lambda: joiner.committed_batches() == [(0, 1)] and roster_of(joiner).members[3].log_id != "")
    document = admin_request(cluster, follower, 11, CHANGE, [{"change": "promote", "id": 3}])
    assert roles(document)[3] == "voter"
    assert document["committed"]
    assert not document["joint"]
    joiner.propose(2)
    cluster.run(200)
    assert joiner.committed_batches() == [(0, 1), (3, 2)]


def test_no_node_compacts_entries_that_a_new_member_needs(cluster: Cluster) -> None:
    """A follower may be the leader by the time the new member needs the log.

    Planted bug: the leader sends the new compaction floor late, and followers use the old one until then.
    """
    leader = formed(cluster)
    for member in cluster.members:
        member.flushed = 0
    for batch in range(20):
        leader.propose(batch, payload=BIG)
        cluster.step()
    cluster.run(1_500)
    for member in cluster.members:
        member.flushed = None
        member.turn()
    leader.administer(50, CHANGE, [add_of(3)])
    cluster.step(0)
    assert all(3 in member.raft.membership.nodes for member in cluster.members)
    cluster.run(1_500)
    assert [member.log.base_index for member in cluster.members] == [0, 0, 0]


def test_several_voters_change_together_by_way_of_a_joint_membership(cluster: Cluster) -> None:
    formed(cluster)
    follower = cluster.follower()
    admin_request(cluster, follower, 10, CHANGE, [add_of(3), add_of(4)])
    for n in (3, 4):
        cluster.join(n)
    cluster.until(lambda: all(cluster.members[n].raft.membership == follower.raft.membership for n in (3, 4)))
    cluster.until(lambda: all(known.log_id for known in roster_of(follower).members.values()))
    cluster.run(200)
    document = admin_request(cluster, follower, 11, CHANGE, [{"change": "promote", "id": n} for n in (3, 4)])
    assert set(roles(document).values()) == {"voter"}
    assert not document["joint"]
    leader = cluster.elect()
    gone = [member.node.id for member in cluster.members if member is not leader][:2]
    document = admin_request(cluster, leader, 12, CHANGE, [{"change": "remove", "id": n} for n in gone])
    assert not set(gone) & set(roles(document))
    cluster.until(lambda: settled(leader) and len(roster_of(leader).retired) == 2)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_leader_removes_itself_and_the_caller_gets_a_success_reply(cluster: Cluster, role: str) -> None:
    """The reply does not depend on the removed leader."""
    leader = formed(cluster)
    origin = leader if role == "leader" else cluster.follower()
    document = admin_request(cluster, origin, 10, CHANGE, [{"change": "remove", "id": leader.node.id}])
    assert leader.node.id not in roles(document)
    cluster.run(1_000)
    rest = [member for member in cluster.members if member is not leader]
    [successor] = [member for member in rest if member.raft.role is Role.LEADER]
    assert leader.raft.role is Role.FOLLOWER
    term = successor.raft.term
    cluster.run(3_000)
    assert (successor.raft.role, successor.raft.term) == (Role.LEADER, term), "the removed node disturbs"
    assert not status_of(leader)["admitted"]
    assert "not a member of the cluster any more" in status_of(leader)["notice"]


def test_two_changes_at_once_are_made_one_after_the_other(cluster: Cluster) -> None:
    """Planted bug: the second change is based on a roster that lacks the first."""
    leader = formed(cluster)
    leader.administer(10, CHANGE, [add_of(3)])
    cluster.follower().administer(11, CHANGE, [add_of(4)])
    cluster.run(1_000)
    assert roles(admin_request(cluster, leader, 12, MEMBERS)) == dict.fromkeys(range(3), "voter") | {
        3: "learner",
        4: "learner",
    }
    assert roster_of(leader).next_id == 5


def test_a_change_lost_with_its_leader_is_made_by_the_next_and_answered_once(cluster: Cluster) -> None:
    """The change was in flight, or proposed but not replicated. Planted bug: waiting for the dead leader."""
    leader = formed(cluster)
    follower = cluster.follower()
    follower.administer(10, CHANGE, [add_of(3)])
    follower.turn()
    [(_, _, frame)] = [packet for packet in cluster.network if packet[:2] == (follower.node.id, leader.node.id)]
    leader.receive(frame)
    leader.turn()
    assert 3 in leader.raft.membership.nodes
    leader.kill()
    cluster.until(lambda: bool(follower.answers_to(10)))
    [answer] = follower.answers_to(10)
    assert type(answer) is ipc.Document, answer
    assert roles(answer.fields)[3] == "learner"
    assert len(follower.raft.membership.nodes) == 4


def test_a_change_whose_answer_was_lost_is_answered_and_not_made_twice(cluster: Cluster) -> None:
    """Planted bug: the retry is refused because the name is already taken."""
    leader = formed(cluster)
    follower = cluster.follower()
    follower.administer(10, CHANGE, [add_of(3)])
    for _ in range(20):
        cluster.step()
        answers = [packet for packet in cluster.network if has(packet[2], AdminAnswer)]
        cluster.network = [packet for packet in cluster.network if packet not in answers]
    follower.answers.clear()
    lost = cluster.members[follower.node.id]
    assert lost is follower
    cluster.until(lambda: 3 in leader.raft.membership.nodes)
    document = admin_request(cluster, follower, 11, MEMBERS)
    assert list(roles(document)).count(3) == 1


def test_a_retried_add_is_not_repeated_after_the_node_was_removed(cluster: Cluster) -> None:
    """The first reply was lost, so the outcome stays unknown.

    Planted bug: the retry adds a learner whose log id is retired, so its messages are never accepted.
    """
    leader = formed(cluster)
    follower = cluster.follower()
    add = add_of(3) | {"id": 3}
    assert 3 in roles(admin_request(cluster, leader, 10, CHANGE, [add]))
    assert 3 not in roles(admin_request(cluster, leader, 11, CHANGE, [{"change": "remove", "id": 3}]))
    follower.send(leader.node.id, Admin(999, CHANGE, [add], True))
    cluster.run(500)
    assert leader.raft.membership.nodes == (0, 1, 2)
    assert 3 in roles(admin_request(cluster, follower, 12, CHANGE, [add])), "it is no second sending"


def has(frame: bytes, kind: type) -> bool:
    return any(isinstance(item, kind) for item in decode(frame).items)


@pytest.mark.parametrize(
    ("argument", "code", "message"),
    [
        ([{"change": "remove", "id": 9}], "not_found", "node 9 is not a member"),
        ([{"change": "promote", "id": 0}], "change_refused", "already a voter"),
        ([{"change": "grow"}], "bad_request", "grow"),
    ],
)
def test_refusals_reach_the_node_that_was_asked(cluster: Cluster, argument: Any, code: str, message: str) -> None:
    formed(cluster)
    for batch, member in enumerate(cluster.members, 10):
        found = admin_request(cluster, member, batch, CHANGE, argument)
        assert found[0] == code
        assert message in found[1]


def test_a_learner_that_has_not_caught_up_is_not_promoted(cluster: Cluster) -> None:
    leader = formed(cluster)
    admin_request(cluster, leader, 10, CHANGE, [add_of(3)])
    assert admin_request(cluster, leader, 11, CHANGE, [{"change": "promote", "id": 3}])[0] == "change_refused"
    assert leader.raft.membership.voters == (0, 1, 2)


def test_a_learner_reported_as_caught_up_is_promoted(cluster: Cluster) -> None:
    """Planted bug: reporting "caught_up" as soon as it replicates, although promotion needs its log id to be bound."""
    leader = formed(cluster)
    admin_request(cluster, leader, 10, CHANGE, [add_of(3)])
    cluster.join(3)
    batches = count(11)
    while not (row := row_of(admin_request(cluster, leader, next(batches), MEMBERS), 3))["caught_up"]:
        cluster.step()
    assert row["incarnation"]
    assert roles(admin_request(cluster, leader, next(batches), CHANGE, [{"change": "promote", "id": 3}]))[3] == "voter"


def test_a_promotion_waits_briefly_for_a_learner_that_has_not_replied_yet(cluster: Cluster) -> None:
    """A new leader may not know yet what the old leader has reported. Planted bug: refusing immediately."""
    leader = formed(cluster)
    admin_request(cluster, leader, 10, CHANGE, [add_of(3)])
    leader.administer(11, CHANGE, [{"change": "promote", "id": 3}])
    cluster.run(100)
    assert not leader.answers_to(11)
    cluster.join(3)
    cluster.until(lambda: bool(leader.answers_to(11)))
    [answer] = leader.answers_to(11)
    assert type(answer) is ipc.Document, answer
    assert roles(answer.fields)[3] == "voter"


def test_a_node_can_be_added_after_log_compaction(cluster: Cluster) -> None:
    """The new node will receive a snapshot (see tests/system/test_snapshots.py)."""
    leader = formed(cluster)
    for batch in range(20):
        leader.propose(batch, payload=BIG)
        cluster.step()
    cluster.until(lambda: leader.log.base_index > 0)
    assert roles(admin_request(cluster, leader, 100, CHANGE, [add_of(3)]))[3] == "learner"


def test_without_a_quorum_member_requests_fail_but_the_local_view_works(cluster: Cluster) -> None:
    leader = formed(cluster)
    for member in cluster.members:
        if member is not leader:
            member.kill()
    leader.administer(10, MEMBERS)
    leader.administer(11, CHANGE, [{"change": "remove", "id": 0}])
    cluster.run(1_700)
    for batch in (10, 11):
        [answer] = leader.answers_to(batch)
        assert answer.code == "unavailable"
        assert "no quorum: 1 of 3" in answer.message
    assert roles(admin_request(cluster, leader, 12, MEMBERS_HERE)) == dict.fromkeys(range(3), "voter")


def test_requests_about_the_members_are_bounded_and_unknown_ones_are_refused(cluster: Cluster) -> None:
    lonely = cluster.members[0]
    for batch in range(REQUESTS_MAX + 1):
        lonely.administer(batch, MEMBERS)
    assert [answer.code for answer in lonely.answers] == ["busy"]
    with pytest.raises(BadRequest, match="unknown membership operation"):
        lonely.administer(1000, "shuffle")


# Disks that were wiped or restored from an old copy.


def test_a_wiped_node_neither_votes_nor_campaigns_until_it_is_readmitted(cluster: Cluster) -> None:
    """Planted bug: admission ignores the log id. The wiped node and the lagging node then elect a leader that lacks
    acknowledged entries.
    """
    leader = formed(cluster)
    wiped, lagging = (member for member in cluster.members if member is not leader)
    lagging.kill()
    leader.propose(1)
    cluster.run(300)
    assert leader.committed_batches() == [(leader.node.id, 1)]
    wiped.kill()
    wiped.wipe()
    wiped.start()
    cluster.until(lambda: not status_of(wiped)["admitted"])
    assert "`vaultdb rebuild`" in status_of(wiped)["notice"]
    assert status_of(wiped)["lost_data"]
    assert not status_of(leader)["lost_data"]
    leader.kill()
    lagging.start()
    cluster.run(5_000)
    assert cluster.leader() is None, "a disk that was wiped made a leader"
    wiped.propose(2)
    wiped.submit_read(3)
    cluster.run(2_000)
    for batch in (2, 3):
        [answer] = wiped.answers_to(batch)
        assert answer.code == "unavailable"
        assert "this node is excluded" in answer.message
    leader.start()
    assert cluster.elect() is not wiped
    cluster.run(500)
    admin_request(cluster, lagging, 10, CHANGE, [{"change": "remove", "id": wiped.node.id}])
    admin_request(cluster, lagging, 11, CHANGE, [add_of(wiped.node.id) | {"id": wiped.node.id}])
    cluster.until(lambda: status_of(wiped)["admitted"] and wiped.committed_batches() == leader.committed_batches())
    cluster.run(500)
    admin_request(cluster, lagging, 12, CHANGE, [{"change": "promote", "id": wiped.node.id}])
    wiped.propose(4)
    cluster.run(300)
    assert (wiped.node.id, 4) in leader.committed_batches()


def copied(member: Member, to: Path) -> None:
    shutil.copytree(member.node.log_dir, to)


def put_back(member: Member, copy: Path) -> None:
    """Restore a stopped node's log directory from `copy`, and reset its storage."""
    shutil.rmtree(member.node.log_dir)
    shutil.copytree(copy, member.node.log_dir)
    member.entries.clear()


@pytest.mark.long
@pytest.mark.parametrize("leader_survives", [True, False])
def test_an_old_copy_of_a_disk_is_recognised_by_the_leader_and_by_its_successor(
    cluster: Cluster, tmp_path: Path, leader_survives: bool
) -> None:
    """The leader knows the positions that the node has acknowledged, and shares them with all nodes within a second.

    Planted bugs: an old copy is not detected; the leader does not share the positions.
    """
    leader = formed(cluster)
    old, other = (member for member in cluster.members if member is not leader)
    old.kill()
    copied(old, tmp_path / "copy")
    old.start()
    cluster.run(500)
    for batch in range(30):
        leader.propose(batch)
        cluster.run(100)
    old.kill()
    put_back(old, tmp_path / "copy")
    if not leader_survives:
        other.kill()
        leader.kill()
        other.start()
    old.start()
    cluster.run(3_000)
    assert not status_of(old)["admitted"]
    assert "old copy" in status_of(old)["notice"]
    assert old.raft.role is Role.FOLLOWER
    if not leader_survives:
        assert cluster.leader() is None, "an old copy made a leader"
        leader.start()
        cluster.until(lambda: other.raft.leader != NOBODY and leader.raft.leader == other.raft.leader)


def test_an_old_disk_copy_is_still_detected_after_a_restart(cluster: Cluster, tmp_path: Path) -> None:
    """The node has followed the leader in the meantime, so its next process starts at the leader's term, above the
    position that it had acknowledged. The simulation found that its vote then elected a leader that lacked a committed
    entry.

    Planted bug: not persisting the notice.
    """
    leader = formed(cluster)
    old, other = (member for member in cluster.members if member is not leader)
    old.kill()
    copied(old, tmp_path / "copy")
    old.start()
    for batch in range(10):
        leader.propose(batch)
        cluster.run(200)
    old.kill()
    leader.administer(50, TRANSFER, other.node.id)
    cluster.run(1_500)
    put_back(old, tmp_path / "copy")
    old.start()
    cluster.until(lambda: not status_of(old)["admitted"])
    cluster.isolated.add(other.node.id)  # so that it receives no further notices
    cluster.step()
    old.kill()
    cluster.isolated.add(leader.node.id)
    old.start()
    cluster.run(500)
    assert "old copy" in status_of(old)["notice"]


def test_promises_survive_process_restarts(cluster: Cluster) -> None:
    """The acknowledged positions are stored in the log. Planted bug: keeping them only in memory."""
    leader = formed(cluster)
    for batch in range(30):
        leader.propose(batch)
        cluster.run(100)
    for member in cluster.members:
        assert member.log.log_id
        member.kill()
    for member in cluster.members:
        member.start()
    follower = next(member for member in cluster.members if member is not leader)
    assert len(follower.log.notes) > 50


@pytest.mark.long
def test_restarts_never_get_a_healthy_node_rejected(cluster: Cluster) -> None:
    """Planted bug: comparing a long-running process's start position with the positions it has acknowledged since."""
    formed(cluster)
    for number in range(12):
        victim = cluster.members[number % 3]
        cluster.members[(number + 1) % 3].propose(number)
        cluster.run(300)
        victim.kill()
        cluster.run(100 * (number % 5))
        victim.start()
        cluster.run(1_200)
        assert not any(has(frame, Notice) for _, _, frame in cluster.network)
        assert all(status_of(member)["admitted"] for member in cluster.members)
    assert all(status_of(member)["counters"]["inadmissible_items_total"] == 0 for member in cluster.members)


def test_a_follower_that_missed_its_leader_joining_is_caught_up_by_it(cluster: Cluster) -> None:
    """The follower's log has neither the leader nor its address, and one append is not enough to reach that entry.

    Planted bugs: replying only to members; not sending HELLO.
    """
    leader = formed(cluster)
    absent = cluster.follower()
    absent.kill()
    for batch in range(100, 100 + 2 * limits.APPEND_BYTES_MAX // len(BIG)):
        leader.propose(batch, payload=BIG)
        cluster.step()
    admin_request(cluster, leader, 10, CHANGE, [add_of(3)])
    joiner = cluster.join(3)
    cluster.until(
        lambda: joiner.raft.membership == leader.raft.membership and bool(roster_of(joiner).members[3].log_id)
    )
    cluster.run(200)
    admin_request(cluster, leader, 11, CHANGE, [{"change": "promote", "id": 3}])
    admin_request(cluster, leader, 12, TRANSFER, 3)
    absent.start()
    assert 3 not in absent.raft.membership.nodes
    cluster.run(1_000)
    assert joiner.raft.role is Role.LEADER
    assert absent.raft.leader == 3
    assert absent.raft.membership == joiner.raft.membership
    assert absent.raft.last_index == joiner.raft.last_index


# Leadership transfer.


def test_leadership_moves_to_the_requested_node_and_the_caller_is_notified(cluster: Cluster) -> None:
    leader = formed(cluster)
    first, second = (member for member in cluster.members if member is not leader)
    document = admin_request(cluster, second, 10, TRANSFER, first.node.id)
    assert document["leader"] == first.node.id
    assert cluster.elect() is first
    document = admin_request(cluster, first, 11, TRANSFER, NOBODY)
    assert document["leader"] != first.node.id
    now = cluster.elect()
    assert admin_request(cluster, now, 12, TRANSFER, now.node.id)["leader"] == now.node.id
    code, message = admin_request(cluster, first, 13, TRANSFER, 9)
    assert code == "change_refused"
    assert "node 9" in message


def test_a_transfer_to_a_node_that_does_not_take_over_reports_failure(cluster: Cluster) -> None:
    leader = formed(cluster)
    target = cluster.follower()
    target.syncs = False
    leader.propose(1)
    cluster.step()
    leader.administer(10, TRANSFER, target.node.id)
    cluster.run(600)
    [answer] = leader.answers_to(10)
    assert answer.code == "unavailable"
    assert "transfer timed out" in answer.message
    assert cluster.leader() is leader


@pytest.mark.long
def test_proposals_wait_while_leadership_is_handed_over_and_none_fails(cluster: Cluster) -> None:
    """This covers proposals from both the leader's api and a follower's.

    Planted bug: proposing during the transfer, which fails as busy.
    """
    leader = formed(cluster)
    follower = cluster.follower()
    batch = 100
    for target in (follower.node.id, leader.node.id, follower.node.id):
        cluster.elect().administer(batch, TRANSFER, target)
        for _ in range(30):
            for member in (leader, follower):
                batch += 1
                member.propose(batch)
            cluster.step()
    cluster.run(500)
    assert [answer for answer in (*leader.answers, *follower.answers) if type(answer) is ipc.Rejected] == []
    assert len(set(leader.committed_batches())) == len(leader.committed_batches()) == 180


def test_a_leader_that_is_stopped_hands_over_first(cluster: Cluster) -> None:
    """The successor takes over before the old leader exits, so the gap is one round trip.

    Planted bug: stopping immediately.
    """
    leader = formed(cluster)
    term = leader.raft.term
    turns = 0
    while not leader.driver.may_stop(cluster.now_ns):
        cluster.step()
        turns += 1
        assert turns < 30
    assert leader.raft.leader not in (NOBODY, leader.node.id)
    assert leader.raft.term == term + 1
    leader.kill()
    assert cluster.leader() is not None


def test_followers_and_single_nodes_stop_at_once_and_no_stop_hangs(cluster: Cluster, tmp_path: Path) -> None:
    leader = formed(cluster)
    assert cluster.follower().driver.may_stop(cluster.now_ns)
    for member in cluster.members:
        if member is not leader:
            member.syncs = False
    leader.propose(1)
    cluster.step()
    began_ns = cluster.now_ns
    while not leader.driver.may_stop(cluster.now_ns):
        cluster.step()
    assert 900 <= (cluster.now_ns - began_ns) // 1_000_000 <= 1_100
    alone = Cluster(1, tmp_path / "alone")
    assert alone.elect().driver.may_stop(alone.now_ns)
    alone.close()


# Log retention.


@pytest.mark.long
def test_the_log_is_kept_for_a_learner_that_lags(cluster: Cluster) -> None:
    """Planted bug: the compaction floor considers only voters, so entries that the new node needs are deleted."""
    leader = formed(cluster)
    admin_request(cluster, leader, 10, CHANGE, [add_of(3)])
    for batch in range(20, 40):
        leader.propose(batch, payload=BIG)
        cluster.step()
    cluster.run(2_500)
    assert [member.log.base_index for member in cluster.members] == [0, 0, 0]
    joiner = cluster.join(3)
    cluster.run(2_500)
    assert joiner.committed_batches() == leader.committed_batches()
    assert leader.log.base_index > 0


def test_a_leader_of_another_cluster_with_the_same_name_is_ignored(cluster: Cluster) -> None:
    """The other cluster is either not formed yet or has a different id.

    Planted bug: accepting its messages, which makes this process exit with "two leaders".
    """
    leader = formed(cluster)
    follower = cluster.follower()
    append = Append(77, follower.node.id, leader.raft.term, 0, 0, 0, [])
    for cluster_id in ("", "cd" * 16):
        stranger = structs.replace(leader.sender, cluster_id=cluster_id, src=77, log_id=1, instance_id=1)
        follower.driver.dispatcher.on_frame(PeerFrame(stranger, follower.node.id, [append]), cluster.now_ns)
    cluster.run(100)
    assert follower.raft.leader == leader.node.id


def grown(cluster: Cluster, leader: Member, node: NodeId) -> Member:
    """Add a learner, and return it once it has caught up and its log id is bound."""
    admin_request(cluster, leader, 900 + node, CHANGE, [add_of(node)])
    learner = cluster.join(node)
    cluster.until(
        lambda: (
            learner.raft.last_index == leader.raft.last_index
            and settled(leader)
            and bool(roster_of(leader).members[node].log_id)
        )
    )
    cluster.run(300)
    return learner


@pytest.mark.long
def test_a_change_that_is_slow_to_commit_is_not_refused_and_then_made(cluster: Cluster) -> None:
    """The other nodes' disks stall for longer than a request waits for a leader.

    Planted bug: the request finds its own uncommitted entry, and is refused because another change is in progress.
    """
    leader = formed(cluster)
    grown(cluster, leader, 3)
    others = [member for member in cluster.members if member is not leader]
    for member in others:
        member.syncs = False
    leader.administer(77, CHANGE, [{"change": "promote", "id": 3}])
    cluster.run(2500)
    assert not leader.answers_to(77)
    for member in others:
        member.syncs = True
    cluster.run(500)
    [answer] = leader.answers_to(77)
    assert type(answer) is ipc.Document
    assert 3 in leader.raft.membership.voters


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_voter_that_missed_the_change_votes_for_a_new_member(cluster: Cluster, restarts: bool) -> None:
    """Node 1 is partitioned while node 3 is added and node 0 is removed. Then nodes 0 and 2 die. {1, 3} is a quorum of
    {1, 2, 3}, so node 1 must reply to a candidate that is not in its own log, even if that candidate has restarted.

    Planted bug: a candidate that does not know the commit index yet omits its cluster id, and is ignored.
    """
    leader = formed(cluster)
    if leader.node.id != 2:
        admin_request(cluster, leader, 1, TRANSFER, 2)
    leader = cluster.members[2]
    cluster.until(lambda: cluster.leader() is leader)
    cluster.run(300)
    cluster.isolated = {1}
    cluster.run(300)
    newcomer = grown(cluster, leader, 3)
    admin_request(cluster, leader, 2, CHANGE, [{"change": "promote", "id": 3}])
    cluster.run(300)
    admin_request(cluster, leader, 3, CHANGE, [{"change": "remove", "id": 0}])
    cluster.run(500)
    cluster.members[0].kill()
    cluster.members[2].kill()
    if restarts:
        newcomer.kill()
    cluster.isolated = set()
    if restarts:
        newcomer.start()
    cluster.run(10_000)
    assert newcomer.raft.role is Role.LEADER


def test_the_target_of_a_transfer_must_be_a_node_id(cluster: Cluster) -> None:
    _, message = admin_request(cluster, formed(cluster), 1, TRANSFER, "node1")
    assert message == "the target of a leadership transfer must be a node id"


@pytest.mark.sources
def test_an_update_of_the_member_list_is_retried_after_a_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(1, tmp_path)
    with monkeypatch.context() as patches:
        patches.setattr(RaftNode, "propose_membership", refusing := Mock(side_effect=Busy("try again")))
        cluster.until(lambda: refusing.called)
        cluster.run(200)
    assert refusing.call_count == 1
    assert roster_of(formed(cluster)).cluster_id
    cluster.close()


def test_a_change_is_refused_if_a_transfer_outlasts_its_wait(cluster: Cluster) -> None:
    leader, target = formed(cluster), cluster.follower().node.id
    leader.driver.parts.requests.administration._wait_ns = 0
    cluster.isolated.add(target)
    leader.raft.transfer_leadership(target)
    assert "a leadership transfer is in progress" in admin_request(cluster, leader, 1, CHANGE, [add_of(3)])[1]


@pytest.mark.sources
def test_the_leader_refuses_an_upgrade_for_an_obstacle_that_only_it_sees(cluster: Cluster) -> None:
    leader = formed(cluster)
    for member in cluster.members:
        administration = member.driver.parts.requests.administration
        obstacles = ["node9 is not responding"] if member is leader else []
        status = administration._upgrade_status()._replace(in_use=versions.FIRST, obstacles=obstacles)
        administration._upgrade_status = Mock(return_value=status)
    assert "node9 is not responding" in admin_request(cluster, cluster.follower(), 1, UPGRADE)[1]
