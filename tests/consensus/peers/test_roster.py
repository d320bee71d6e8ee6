"""Tests of the roster: its encoding is canonical, node ids are not reused, and log ids are bound once, then retired."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.consensus.cluster import config
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.roster import UNFORMED, Roster, RosterMember
from vaultdb.errors import CorruptData
from vaultdb.raft.membership import Membership
from vaultdb.raft.progress import Progress

CLUSTER_ID = "ab" * 16
A, B, C = (f"{n:016x}" for n in (1, 2, 3))
ALL_VOTERS = Membership((0, 1, 2))


def formed(tmp_path: Path, **announced: str) -> Roster:
    log_ids = {int(node[1:]): log_id for node, log_id in announced.items()}
    return rosters.reconciled(UNFORMED, ALL_VOTERS, config(3, tmp_path).nodes, log_ids, CLUSTER_ID)


def test_the_first_leader_sets_the_cluster_id_and_binds_known_log_ids(tmp_path: Path) -> None:
    roster = formed(tmp_path, n0=A, n2=C)
    assert (roster.cluster_id, roster.next_id, roster.retired) == (CLUSTER_ID, 3, ())
    assert roster.members[1] == RosterMember("node1", "127.0.0.1", 1001, 2001, 3001, "")
    assert [member.log_id for member in roster.members.values()] == [A, "", C]


def test_the_context_round_trips_and_is_deterministic(tmp_path: Path) -> None:
    roster = formed(tmp_path, n0=A)
    assert rosters.parse(rosters.render(roster)) == roster
    backwards = roster._replace(members=dict(reversed(list(roster.members.items()))))
    assert rosters.render(backwards) == rosters.render(roster)
    assert rosters.render(UNFORMED) == ""
    assert rosters.parse("") == UNFORMED


@pytest.mark.parametrize(
    "context",
    [
        "{",
        "[]",
        "{}",
        '{"cluster_id":"","next_id":1,"members":{},"retired":[]}',
        '{"cluster_id":"ab","next_id":"1","members":{},"retired":[]}',
        '{"cluster_id":"ab","next_id":1,"members":{},"retired":[1]}',
        '{"cluster_id":"ab","next_id":1,"members":{},"retired":[],"more":1}',
        '{"cluster_id":"ab","next_id":1,"members":{"x":{}},"retired":[]}',
        '{"cluster_id":"ab","next_id":1,"members":{"0":{"name":"a"}},"retired":[]}',
        '{"cluster_id":"ab","next_id":1,"retired":[],"members":{"0":{"name":"a","host":"h","http_port":"1",'
        '"peer_port":2,"native_port":3,"incarnation":""}}}',
    ],
)
def test_an_invalid_roster_is_recognized_as_invalid(context: str) -> None:
    with pytest.raises(CorruptData, match="member list"):
        rosters.parse(context)


def test_a_log_id_is_bound_once_and_never_reused(tmp_path: Path) -> None:
    """Planted bugs: binding the most recently seen log id; binding a removed member's log to a new one with its id."""
    roster = rosters.with_log_id(formed(tmp_path), 0, A)
    assert rosters.with_log_id(roster, 0, B) == roster
    removed = rosters.without_member(roster, 0)
    assert removed.retired == (A,)
    readded = rosters.with_member(removed, 0, roster.members[0]._replace(log_id=""))
    assert rosters.with_log_id(readded, 0, A) == readded
    assert rosters.with_log_id(readded, 0, B).members[0].log_id == B


def test_ids_are_never_reused(tmp_path: Path) -> None:
    roster = formed(tmp_path)
    grown = rosters.with_member(roster, 7, roster.members[0])
    assert rosters.without_member(grown, 7).next_id == 8


def test_retired_log_ids_are_bounded(tmp_path: Path) -> None:
    roster = formed(tmp_path)
    for n in range(rosters.RETIRED_MAX + 5):
        member = roster.members[0]._replace(log_id=f"{n:016x}")
        roster = rosters.without_member(rosters.with_member(roster, 9, member), 9)
    assert len(roster.retired) == rosters.RETIRED_MAX
    assert roster.retired[-1] == f"{rosters.RETIRED_MAX + 4:016x}"


def test_a_leader_corrects_addresses_from_its_own_configuration(tmp_path: Path) -> None:
    """The log id stays bound. Planted bug: replacing the whole member record with the configured one."""
    roster = formed(tmp_path, n0=A)
    whole = config(3, tmp_path)
    moved = replace(whole, nodes=(replace(whole.nodes[0], host="elsewhere"), *whole.nodes[1:]))
    found = rosters.reconciled(roster, ALL_VOTERS, moved.nodes, {}, "unused")
    assert found.members[0] == roster.members[0]._replace(host="elsewhere")
    assert found.cluster_id == CLUSTER_ID
    assert rosters.reconciled(found, ALL_VOTERS, moved.nodes, {}, "unused") == found


