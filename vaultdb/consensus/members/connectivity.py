"""Tells the leader which of the other members cannot reach each other, and checks its decisions against that.

The leader reaches every voter that it counts on, but its successor may not. So a follower reports the members to which
it has no connection, whenever they change and once a second. While it has all its connections it sends nothing, like a
node of an older release. Safety does not depend on these reports.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.format import Admin
from vaultdb.errors import ChangeNotYet
from vaultdb.net.topology import Link, can_lead, cut_off_from, link, tolerated_failures
from vaultdb.raft.membership import Change, ChangeKind
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.runtime.clock import NS_PER_S

UNREACHED = "unreached"
"""The `operation` of the ADMIN message with a follower's report. Leaders of older releases refuse it, harmlessly."""
_VALID_NS = 3 * NS_PER_S


class Connectivity:
    """Sends this node's report to the leader, and collects those of the others while it leads."""

    def __init__(self, raft: RaftNode, peers: Peers) -> None:
        self._raft = raft
        self._peers = peers
        self._sent: tuple[int, list[NodeId]] = (0, [])
        """The term and the content of this node's last report."""
        self._resend_ns = 0
        self._reports: dict[NodeId, tuple[frozenset[NodeId], int]] = {}
        """The members that each follower cannot reach, and when it said so."""
        self.broken: set[Link] = set()
        """The links that fail in at least one direction, although this leader reaches both ends."""

    def update(self, now_ns: int) -> None:
        raft = self._raft
        if raft.leader not in (NOBODY, raft.id):
            self._report(now_ns)
        if not self._reports:
            return
        reached = self._reached()
        self._reports = {
            peer: (unreached, at_ns)
            for peer, (unreached, at_ns) in self._reports.items()
            if unreached and raft.leader == raft.id and now_ns - at_ns < _VALID_NS
        }
        self.broken = {ends for ends in self._reported() if reached.issuperset(ends)}
        raft.rank_successors({node: self.rank(node) for ends in self.broken for node in ends})

    def on_report(self, peer: NodeId, unreached: Any, now_ns: int) -> None:
        if isinstance(unreached, list) and all(type(node) is int for node in unreached):
            self._reports[peer] = frozenset(unreached) - {peer, self._raft.id}, now_ns

    def rank(self, node: NodeId) -> int:
        """Return 0 if `node` reaches all running members, and otherwise more. A voter outweighs all learners."""
        nodes = self._raft.membership.nodes
        return len(nodes) * len(self.unreached_voters(node)) + len(cut_off_from(node, nodes, self.broken))

    def unreached_voters(self, node: NodeId) -> list[NodeId]:
        """Return the running voters that `node` would lose as the leader."""
        return cut_off_from(node, self._raft.membership.voters, self.broken)

    def reaches_quorum(self, node: NodeId) -> bool:
        voters = self._raft.membership.voters
        return not self.broken or can_lead(node, len(voters), self._reached().intersection(voters), self.broken)

    def check_transfer(self, target: NodeId) -> None:
        """Raise ChangeNotYet if a running voter would be cut off from the leader once `target` leads.

        NOBODY stands for the voter with the lowest rank.
        """
        raft = self._raft
        if target == NOBODY:
            target = min(
                self._reached().intersection(raft.membership.voters) - {raft.id}, key=self.rank, default=NOBODY
            )
        if target in raft.membership.voters and (lost := self.unreached_voters(target)):
            raise _refusal(f"cannot transfer leadership to node {target}", [link(target, node) for node in lost])

    def check_change(self, changes: Sequence[Change]) -> None:
        """Raise ChangeNotYet if `changes` would weaken the cluster because of broken links between the new voters."""
        if self.weakens(changes):
            voters = self._voters_after(changes)
            raise _refusal("this change would endanger the quorum", [*filter(voters.issuperset, self.broken)])

    def weakens(self, changes: Sequence[Change]) -> bool:
        """Return whether the new voters would tolerate fewer failures than the current ones, and fewer than they would
        if all their links worked.
        """
        if not self.broken:
            return False
        raft, voters, reached = self._raft, self._voters_after(changes), self._reached()
        after, at_best = (tolerated_failures(len(voters), voters & reached, broken) for broken in (self.broken, ()))
        # A voter that only the followers reach is still of use, once this leader has failed.
        current, reported = {*raft.membership.voters}, self._reported()
        remote = {node for node in current - reached if len(cut_off_from(node, reached, reported)) < len(reached) - 1}
        broken = reported | {link(raft.id, node) for node in remote}
        return after < min(at_best, tolerated_failures(len(current), current & reached | remote, broken))

    def _voters_after(self, changes: Sequence[Change]) -> set[NodeId]:
        promoted = {change.node for change in changes if change.kind is ChangeKind.VOTER}
        return {*self._raft.membership.voters} - {change.node for change in changes} | promoted

    def _reached(self) -> set[NodeId]:
        """Return this leader and the members that respond to it."""
        alive = {peer for peer, progress in self._raft.progress.items() if progress.is_alive}
        return {self._raft.id, *(alive & self._peers.connected)}

    def _reported(self) -> set[Link]:
        return {link(peer, node) for peer, (unreached, _) in self._reports.items() for node in unreached}

    def _report(self, now_ns: int) -> None:
        raft = self._raft
        unreached = sorted({*raft.membership.nodes} - self._peers.connected - {raft.id})
        is_due = (raft.term, unreached) != self._sent or now_ns >= self._resend_ns
        if is_due and (unreached or self._sent[1]):
            self._sent, self._resend_ns = (raft.term, unreached), now_ns + NS_PER_S
            self._peers.send(raft.leader, Admin(0, UNREACHED, unreached, False))


def _refusal(what: str, broken: Collection[Link]) -> ChangeNotYet:
    links = ", or between ".join(f"node {one} and node {other}" for one, other in sorted(broken))
    return ChangeNotYet(f"{what}, because there is no working link between {links}; `vaultdb status` shows the cause")
