"""Tests of membership change requests: the changes that they produce, and the error messages for invalid ones."""

from __future__ import annotations

from typing import Any

import pytest

from vaultdb.consensus.members import changes
from vaultdb.consensus.peers.roster import UNFORMED, Roster, RosterMember
from vaultdb.errors import BadRequest, ChangeRefused, NotFound, VaultError
from vaultdb.raft.membership import Change, ChangeKind, Membership

A = f"{1:016x}"
ROSTER = Roster(
    "ab",
    4,
    {n: RosterMember(f"node{n}", "h", 10 + n, 20 + n, 30 + n, A if n != 3 else "") for n in range(4)},
    (),
)
MEMBERSHIP = Membership((0, 1), learners=(2, 3))
ADDRESS = {"name": "node9", "host": "h", "http_port": 19, "peer_port": 29, "native_port": 39}
ADD = {"change": "add", **ADDRESS}


def plan(*argument: Any) -> changes.PlannedChange:
    return changes.plan(list(argument), MEMBERSHIP, ROSTER)


def test_a_node_in_the_leaders_configuration_is_added_as_configured() -> None:
    """Otherwise, the leader would report success and then immediately revert to the address in its configuration.

    Planted bug: ignoring the configuration.
    """
    node = 7
    listed = {node: RosterMember("other", "h7", 20_071, 20_072, 20_073)}
    with pytest.raises(ChangeRefused, match=f"the leader's configuration lists node {node} as 'other'"):
        changes.plan([{**ADD, "id": node}], MEMBERSHIP, ROSTER, listed)
    as_listed = {name: getattr(listed[node], name) for name in RosterMember._fields[:5]}
    planned = changes.plan([{"change": "add", "id": node, **as_listed}], MEMBERSHIP, ROSTER, listed)
    assert planned.roster.members[node] == listed[node]


def test_a_new_node_becomes_a_learner_under_an_id_that_was_never_used() -> None:
    planned = plan(ADD)
    assert planned.changes == [Change(ChangeKind.LEARNER, 4)]
    assert planned.roster.members[4] == RosterMember("node9", "h", 19, 29, 39, "")
    assert planned.roster.next_id == 5


@pytest.mark.parametrize("host", ["127.0.0.1", "127.9.9.9", "::1", "localhost"])
def test_a_loopback_node_cannot_join_a_cluster_on_other_machines(host: str) -> None:
    """This happens with `node --join` without --host. Caught: the node became a learner that no leader could reach."""
    with pytest.raises(BadRequest, match="--host"):
        plan({**ADD, "host": host})
    local = ROSTER._replace(members={n: member._replace(host="127.0.0.1") for n, member in ROSTER.members.items()})
    assert changes.plan([{**ADD, "host": host}], MEMBERSHIP, local).changes == [Change(ChangeKind.LEARNER, 4)]


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "[0::0]"])
def test_a_wildcard_address_is_refused(host: str) -> None:
    with pytest.raises(BadRequest, match="not an address that other nodes can connect to"):
        plan({**ADD, "host": host})


def test_several_changes_can_be_combined() -> None:
    other = {**ADD, "name": "node8", "http_port": 18, "peer_port": 28, "native_port": 38}
    planned = plan(
        {"change": "promote", "id": 2}, {"change": "demote", "id": 1}, ADD, other, {"change": "remove", "id": 0}
    )
    assert planned.changes == [
        Change(ChangeKind.VOTER, 2),
        Change(ChangeKind.LEARNER, 1),
        Change(ChangeKind.LEARNER, 4),
        Change(ChangeKind.LEARNER, 5),
        Change(ChangeKind.REMOVE, 0),
    ]


def test_a_removed_members_id_may_be_given_again_and_its_old_disk_is_retired() -> None:
    """The roster may not have been pruned yet. Planted bug: the old log id stays bound to the new node."""
    planned = changes.plan([{**ADD, "id": 1}], Membership((0,)), ROSTER)
    assert planned.changes == [Change(ChangeKind.LEARNER, 1)]
    assert planned.roster.members[1].log_id == ""
    assert A in planned.roster.retired


