"""Whether this node is fit to lead, and which others are fitter.

A node is unfit if its links lose so many packets that it reaches no quorum by good ones, or if it or its processes are
started again and again. Each follower reports to the leader once a second how often it was started in the last hour,
which of its links lose nothing, whether its disk is slow, and whether it takes itself for unfit. So where all links are
bad, or all nodes restart, nobody is known to be fitter.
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
"""The `operation` of an ADMIN item that has a report. Leaders of earlier releases refuse it, which does no harm."""
STARTS_MANY = 5
"""A node that was started so often in the last hour is unfit, and one that was started half as often is fitter."""
_SLOW_FRACTION = 1 / 3
"""Of the shortest election timeout: a round trip that takes longer endangers the leader."""
_INTERVAL_NS = NS_PER_S
_VALID_NS = 5 * NS_PER_S


class FitnessReport(NamedTuple):
    starts: int
    clean: frozenset[NodeId]
    is_slow: bool
    """Its disk is."""
    is_unfit: bool
    received_ns: int


class Unfitness(NamedTuple):
    reason: str
    starts_max: int
    """A fitter node was not started more often."""


class LeaderFitness:
    def __init__(
        self,
        name: str,
        raft: RaftNode,
        peers: Peers,
        disk_speed: DiskSpeedMonitor,
        starts: Callable[[], int],
        election_timeout_ms: int,
    ) -> None:
        """`name`: of this node. `starts`: how often it was started in the last hour."""
        self._name = name
        self._raft = raft
        self._peers = peers
        self._disk_speed = disk_speed
        self._starts = starts
        self._reports: dict[NodeId, FitnessReport] = {}
        self._next_ns = 0
        self.links = LinkMonitor(name, peers, _SLOW_FRACTION * election_timeout_ms)
        self.unfitness: Unfitness | None = None

    def update(self, now_ns: int) -> None:
        if now_ns < self._next_ns:
            return
        self._next_ns = now_ns + _INTERVAL_NS
        self.links.update(now_ns)
        raft = self._raft
        self.unfitness = self._evaluate() if raft.role is Role.LEADER else None
        if raft.role is Role.FOLLOWER and raft.leader != NOBODY:
            report = [self._starts(), sorted(self.links.clean), self._disk_speed.is_slow, self._evaluate() is not None]
            self._peers.send(raft.leader, Admin(0, REPORT, report, False))

    def on_report(self, peer: NodeId, report: Any, now_ns: int) -> None:
        match report:
            case [int(starts), [*clean], bool(is_slow), bool(is_unfit)] if all(type(node) is int for node in clean):
                self._reports[peer] = FitnessReport(starts, frozenset(clean), is_slow, is_unfit, now_ns)

    def is_fitter(self, peer: NodeId, now_ns: int) -> bool:
        """Whether the peer is known to lack what makes this node unfit, and its disk is not worse."""
        report = self._report(peer, now_ns)
        if report is None or self.unfitness is None or (report.is_slow and not self._disk_speed.is_slow):
            return False
        # It has to reach a quorum by good links, and without this node.
        reaches = has_quorum(self._raft.membership.voter_sets, {peer, *report.clean} - {self._raft.id})
        return reaches and report.starts <= self.unfitness.starts_max

    def is_unfit(self, peer: NodeId, now_ns: int) -> bool:
        """Whether the peer is known to be unfit."""
        report = self._report(peer, now_ns)
        return report is not None and report.is_unfit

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
