"""The roster holds what the members know about each other. It is stored as the context string of each membership entry.

    {"cluster_id": "<32 hex>", "next_id": 5, "retired": ["<16 hex>", ...], "members":
        {"0": {"name", "host", "http_port", "peer_port", "native_port", "incarnation": "<16 hex>" or ""}, ...},
        "versions": {"peers": 4, ...}}

An empty string is the roster of a cluster that no leader has formed yet. The first leader chooses `cluster_id`.
`next_id` is above every id that was ever assigned.

`incarnation` is the id of the node's log (`log_id` in the code). It is chosen when the log is created, so a wiped disk
has a new one. It is "" until a leader has heard from the member and *bound* the id that it used. The log ids of former
members are `retired`, so that their disks are never accepted as members again.

From version 4 of `peers` on, a member may have "keys": its public keys in base64, the current one and the next. The
prefix of a key that was replaced, or whose node was removed, is `retired` too.

From version 7 of `commands` on, a member may have "placement" and "spare_override", and the roster "priority_pause".
They are omitted while they have their defaults.

`versions` lists the formats in use that are past their first version (vaultdb/versions.py). If there are none, the
field is omitted, so that the first release can read the roster. A program that lacks one of these versions exits when
it reads the roster, because it would not understand the following entries.

Because the roster is part of the log, all nodes agree on it. This module does no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from vaultdb import versions
from vaultdb.config import NodeAddress
from vaultdb.errors import CorruptData
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NodeId
from vaultdb.raft.progress import Progress, ProgressState
from vaultdb.versions import FIRST, PEERS_WITH_KEYS, Versions

RETIRED_MAX = 256
"""The most log ids and public keys of former members that are remembered in order to refuse them.

Forgetting the oldest is safe, because those nodes are still refused by their node ids, which are no longer members.
"""

_UNREADABLE = "a member list in the log is damaged or was written by an incompatible VaultDB release"


class Placement(NamedTuple):
    """The settings that a member's own configuration gives it."""

    site: str = ""
    leader_priority: int = 0
    spare: bool = False


class RosterMember(NamedTuple):
    """A member's name and addresses, the random id of its write-ahead log, and its public keys."""

    name: str
    host: str
    http_port: int
    peer_port: int
    native_port: int
    log_id: str = ""
    keys: tuple[str, ...] = ()
    placement: Placement = Placement()
    spare_override: bool | None = None
    """Takes precedence over `placement.spare`, after a change of the membership has decided otherwise."""

    @property
    def is_spare(self) -> bool:
        """Whether the member may be promoted automatically while it is a learner."""
        return self.placement.spare if self.spare_override is None else self.spare_override

    @property
    def addresses(self) -> frozenset[tuple[str, int]]:
        return frozenset((self.host, port) for port in (self.http_port, self.peer_port, self.native_port))


class Roster(NamedTuple):
    """The member list that is replicated with each membership, with the cluster's id and the format versions in use.

    `next_id` is above every node id that was ever assigned.
    """

    cluster_id: str
    next_id: NodeId
    members: Mapping[NodeId, RosterMember]
    retired: tuple[str, ...]
    """The ids of former members' write-ahead logs, and the first characters of revoked public keys. Peers that use any
    of them are refused.
    """
    versions: Versions = FIRST
    """The versions of the message and storage formats that the cluster uses once this member list is committed."""
    priority_pause: int = 0
    """A number that identifies the manual transfer for which leader priorities are suspended, or 0 if they are not."""

    @property
    def has_priorities(self) -> bool:
        return any(member.placement.leader_priority for member in self.members.values())


UNFORMED = Roster("", 0, {}, ())

_MEMBER_TYPES = (str, str, int, int, int, str, tuple, Placement)
_OPTIONAL_FIELDS = ("keys", "placement", "spare_override")
_KEY_CHARACTERS = 16


def log_id_text(log_id: int) -> str:
    return f"{log_id:016x}"


def member_of(address: NodeAddress) -> RosterMember:
    return RosterMember(address.name, address.host, address.http_port, address.peer_port, address.native_port)


def parse_placement(fields: Any) -> Placement:
    """Raises ValueError unless `fields` is a placement in the form of a list."""
    if not isinstance(fields, list | tuple) or [*map(type, fields)] != [str, int, bool]:
        raise ValueError(f"invalid placement {fields!r}")
    return Placement(*fields)


# The context string.


def render(roster: Roster) -> str:
    """Encode the member list as the JSON string that a membership entry stores. Equal lists give equal strings."""
    if roster == UNFORMED:
        return ""
    fields = roster._asdict() | {
        "members": {str(node): _fields_of(member) for node, member in roster.members.items()},
        "versions": versions.to_dict(roster.versions),
    }
    for name in ("versions", "priority_pause"):
        if not fields[name]:
            del fields[name]
    return json.dumps(fields, separators=(",", ":"), sort_keys=True)