@pytest.mark.parametrize("listed", [slice(0, 3), slice(1, 2)], ids=["by a founder", "by a node that joined"])
def test_only_an_address_at_which_a_member_was_found_is_published(tmp_path: Path, listed: slice) -> None:
    """Planted bugs: publishing the configured address regardless of what the member announces; never correcting the
    address of a member that the leader's configuration does not list.
    """
    roster = formed(tmp_path, n0=A)
    whole = config(3, tmp_path)
    wrong = (replace(whole.nodes[0], peer_port=9), *whole.nodes[1:])[listed]

    def published(place: tuple[str, int] | None) -> Roster:
        return rosters.reconciled(roster, ALL_VOTERS, wrong, {}, "unused", ambiguous={0: place})

    assert published(None) == roster
    assert published(("127.0.0.1", 2000)) == roster
    moved = published(("elsewhere", 7)).members[0]
    assert moved == roster.members[0]._replace(host="elsewhere", peer_port=7)


def test_a_leaving_member_is_retired_only_after_the_joint_membership(tmp_path: Path) -> None:
    """A joint membership still needs the address of an old voter. Planted bug: pruning by the new voters."""
    roster = formed(tmp_path, n0=A, n1=B, n2=C)
    joint = Membership((0, 1), outgoing=(0, 1, 2), auto_leave=True)
    whole = config(3, tmp_path)
    assert rosters.reconciled(roster, joint, whole.nodes, {}, "") == roster
    left = rosters.reconciled(roster, Membership((0, 1)), whole.nodes, {}, "")
    assert list(left.members) == [0, 1]
    assert left.retired == (C,)


def test_roles_while_joint_and_after() -> None:
    joint = Membership((0, 3), outgoing=(0, 1), learners=(4,), learners_next=(1,), auto_leave=True)
    assert [rosters.role_of(node, joint) for node in joint.nodes] == ["voter", "leaving", "joining", "learner"]
    assert rosters.role_of(3, Membership((0, 3))) == "voter"


def test_the_members_document_shows_connectivity_and_progress(tmp_path: Path) -> None:
    progress = Progress(101)
    progress.match_index = 90
    progress.become_replicate()
    document = rosters.members_document(
        formed(tmp_path, n0=A),
        Membership((0, 1), learners=(2,)),
        index=7,
        is_committed=True,
        leader=0,
        term=3,
        progress={2: progress},
        me=0,
        my_match_index=100,
        connected={2},
        caught_up_from=95,
    )
    assert {field: document[field] for field in ("cluster_id", "leader", "term", "index", "committed", "joint")} == {
        "cluster_id": CLUSTER_ID,
        "leader": 0,
        "term": 3,
        "index": 7,
        "committed": True,
        "joint": False,
    }
    view = {m["id"]: (m["role"], m["connected"], m["match_index"], m["state"]) for m in document["members"]}
    assert view == {
        0: ("voter", True, 100, None),
        1: ("voter", False, None, None),
        2: ("learner", True, 90, "replicate"),
    }
    assert [member["caught_up"] for member in document["members"]] == [True, None, False]
    assert document["members"][0]["incarnation"] == A


@pytest.mark.parametrize(("match_index", "log_id", "caught_up"), [(94, C, False), (95, "", False), (95, C, True)])
def test_a_learner_has_caught_up_once_it_may_be_promoted(
    tmp_path: Path, match_index: int, log_id: str, caught_up: bool
) -> None:
    """Planted bug: checking only the match index. A learner replicates before its log id is bound, but cannot be
    promoted until then.
    """
    progress = Progress(101)
    progress.match_index = match_index
    progress.become_replicate()
    document = rosters.members_document(
        formed(tmp_path, n0=A, n1=B, n2=log_id),
        Membership((0, 1), learners=(2,)),
        index=7,
        is_committed=True,
        leader=0,
        term=3,
        progress={2: progress},
        me=0,
        my_match_index=100,
        connected={2},
        caught_up_from=95,
    )
    assert document["members"][2]["caught_up"] is caught_up


@pytest.mark.parametrize("context", ["{", "[]"])
def test_no_versions_are_read_from_a_damaged_context(context: str) -> None:
    with pytest.raises(CorruptData):
        rosters.versions_of(context)


@pytest.mark.parametrize("fields", [None, ["a", 1], ["a", True, False]])
def test_a_malformed_placement_is_refused(fields: object) -> None:
    with pytest.raises(ValueError, match="invalid placement"):
        rosters.parse_placement(fields)


def test_changes_to_an_unlisted_node_have_no_effect(tmp_path: Path) -> None:
    roster = formed(tmp_path)
    assert rosters.without_member(roster, 9) == rosters.with_spare(roster, 9, is_spare=True) == roster


@pytest.mark.parametrize(("spare", "override"), [(False, True), (True, None)])
def test_a_spare_override_ends_once_the_placement_agrees(tmp_path: Path, spare: bool, override: bool | None) -> None:
    roster = rosters.with_spare(formed(tmp_path), 2, is_spare=True)
    assert rosters.with_placement(roster, 2, rosters.Placement("a", 0, spare)).members[2].spare_override is override
