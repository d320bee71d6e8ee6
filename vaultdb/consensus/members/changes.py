"""Turns admin requests into changes of the Raft membership and of the member list in it. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from pydantic import ValidationError

from vaultdb.config import NodeAddress
from vaultdb.consensus.peers.keys import is_key
from vaultdb.consensus.peers.roster import (
    Roster,
    RosterMember,
    member_of,
    pruned,
    with_keys_unretired,
    with_member,
    with_spare,
)
from vaultdb.errors import BadRequest, ChangeNotYet, ChangeRefused, NotFound
from vaultdb.net import hosts
from vaultdb.raft.membership import Change, ChangeKind, Membership
from vaultdb.raft.messages import NodeId
from vaultdb.versions import COMMANDS_WITH_PLACEMENT, PEERS_WITH_KEYS

_KINDS = {"promote": ChangeKind.VOTER, "demote": ChangeKind.LEARNER, "remove": ChangeKind.REMOVE}
_ADD = "add"
_SPARE = "spare"
_WILDCARDS = ("0.0.0.0", "0", "::")
_ADDRESS_FIELDS = ("name", "host", "http_port", "peer_port", "native_port")


class PlannedChange(NamedTuple):
    """The membership changes to propose to the Raft core, and the member list (`roster`) that results from them."""

    changes: list[Change]
    roster: Roster


def plan(
    argument: Any,
    membership: Membership,
    roster: Roster,
    listed: Mapping[NodeId, RosterMember] = MappingProxyType({}),
    keys_of: Callable[[str], Sequence[str]] = lambda _: (),
) -> PlannedChange:
    """Validate a request to change the members, and return the changes to propose to the Raft core.

    `argument` is a list with one map for each change (ipc.Admin). `roster` is the current member list. `listed` holds
    the members in the leader's configuration; a new member must not contradict it. `keys_of` returns the public keys
    that the leader's key file has for a node name.

    Raises BadRequest if the request is malformed, NotFound for an unknown id, ChangeRefused if it conflicts with the
    current members, and ChangeNotYet for a new voter that no leader has heard from yet. The Raft core checks the
    remaining preconditions.
    """
    if not roster.cluster_id:
        raise ChangeRefused("the cluster is still being formed; try again")
    if not isinstance(argument, list) or not argument:
        raise BadRequest("a membership request must contain a list of at least one change")
    roster = pruned(roster, membership)
    changes: list[Change] = []
    marked: list[NodeId] = []
    for fields in argument:
        if not isinstance(fields, dict):
            raise BadRequest("each membership change must be a JSON object")
        if _SPARE in fields or fields.get("change") == _SPARE:
            _check_spare(fields.get(_SPARE, True), roster)
        if fields.get("change") == _ADD:
            node, member = _new_member(fields, membership, roster)
            if node in listed and listed[node] != member._replace(keys=(), spare_override=None):
                where = hosts.with_port(listed[node].host, listed[node].http_port)
                raise ChangeRefused(
                    f"the leader's configuration lists node {node} as {listed[node].name!r} at {where}; use that name"
                    " and address, choose another id, or correct the configuration"
                )
            roster = with_member(with_keys_unretired(roster, (*member.keys, *keys_of(member.name))), node, member)
            changes.append(Change(ChangeKind.LEARNER, node))
        elif fields.get("change") == _SPARE:
            node = _member_id(fields, membership, _SPARE)
            if node not in membership.learners:
                raise ChangeRefused(f"node {node} is a voter; only a learner can be a spare")
            roster = with_spare(roster, node, is_spare=fields.get(_SPARE, True))
            marked.append(node)
        else:
            changes.append(_change_of(fields, membership, roster))
            roster = with_spare(roster, changes[-1].node, is_spare=False)
    nodes = [change.node for change in changes] + marked
    if len(set(nodes)) < len(nodes):
        raise BadRequest("the request changes the same member twice; specify each member only once")
    return PlannedChange(changes, roster)


def is_in_effect(argument: Any, membership: Membership, roster: Roster) -> bool:
    """Return whether all changes in `argument` have taken effect. Return False if it is malformed."""
    if not isinstance(argument, list) or not all(isinstance(fields, dict) for fields in argument):
        return False
    return all(_is_applied(fields, membership, roster) for fields in argument)


def reuses_node_id(argument: Any, roster: Roster) -> bool:
    """Return whether `argument` adds a node under an id that has been assigned before."""
    if not isinstance(argument, list) or not all(isinstance(fields, dict) for fields in argument):
        return False
    ids = [fields.get("id") for fields in argument if fields.get("change") == _ADD]
    return any(type(node) is int and node < roster.next_id for node in ids)


def _new_member(fields: Mapping[str, Any], membership: Membership, roster: Roster) -> tuple[NodeId, RosterMember]:
    node = fields.get("id", max((roster.next_id, *(known + 1 for known in roster.members))))
    if set(fields) - {"change", "id", "public_key", _SPARE} != set(_ADDRESS_FIELDS):
        taken = f"{', '.join(_ADDRESS_FIELDS)} (id and public_key are optional)"
        given = ", ".join(str(name) for name in fields if name != "change") or "none of them"
        raise BadRequest(f"adding a member requires the fields {taken}, but the request has {given}")
    key = fields.get("public_key")
    if key is not None and not is_key(key):
        raise BadRequest("the new member's public_key must be 32 bytes in base64")
    try:
        member = member_of(NodeAddress(id=node, **{name: fields[name] for name in _ADDRESS_FIELDS}))
    except ValidationError as error:
        fault = error.errors()[0]
        where = ".".join(map(str, fault["loc"]))
        reason = fault["msg"].removeprefix("Value error, ").replace("Input should", "must")
        if fault["type"] == "int_type" and isinstance(fault["input"], str):
            reason = "must be an integer, not a string"
        raise BadRequest(f"the new member's {where} is invalid: {reason} (value {fault['input']!r})") from error
    if len(member.addresses) < len({"http", "peer", "native"}):
        raise BadRequest(f"the HTTP, peer and Redis ports of {member.name!r} must all be different")
    if member.host in _WILDCARDS:
        raise BadRequest(f"the new member's host {member.host!r} is not an address that other nodes can connect to")
    others = [known.host for known in roster.members.values()]
    if hosts.is_loopback(member.host) and others and not any(map(hosts.is_loopback, others)):
        raise BadRequest(
            f"the new member's host {member.host!r} is a loopback address, which the other members cannot reach;"
            " specify a reachable address, for example with `vaultdb node --join ... --host HOST`"
        )
    if node in membership.nodes or node in roster.members:
        raise ChangeRefused(f"node {node} is already a member")
    for other, known in roster.members.items():
        if known.name == member.name:
            raise ChangeRefused(f"the name {member.name!r} is already used by node {other}")
        for host, port in sorted(known.addresses & member.addresses):
            raise ChangeRefused(
                f"the address {hosts.with_port(host, port)} is already used by node {other}, {known.name!r}"
            )
    if key is not None and roster.versions.peers >= PEERS_WITH_KEYS:
        member = member._replace(keys=(key,))
    return node, member._replace(spare_override=fields.get(_SPARE))


def _check_spare(is_spare: Any, roster: Roster) -> None:
    if type(is_spare) is not bool:
        raise BadRequest('invalid membership change: "spare" must be true or false')
    if roster.versions.commands < COMMANDS_WITH_PLACEMENT:
        raise ChangeRefused("spares need a newer data format; run `vaultdb cluster upgrade` first")


def _member_id(fields: Mapping[str, Any], membership: Membership, *other_fields: str) -> NodeId:
    node = fields.get("id")
    if type(node) is not int:
        raise BadRequest('invalid membership change: "id" must be an integer')
    if unknown := set(fields) - {"change", "id", *other_fields}:
        raise BadRequest(f'invalid membership change: unexpected field "{min(map(str, unknown))}"')
    if node not in membership.nodes:
        raise NotFound(f"node {node} is not a member; the members are {', '.join(map(str, membership.nodes))}")
    return node


def _change_of(fields: Mapping[str, Any], membership: Membership, roster: Roster) -> Change:
    if (kind := _KINDS.get(str(fields.get("change")))) is None:
        raise BadRequest(
            f"unknown membership change {fields.get('change', '')!r}; use add, promote, demote, spare or remove"
        )
    node = _member_id(fields, membership)
    member = roster.members.get(node)
    if kind is ChangeKind.VOTER:
        if node in membership.voters:
            raise ChangeRefused(f"node {node} is already a voter")
        if member is None or not member.log_id:
            raise ChangeNotYet(f"node {node} has not contacted the leader yet; check that it is running")
    if kind is ChangeKind.LEARNER and node in membership.learners:
        raise ChangeRefused(f"node {node} is already a learner")
    return Change(kind, node)


def _is_applied(fields: Mapping[str, Any], membership: Membership, roster: Roster) -> bool:
    node = fields.get("id")
    match fields.get("change"):
        case "promote":
            return node in membership.voters
        case "demote":
            return node in membership.learners
        case "spare":
            return any(
                known == node and known in membership.learners and member.is_spare == fields.get(_SPARE, True)
                for known, member in roster.members.items()
            )
        case "remove":
            return node not in membership.nodes
        case "add":
            wanted = [fields.get(name) for name in _ADDRESS_FIELDS]
            return any(
                [*member[: len(wanted)]] == wanted and known in membership.nodes and node in (None, known)
                for known, member in roster.members.items()
            )
        case _:
            return False