def parse(context: str) -> Roster:
    """Decode the member list from `context`, the JSON string that a membership entry stores.

    Raises WrongRelease if the cluster uses formats that this program does not support. Raises CorruptData if `context`
    is malformed, because the log that contained it cannot be trusted.
    """
    if not context:
        return UNFORMED
    try:
        fields = json.loads(context)
        in_use = versions.in_use(fields.pop("versions", {}))  # first, because the rest may be in a newer format
        members = {int(node): _member(member) for node, member in fields.pop("members").items()}
        cluster_id, next_id, retired = fields.pop("cluster_id"), fields.pop("next_id"), tuple(fields.pop("retired"))
        pause = fields.pop("priority_pause", 0)
    except (ValueError, TypeError, AttributeError, KeyError) as error:
        raise CorruptData(_UNREADABLE) from error
    types = (type(cluster_id), type(next_id), type(pause), *map(type, retired))
    if fields or not cluster_id or types != (str, int, int, *[str] * len(retired)):
        raise CorruptData(_UNREADABLE)
    return Roster(cluster_id, next_id, members, retired, in_use, pause)


def versions_of(context: str) -> Versions:
    """Return the format versions in `context`, without validating the rest. Raises the same errors as `parse`."""
    try:
        return versions.in_use(json.loads(context).get("versions", {})) if context else versions.FIRST
    except (ValueError, AttributeError) as error:
        raise CorruptData(_UNREADABLE) from error


def _fields_of(member: RosterMember) -> dict[str, Any]:
    """Return the JSON fields of `member`."""
    fields = member._asdict()
    fields["incarnation"] = fields.pop("log_id")
    for name in _OPTIONAL_FIELDS:
        if fields[name] == RosterMember._field_defaults[name]:
            del fields[name]
    return fields


def _member(fields: Any) -> RosterMember:
    address = {name: value for name, value in fields.items() if name not in ("incarnation", "keys", "placement")}
    keys = fields.get("keys", [])
    placement = parse_placement(fields.get("placement", Placement()))
    member = RosterMember(**address, log_id=fields.get("incarnation", ""), keys=tuple(keys), placement=placement)
    has_types = (type(keys), *map(type, member[:-1])) == (list, *_MEMBER_TYPES)
    if not (has_types and isinstance(member.spare_override, bool | None) and all(type(key) is str for key in keys)):
        raise ValueError(f"invalid member record {fields!r}")
    return member


# Changes. Each returns a new roster.


def with_member(roster: Roster, node: NodeId, member: RosterMember) -> Roster:
    """Return the member list with `member` added as `node`, replacing any earlier details."""
    members = {**roster.members, node: member}
    return roster._replace(members=_ordered(members), next_id=max(roster.next_id, node + 1))


def without_member(roster: Roster, node: NodeId) -> Roster:
    """Return the member list without `node`, whose log id and public keys are marked as no longer accepted."""
    members = dict(roster.members)
    gone = members.pop(node, None)
    if gone is None:
        return roster
    retired = (*roster.retired, gone.log_id) if gone.log_id else roster.retired
    return _without_keys(roster._replace(members=members, retired=retired[-RETIRED_MAX:]), gone.keys)


def with_placement(roster: Roster, node: NodeId, placement: Placement) -> Roster:
    """Return the member list with a new placement for `node`. An override ends once the placement agrees with it."""
    member = roster.members.get(node)
    if member is None or member.placement == placement:
        return roster
    override = None if member.spare_override == placement.spare else member.spare_override
    return with_member(roster, node, member._replace(placement=placement, spare_override=override))


def with_spare(roster: Roster, node: NodeId, *, is_spare: bool) -> Roster:
    """Return the member list with `node` marked as a spare or not."""
    if (member := roster.members.get(node)) is None:
        return roster
    override = None if is_spare == member.placement.spare else is_spare
    return with_member(roster, node, member._replace(spare_override=override))


def with_keys(roster: Roster, node: NodeId, keys: Iterable[str]) -> Roster:
    """Return the member list with `keys` as the public keys of `node`, and its previous keys revoked.

    Keys that were revoked earlier are not added.
    """
    member, new = roster.members.get(node), tuple(key for key in keys if not is_retired(roster, key))
    if member is None or not new or new == member.keys:
        return roster
    return _without_keys(with_member(roster, node, member._replace(keys=new)), member.keys)


def with_keys_unretired(roster: Roster, keys: Iterable[str]) -> Roster:
    """Return the member list with the revoked public `keys` accepted again, for a node that an operator adds again."""
    names = {key[:_KEY_CHARACTERS] for key in keys}
    return roster._replace(retired=tuple(name for name in roster.retired if name not in names))


def is_retired(roster: Roster, key: str) -> bool:
    return key[:_KEY_CHARACTERS] in roster.retired


def _without_keys(roster: Roster, keys: Iterable[str]) -> Roster:
    """Return the member list with the public `keys` revoked, except those that a member still has."""
    in_use = {key for member in roster.members.values() for key in member.keys}
    gone = (key[:_KEY_CHARACTERS] for key in keys if key not in in_use)
    return roster._replace(retired=(*roster.retired, *gone)[-RETIRED_MAX:])


def with_log_id(roster: Roster, node: NodeId, log_id: str) -> Roster:
    """Return the member list with `log_id` recorded as the id of the log of `node`.

    Nothing changes if the node already has a log id, or if `log_id` belongs to a former member.
    """
    member = roster.members.get(node)
    if member is None or member.log_id or log_id in roster.retired:
        return roster
    return with_member(roster, node, member._replace(log_id=log_id))