@pytest.mark.parametrize(
    ("argument", "error", "message"),
    [
        (None, BadRequest, "at least one"),
        ([], BadRequest, "at least one"),
        (["add"], BadRequest, "must be a JSON object"),
        ([{"change": "grow", "id": 1}], BadRequest, "grow"),
        ([{"change": "promote"}], BadRequest, "must be an integer"),
        ([{"change": "promote", "id": "1"}], BadRequest, "must be an integer"),
        ([{"change": ["promote"], "id": 1}], BadRequest, "unknown membership change"),
        ([{"change": "promote", "id": 1, "host": "h"}], BadRequest, 'unexpected field "host"'),
        ([{"change": "promote", "id": 9}], NotFound, "node 9 is not a member"),
        ([{"change": "promote", "id": 1}], ChangeRefused, "already a voter"),
        ([{"change": "promote", "id": 3}], ChangeRefused, "not contacted the leader"),
        ([{"change": "demote", "id": 2}], ChangeRefused, "already a learner"),
        ([{"change": "remove", "id": 9}], NotFound, "node 9"),
        ([{"change": "promote", "id": 2}, {"change": "remove", "id": 2}], BadRequest, "twice"),
        ([{"change": "add", "name": "x"}], BadRequest, "http_port"),
        ([{**ADD, "extra": 1}], BadRequest, "extra"),
        ([{**ADD, "name": "No Name"}], BadRequest, "name"),
        ([{**ADD, "peer_port": 70_000}], BadRequest, "70000"),
        ([{**ADD, "peer_port": "29"}], BadRequest, "peer_port"),
        ([{**ADD, "id": -1}], BadRequest, "-1"),
        ([{**ADD, "native_port": 19}], BadRequest, "different"),
        ([{**ADD, "id": 1}], ChangeRefused, "node 1 is already a member"),
        ([{**ADD, "name": "node0"}], ChangeRefused, "'node0' is already used by node 0"),
        ([{**ADD, "peer_port": 31}], ChangeRefused, "h:31 is already used by node 1"),
        ([ADD, ADD], ChangeRefused, "node 4"),
    ],
)
def test_invalid_changes_are_refused_with_a_reason(argument: Any, error: type[VaultError], message: str) -> None:
    with pytest.raises(error, match=message):
        changes.plan(argument, MEMBERSHIP, ROSTER)


def test_a_node_is_not_added_to_a_cluster_that_is_not_formed() -> None:
    with pytest.raises(ChangeRefused, match="being formed"):
        changes.plan([ADD], MEMBERSHIP, UNFORMED)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"change": "promote", "id": 1}, True),
        ({"change": "promote", "id": 2}, False),
        ({"change": "demote", "id": 2}, True),
        ({"change": "demote", "id": 1}, False),
        ({"change": "remove", "id": 9}, True),
        ({"change": "remove", "id": 1}, False),
        (ADD, False),
        ({"change": "add", "name": "node1", "host": "h", "http_port": 11, "peer_port": 21, "native_port": 31}, True),
        ({"change": "add", "name": "node1", "host": "h", "http_port": 11, "peer_port": 21, "native_port": 32}, False),
        ({"change": "grow"}, False),
        ({}, False),
    ],
)
def test_whether_a_change_is_in_effect(fields: dict[str, Any], expected: bool) -> None:
    assert changes.is_in_effect([fields], MEMBERSHIP, ROSTER) is expected
    assert changes.is_in_effect([fields, {"change": "promote", "id": 0}], MEMBERSHIP, ROSTER) is expected
    assert not changes.is_in_effect("nonsense", MEMBERSHIP, ROSTER)


def test_the_spare_flag_must_be_a_boolean() -> None:
    with pytest.raises(BadRequest, match='"spare" must be true or false'):
        plan({**ADD, "spare": "yes"})


@pytest.mark.parametrize("argument", [None, [7]])
def test_a_malformed_retry_reuses_no_node_id(argument: Any) -> None:
    assert not changes.reuses_node_id(argument, ROSTER)
