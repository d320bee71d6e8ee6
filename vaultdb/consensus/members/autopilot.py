"""Replaces unreachable voters with spares, and returns leadership to the voters with the highest priority.

The leader acts only on what it has observed itself, without interruption: all timers restart with each term, each
change of the voters, and each stall of this process. So there is at most one replacement per `replace_after_ms`. Safety
does not depend on these timers. A replacement is an ordinary joint change, which the Raft core refuses unless the spare
has caught up and a majority of both sets of voters is alive. Both actions respect broken links (connectivity.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from vaultdb.config import ClusterSettings
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.fitness import LeaderFitness
from vaultdb.consensus.handover import HandoverPolicy
from vaultdb.consensus.members.connectivity import Connectivity
from vaultdb.consensus.peers.roster import UNFORMED, Roster, render, with_spare
from vaultdb.consensus.timers import HOUSEKEEPING_INTERVAL_NS
from vaultdb.errors import Busy, ChangeRefused
from vaultdb.raft.membership import Change, ChangeKind
from vaultdb.raft.messages import NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.progress import ProgressState
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.logs import audit_logger

_LAG_NS = NS_PER_S
"""A healthy peer has all entries that were committed this long ago."""
_STALL_NS = 2 * NS_PER_S


class Autopilot:
    """Observes the peers while this node leads. It does nothing in a cluster without spares and priorities."""

    def __init__(
        self,
        settings: ClusterSettings,
        raft: RaftNode,
        handover: HandoverPolicy,
        fitness: LeaderFitness,
        disk_space: DiskSpaceMonitor,
        connectivity: Connectivity,
    ) -> None:
        self._settings = settings
        self._raft = raft
        self._handover = handover
        self._fitness = fitness
        self._disk_space = disk_space
        self._connectivity = connectivity
        self._roster = UNFORMED
        self._is_needed = False
        self._observed: object = None
        """The term and the voters to which the timers belong."""
        self._observed_ns = self._pause_end_ns = self._sampled_ns = 0
        self._required_index = self._sampled_index = 0
        self._silent: dict[NodeId, int] = {}
        """The time since which each unreachable voter has been silent. The next two also hold start times."""
        self._healthy: dict[NodeId, int] = {}
        self._fit: dict[NodeId, int] = {}
        self._replacing: tuple[NodeId, NodeId, dict[str, str]] | None = None
        """The voter, the spare and the audit fields of a replacement that this node has proposed."""

    def update(self, now_ns: int, roster: Roster, *, leads: bool) -> None:
        """`leads` says whether this node leads a quorum, and has committed an entry of its term."""
        if roster is not self._roster:
            self._adopt(now_ns, roster)
        if not self._is_needed:
            return
        is_settled = self._raft.is_membership_committed and not self._raft.membership.is_joint
        if is_settled and self._replacing is not None:
            self._record_outcome(*self._replacing)
        if not leads:
            self._observed = None
        elif now_ns - self._observed_ns >= HOUSEKEEPING_INTERVAL_NS:
            self._observe(now_ns)
            if is_settled and not self._replace(now_ns):
                self._follow_priorities(now_ns)

    def disconnected(self, peer: NodeId) -> None:
        self._healthy.pop(peer, None)
        self._fit.pop(peer, None)

    def status(self, now_ns: int) -> dict[str, object]:
        """Return this node's additions to /cluster/members."""
        pairs = self._replacements(self._silent, self._healthy) if self._is_needed and self._observed else []
        paused_ms = max(0, self._pause_end_ns - now_ns) // NS_PER_MS if self._roster.priority_pause else 0
        return {"replaceable": sorted({voter for voter, _ in pairs}), "priority_paused_ms": paused_ms}

    def _adopt(self, now_ns: int, roster: Roster) -> None:
        if roster.priority_pause != self._roster.priority_pause:
            self._pause_end_ns = now_ns + self._settings.priority_pause_ms * NS_PER_MS
        self._roster, members = roster, roster.members
        has_spares = any(member.is_spare for member in members.values())
        self._is_needed = bool(has_spares or roster.has_priorities or roster.priority_pause or self._replacing)
        self._handover.priorities = (
            {} if roster.priority_pause else {node: one.placement.leader_priority for node, one in members.items()}
        )

    def _observe(self, now_ns: int) -> None:
        raft = self._raft
        observed = raft.term, raft.membership.voters
        if observed != self._observed or now_ns - self._observed_ns > _STALL_NS:
            self._silent, self._healthy, self._fit = {}, {}, {}
        self._observed, self._observed_ns = observed, now_ns
        if now_ns - self._sampled_ns >= _LAG_NS:
            self._required_index, self._sampled_index, self._sampled_ns = self._sampled_index, raft.commit_index, now_ns
        self._silent = {
            peer: self._silent.get(peer, now_ns)
            for peer, progress in raft.progress.items()
            if not progress.is_alive and peer in raft.membership.voters
        }
        self._healthy = {
            peer: self._healthy.get(peer, now_ns)
            for peer, progress in raft.progress.items()
            if progress.is_alive
            and progress.state is ProgressState.REPLICATE
            and progress.match_index >= self._required_index
            and peer not in self._disk_space.full
        }
        self._fit = {
            peer: self._fit.get(peer, now_ns)
            for peer in self._healthy
            if self._fitness.is_fit(peer, now_ns) and not self._connectivity.rank(peer)
        }

    def _replace(self, now_ns: int) -> bool:
        """Propose one replacement if any is due, and return whether it was proposed."""
        lost = _lasting(self._silent, self._settings.replace_after_ms, now_ns)
        for voter, spare in self._replacements(lost, _lasting(self._healthy, self._settings.stable_ms, now_ns)):
            roster = with_spare(with_spare(self._roster, voter, is_spare=True), spare, is_spare=False)
            if self._propose(roster, *_swap(voter, spare)):
                names = {"voter": roster.members[voter].name, "spare": roster.members[spare].name}
                self._replacing = voter, spare, names
                silent_ms = (now_ns - self._silent[voter]) // NS_PER_MS
                audit_logger().warning("voter replacement started", **names, unreachable_ms=silent_ms)
                return True
        return False

    def _replacements(self, lost: Iterable[NodeId], healthy: Iterable[NodeId]) -> list[tuple[NodeId, NodeId]]:
        """Return the permitted pairs of a lost voter and a healthy spare.

        Spares that reach the most voters come first, and then those at the voter's site.
        """
        membership, members = self._raft.membership, self._roster.members
        if not (lost and self._settings.self_healing) or not members.keys() >= {*membership.nodes}:
            return []
        site = {node: member.placement.site for node, member in members.items()}
        spares = [
            one for one in healthy if one in membership.learners and members[one].is_spare and members[one].log_id
        ]
        majority = _majority_site([site[node] for node in membership.voters])
        pairs = [
            (voter, spare)
            for voter in lost
            for spare in spares
            if voter in membership.voters
            and _majority_site([site[spare if node == voter else node] for node in membership.voters]) == majority
            and not self._connectivity.weakens(_swap(voter, spare))
        ]
        unreached = {spare: len(self._connectivity.unreached_voters(spare)) for spare in spares}
        return sorted(pairs, key=lambda pair: (unreached[pair[1]], site[pair[0]] != site[pair[1]], pair))

    def _record_outcome(self, voter: NodeId, spare: NodeId, names: dict[str, str]) -> None:
        voters, self._replacing = self._raft.membership.voters, None
        is_done = spare in voters and voter not in voters
        audit_logger().warning("voter replaced" if is_done else "voter replacement abandoned", **names)

    def _follow_priorities(self, now_ns: int) -> None:
        if not self._roster.priority_pause:
            self._handover.yield_to_priority(now_ns, _lasting(self._fit, self._settings.stable_ms, now_ns))
        elif now_ns >= self._pause_end_ns:
            self._propose(self._roster._replace(priority_pause=0))

    def _propose(self, roster: Roster, *changes: Change) -> bool:
        try:
            self._raft.propose_membership(changes, context=render(roster))
        except (ChangeRefused, Busy):
            return False
        return True


def _swap(voter: NodeId, spare: NodeId) -> list[Change]:
    return [Change(ChangeKind.VOTER, spare), Change(ChangeKind.LEARNER, voter)]


def _lasting(since_ns: dict[NodeId, int], duration_ms: int, now_ns: int) -> list[NodeId]:
    return [node for node, start_ns in since_ns.items() if now_ns - start_ns >= duration_ms * NS_PER_MS]


def _majority_site(sites: list[str]) -> str | None:
    """Return the site of more than half of the voters, if there is one. The nodes without a site count as one."""
    [(site, count)] = Counter(sites).most_common(1)
    return site if 2 * count > len(sites) else None