def pruned(roster: Roster, membership: Membership) -> Roster:
    """Return the member list without the nodes that are no longer in `membership`."""
    for node in set(roster.members).difference(membership.nodes):
        roster = without_member(roster, node)
    return roster


def reconciled(
    roster: Roster,
    membership: Membership,
    configured: Iterable[NodeAddress],
    log_ids: Mapping[NodeId, str],
    new_cluster_id: str,
    new_versions: Versions = FIRST,
    ambiguous: Mapping[NodeId, tuple[str, int] | None] = MappingProxyType({}),
    keys: Mapping[NodeId, Iterable[str]] = MappingProxyType({}),
) -> Roster:
    """Return the member list `roster`, updated with what the leader knows about the members.

    Members get their names and addresses from `configured`, the leader's configuration. Members that are missing there
    are left unchanged. `log_ids` holds the log id that each member has used, and `keys` the public keys that it has
    announced. `new_cluster_id` and `new_versions` are used if the cluster has no id yet. `ambiguous` maps each member
    with several possible addresses to the address that works, or to None, which leaves its address unchanged.
    """
    listed = {address.id: member_of(address) for address in configured}
    if not roster.cluster_id:
        next_id = max((0, *membership.nodes, *listed)) + 1
        roster = roster._replace(cluster_id=new_cluster_id, next_id=next_id, versions=new_versions)
    roster = pruned(roster, membership)
    for node in membership.nodes:
        known, wanted = roster.members.get(node), listed.get(node)
        if node in ambiguous:
            details, place = wanted or known, ambiguous[node]
            wanted = details._replace(host=place[0], peer_port=place[1]) if details and place else None
        if wanted is not None:
            kept = {name: getattr(known or wanted, name) for name in ("log_id", *_OPTIONAL_FIELDS)}
            if (wanted := wanted._replace(**kept)) != known:
                roster = with_member(roster, node, wanted)
        if node in log_ids:
            roster = with_log_id(roster, node, log_ids[node])
        if node in keys and roster.versions.peers >= PEERS_WITH_KEYS:
            roster = with_keys(roster, node, keys[node])
    return roster


# Views.


def members_document(
    roster: Roster,
    membership: Membership,
    *,
    index: int,
    is_committed: bool,
    leader: NodeId | None,
    term: int,
    progress: Mapping[NodeId, Progress],
    me: NodeId,
    my_match_index: int | None,
    connected: Iterable[NodeId],
    caught_up_from: int,
    full_disks: Collection[NodeId] = (),
) -> dict[str, Any]:
    """Return the members as one node sees them, for /cluster/members.

    Only a leader has `progress` and `my_match_index`. A member is "caught_up", and may be promoted, if its log id is
    recorded in `roster` and its match index is at least `caught_up_from`.
    """
    reached = {*connected, me}

    def fields(node: NodeId) -> dict[str, Any]:
        member = roster.members.get(node)
        known = progress.get(node)
        match_index = known.match_index if known is not None else my_match_index if node == me else None
        placement = member.placement if member else Placement()
        return {
            "id": node,
            "name": member.name if member else None,
            "host": member.host if member else None,
            "http_port": member.http_port if member else None,
            "peer_port": member.peer_port if member else None,
            "native_port": member.native_port if member else None,
            "role": role_of(node, membership),
            "site": placement.site or None,
            "leader_priority": placement.leader_priority,
            "spare": member is not None and member.is_spare and node in membership.learners,
            "spare_override": member.spare_override if member else None,
            "incarnation": member.log_id if member else "",
            "public_keys": [*member.keys] if member else [],
            "connected": node in reached,
            "disk_full": node in full_disks,
            "match_index": match_index,
            "state": known.state.value if known is not None else None,
            "caught_up": None
            if match_index is None
            else member is not None and _is_caught_up(member, known, match_index, caught_up_from),
        }

    return {
        "cluster_id": roster.cluster_id,
        "leader": leader,
        "term": term,
        "index": index,
        "committed": is_committed,
        "joint": membership.is_joint,
        "members": [fields(node) for node in membership.nodes],
    }


def _is_caught_up(member: RosterMember, progress: Progress | None, match_index: int, caught_up_from: int) -> bool:
    """Return whether `member` may be promoted. `progress` is None for the leader itself."""
    replicates = progress is None or progress.state is ProgressState.REPLICATE
    return replicates and match_index >= caught_up_from and member.log_id != ""


def role_of(node: NodeId, membership: Membership) -> str:
    """Return the role of `node`, which is normally "voter" or "learner".

    In a joint membership, a node that is only among the new voters is "joining", and one that is only among the old
    voters is "leaving".
    """
    if node not in membership.voters:
        return "leaving" if node in membership.outgoing else "learner"
    return "joining" if membership.is_joint and node not in membership.outgoing else "voter"


def _ordered(members: Mapping[NodeId, RosterMember]) -> dict[NodeId, RosterMember]:
    return dict(sorted(members.items()))
