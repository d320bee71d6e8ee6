"""Decides whether this node is fit to lead, and which peers would be better leaders.

A node is unfit if it can reach a quorum only over lossy links, or if it or its processes keep restarting. Once a
second, each follower reports to the leader how often it was started in the last hour, which of its links lose no
packets, whether its disk is slow, and whether it considers itself unfit. So if all links are bad, or all nodes keep
restarting, no node counts as fitter and leadership stays where it is.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.format import Admin
from vaultdb.consensus.peers.links import LinkMonitor
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.quorum import has_quorum
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_S

REPORT = "report"
"""The `operation` of the ADMIN message in which a follower reports how fit it is to lead.

Leaders of older releases refuse it, which is harmless.
"""
STARTS_MANY = 5
"""A node that was started this often in the last hour is unfit to lead.

It hands over leadership to a peer that was started at most half as often.
"""
_SLOW_FRACTION = 1 / 3
"""A link to a peer counts as slow if its round trip takes at least this fraction of the minimum election timeout.

Such a delay can cause needless elections.
"""
_VALID_NS = 5 * NS_PER_S


class FitnessReport(NamedTuple):
    """A follower's latest report on how fit it is to lead. `clean` holds the peers that it reaches without packet
    loss.
    """

    starts: int
    clean: frozenset[NodeId]
    is_slow: bool
    """Whether the sender's disk is slow."""
    is_unfit: bool
    received_ns: int


class Unfitness(NamedTuple):
    """The reason why this node should not lead."""

    reason: str
    starts_max: int
    """A peer can replace this node as the leader only if it was started at most this often in the last hour."""


class LeaderFitness:
    """Evaluates this node's fitness to lead, and keeps the reports of its followers."""

    def __init__(
        self,
        name: str,
        raft: RaftNode,
        peers: Peers,
        disk_speed: DiskSpeedMonitor,
        starts: Callable[[], int],
        election_timeout_ms: int,
    ) -> None:
        """`name` is the name of this node. `starts` returns how often it was started in the last hour."""
        self._name = name
        self._raft = raft
        self._peers = peers
        self._disk_speed = disk_speed
        self._starts = starts
        self._reports: dict[NodeId, FitnessReport] = {}
        self.links = LinkMonitor(name, peers, _SLOW_FRACTION * election_timeout_ms)
        self.unfitness: Unfitness | None = None

    def update(self, now_ns: int) -> None:
        """Sample the links, and report to the leader. Call this once a second."""
        raft = self._raft
        learners = raft.membership.learners
        self.links.update(now_ns, raft.membership.nodes if raft.id in learners else learners)
        self.unfitness = self._evaluate() if raft.role is Role.LEADER else None
        if raft.role is Role.FOLLOWER and raft.leader != NOBODY:
            report = [self._starts(), sorted(self.links.clean), self._disk_speed.is_slow, self._evaluate() is not None]
            self._peers.send(raft.leader, Admin(0, REPORT, report, False))

    def on_report(self, peer: NodeId, report: Any, now_ns: int) -> None:
        match report:
            case [int(starts), [*clean], bool(is_slow), bool(is_unfit)] if all(type(node) is int for node in clean):
                self._reports[peer] = FitnessReport(starts, frozenset(clean), is_slow, is_unfit, now_ns)

    def is_fitter(self, peer: NodeId, now_ns: int) -> bool:
        """Return whether this node is unfit to lead and `peer` is known to be fit to replace it.

        The peer must reach a quorum without packet loss, and must not restart too often. It may have a slow disk only
        if this node has a slow disk too.
        """
        report = self._report(peer, now_ns)
        if report is None or self.unfitness is None or (report.is_slow and not self._disk_speed.is_slow):
            return False
        # The peer must reach a quorum over clean links, not counting this node.
        reaches = has_quorum(self._raft.membership.voter_sets, {peer, *report.clean} - {self._raft.id})
        return reaches and report.starts <= self.unfitness.starts_max

    def is_unfit(self, peer: NodeId, now_ns: int) -> bool:
        """Return whether `peer` has recently reported that it is unfit to lead."""
        report = self._report(peer, now_ns)
        return report is not None and report.is_unfit

    def is_fit(self, peer: NodeId, now_ns: int) -> bool:
        """Return whether `peer` has recently reported nothing that would make it give up leadership."""
        report = self._report(peer, now_ns)
        return report is not None and not (report.is_unfit or report.is_slow)

    def _report(self, peer: NodeId, now_ns: int) -> FitnessReport | None:
        report = self._reports.get(peer)
        return None if report is None or now_ns - report.received_ns > _VALID_NS else report

    def _evaluate(self) -> Unfitness | None:
        voter_sets, reached = self._raft.membership.voter_sets, {self._raft.id, *self._peers.connected}
        starts = self._starts()
        if has_quorum(voter_sets, reached) and not has_quorum(voter_sets, reached - self.links.lossy):
            return Unfitness(self.links.description, max(starts, STARTS_MANY - 1))
        if starts >= STARTS_MANY:
            return Unfitness(f"{self._name} was started {starts} times in the last hour", starts // 2)
        return None
