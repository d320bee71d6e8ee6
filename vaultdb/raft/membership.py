"""The members of the group, and how they may change (thesis §4, paper §6).

A membership is *simple*, or *joint* while two sets of voters must agree. It takes effect when it is appended to the
log, not when it is committed (paper §6), and is rolled back if the log is truncated.

    simple        changes at most one voter: old and new majorities overlap (thesis §4.1)
    enter_joint   any change: from C to C,C' (§4.3)
    leave_joint   from C,C' to C'

The functions raise ChangeRefused for an invalid change. `changes.py` decides when a leader may begin one: the previous
change is committed, the leader has committed in its term, and a quorum would remain.

>>> three = Membership(voters=(0, 1, 2))
>>> simple(three, [Change(ChangeKind.LEARNER, 3)]).learners
(3,)
>>> changes = [Change(ChangeKind.VOTER, 3), Change(ChangeKind.LEARNER, 0)]
>>> voters_changed(three, changes)
2
>>> joint = enter_joint(three, changes)
>>> joint.voters, joint.outgoing, joint.learners_next, joint.voter_sets
((1, 2, 3), (0, 1, 2), (0,), ((1, 2, 3), (0, 1, 2)))
>>> leave_joint(joint)
Membership(voters=(1, 2, 3), outgoing=(), learners=(0,), learners_next=(), auto_leave=False, context='')
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple

from vaultdb.errors import ChangeRefused, CorruptData
from vaultdb.raft.messages import NodeId

_UNREADABLE = "a membership entry in the log is damaged or was written by an incompatible VaultDB release"


class ChangeKind(Enum):
    VOTER = "voter"
    """Add the node as a voter, or promote it."""
    LEARNER = "learner"
    """Add the node as a learner, or demote it. A learner gets the log but counts in no quorum (thesis §4.2.1)."""
    REMOVE = "remove"


class Change(NamedTuple):
    kind: ChangeKind
    node: NodeId


class Membership(NamedTuple):
    """The members of a Raft group. Each set of nodes is an ascending tuple.

    voters         the voters; in a joint membership, the new ones
    outgoing       the old voters of a joint membership; otherwise empty
    learners       the non-voting members, which are in neither set of voters
    learners_next  the old voters that become learners when the joint membership is left
    auto_leave     whether the leader leaves the joint membership as soon as it is committed
    context        the driver's data about the members, which is opaque to the core
    """

    voters: tuple[NodeId, ...]
    outgoing: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    auto_leave: bool = False
    context: str = ""

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def voter_sets(self) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """The pair (voters, outgoing voters). A quorum needs a majority of each set. The second set is empty, and is
        ignored, unless the membership is joint.
        """
        return self.voters, self.outgoing

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """All nodes that receive the log: voters of both sets, and learners."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def is_voter(self, node: NodeId) -> bool:
        return node in self.voters or node in self.outgoing


NOBODY_YET = Membership(())
"""The empty membership of a node that has yet to learn its group from a leader. Such a node never campaigns."""


def simple(current: Membership, changes: Sequence[Change]) -> Membership:
    """Return `current` with `changes` applied directly. At most one voter may be added or removed."""
    if current.is_joint:
        raise ChangeRefused("another membership change is in progress; try again when it has finished")
    changed = _changed(current, changes)
    changed = changed._replace(learners=_ordered({*changed.learners, *changed.learners_next}), learners_next=())
    if len({*current.voters} ^ {*changed.voters}) > 1:
        raise ChangeRefused("cannot change more than one voter at once; change them one at a time")
    return checked(changed)


def enter_joint(current: Membership, changes: Sequence[Change], *, auto_leave: bool = True) -> Membership:
    """Return the joint membership whose old voters are those of `current`, and whose new voters result from
    `changes`.
    """
    if current.is_joint:
        raise ChangeRefused("another membership change is already in progress; try again when it has finished")
    if not current.voters:
        raise ChangeRefused("the membership cannot be changed, because the cluster has no voters")
    changed = _changed(current, changes)
    return checked(changed._replace(outgoing=current.voters, auto_leave=auto_leave))


def leave_joint(current: Membership) -> Membership:
    """Return the simple membership that follows the joint membership `current`."""
    if not current.is_joint:
        raise ChangeRefused("cannot complete a membership change, because none is in progress")
    learners = _ordered({*current.learners, *current.learners_next})
    return checked(
        current._replace(outgoing=(), learners=learners, learners_next=(), auto_leave=False),
    )


def voters_changed(current: Membership, changes: Sequence[Change]) -> int:
    """Return the number of voters that `changes` would add or remove."""
    return len({*current.voters} ^ {*_changed(current, changes).voters})


def checked(membership: Membership) -> Membership:
    """Return `membership` if it is valid. Otherwise raise ChangeRefused, naming the broken rule."""
    voters, outgoing, learners, learners_next, auto_leave, _ = membership
    if not voters:
        raise ChangeRefused("the change would leave the cluster with no voters")
    if both := {*learners} & {*voters, *outgoing}:
        raise ChangeRefused(f"node {min(both)} cannot be both a voter and a learner")
    if invalid := {*learners_next} - ({*outgoing} - {*voters}):
        reason = "the new membership still lists it as a voter" if min(invalid) in voters else "it is not a voter"
        raise ChangeRefused(f"cannot demote node {min(invalid)}: {reason}")
    if auto_leave and not outgoing:
        raise ChangeRefused("internal error: the membership refers to a change that is not in progress")
    return membership


def _changed(current: Membership, changes: Iterable[Change]) -> Membership:
    """Apply `changes` in order. A voter that is demoted goes into `learners_next`."""
    voters, learners, learners_next = {*current.voters}, {*current.learners}, {*current.learners_next}
    for kind, node in changes:
        voters.discard(node)
        learners.discard(node)
        learners_next.discard(node)
        if kind is ChangeKind.VOTER:
            voters.add(node)
        elif kind is ChangeKind.LEARNER and node in current.voters:
            learners_next.add(node)
        elif kind is ChangeKind.LEARNER:
            learners.add(node)
    if not voters:
        raise ChangeRefused("the change would leave the cluster with no voters")
    return current._replace(voters=_ordered(voters), learners=_ordered(learners), learners_next=_ordered(learners_next))


def _ordered(nodes: Iterable[NodeId]) -> tuple[NodeId, ...]:
    return tuple(sorted(nodes))


# The payload of a MEMBERSHIP entry: JSON, so that a dump of the log can be read.


def encode(membership: Membership) -> bytes:
    """Encode `membership`. Equal memberships give equal bytes."""
    return json.dumps(membership._asdict(), separators=(",", ":"), sort_keys=True).encode()


def decode(payload: bytes) -> Membership:
    """Decode a membership. Raises CorruptData if it is malformed, because the log that held it cannot be trusted."""
    try:
        fields = json.loads(payload)
        sets = {name: _nodes(fields.pop(name)) for name in ("voters", "outgoing", "learners", "learners_next")}
        auto_leave, context = fields.pop("auto_leave"), fields.pop("context")
    except (ValueError, TypeError, AttributeError, KeyError) as error:
        raise CorruptData(_UNREADABLE) from error
    if fields or type(auto_leave) is not bool or type(context) is not str:
        raise CorruptData(_UNREADABLE)
    return Membership(**sets, auto_leave=auto_leave, context=context)


def _nodes(value: Any) -> tuple[NodeId, ...]:
    if type(value) is not list or not all(type(node) is int for node in value):
        raise ValueError(f"expected a list of node ids, but got {value!r}")
    return _ordered(value)
