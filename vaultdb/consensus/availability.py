"""Determines whether this node can serve writes and linearizable reads, and explains why if it cannot."""

from __future__ import annotations

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.members.admission import RECOVERY_HINT, Admission
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.quorum import has_quorum, majority
from vaultdb.raft.state import Role

OUTAGE_MS = 2_000
"""An outage is logged once it has lasted this long. An election takes less."""


class Availability:
    """Reports whether this node can serve requests that need a leader, and logs outages."""

    def __init__(self, raft: RaftNode, peers: Peers, disk_speed: DiskSpeedMonitor, admission: Admission) -> None:
        self._raft = raft
        self._peers = peers
        self._disk_speed = disk_speed
        self._admission = admission
        self._outage = LoggedCondition(
            "this node cannot serve writes or linearizable reads",
            "this node can serve writes and linearizable reads again",
            grace_ms=OUTAGE_MS,
            level="error",
        )

    def report(self, now_ns: int, *, leads_quorum: bool) -> None:
        """Log the beginning or the end of an outage."""
        if leads_quorum or self.reaches_leader:
            self._outage.report(False, now_ns)
        else:
            self._outage.report(True, now_ns, why=self.unavailable_reason())

    @property
    def leads_quorum(self) -> bool:
        """Whether this node is the leader, has a working disk, and is connected to a quorum. Otherwise the outcome of a
        proposal would be unknown.
        """
        if self._raft.role is not Role.LEADER or self._disk_speed.is_stalled or self._admission.is_silenced:
            return False
        return has_quorum(self._raft.membership.voter_sets, self._reachable)

    @property
    def reaches_leader(self) -> bool:
        """Whether this node is connected to a leader that accepts its messages."""
        return self._raft.leader in self._peers.connected and not self._admission.is_silenced

    def unavailable_reason(self) -> str:
        """Return the error message for a request that could not be served."""
        raft = self._raft
        if self._admission.notice is not None:
            return f"this node is excluded from the cluster: {self._admission.notice}"
        if awaited := self.awaited_founders:
            return self._describe_wait(awaited)
        for voters in raft.membership.voter_sets:
            present, needed = len(self._reachable.intersection(voters)), majority(len(voters))
            if voters and present < needed:
                return (
                    f"no quorum: {present} of {len(voters)} nodes reach each other; {needed} are needed: restart the"
                    f" other nodes or, if they are permanently lost, {RECOVERY_HINT}"
                )
        if self._admission.has_lost_majority:
            return f"a majority of the voters has lost its data; {RECOVERY_HINT}"
        if raft.leader == NOBODY and not raft.membership.nodes:
            return (
                f"node {raft.id} has no data, and no leader is replicating to it; if `vaultdb members` does not list"
                " it, stop it, empty its data directory and start it again"
            )
        if raft.leader == NOBODY and self._admission.is_founding and raft.last_index:
            return "no leader is known; a majority of the voters must have the data with which the cluster began"
        if raft.leader == NOBODY:
            return "no leader is known; an election is in progress"
        if self._disk_speed.is_stalled:
            return self._disk_speed.description
        if raft.transferring != NOBODY:
            return f"leadership is being handed over to node {raft.transferring}"
        return f"the leader, node {raft.leader}, did not confirm the request in time; try again"

    @property
    def awaited_founders(self) -> list[NodeId]:
        """The voters without which the cluster cannot serve, because it is new or the others have never joined it."""
        raft, admission = self._raft, self._admission
        if raft.leader != NOBODY:
            return admission.lagging_founders(raft.progress)
        counted = {node for node in raft.membership.voters if admission.counts(node)}
        present = counted & self._reachable - admission.lost
        if len(counted) == len(raft.membership.voters) or len(present) >= majority(len(raft.membership.voters)):
            return []
        return sorted(counted - present)

    def _describe_wait(self, awaited: list[NodeId]) -> str:
        lost = self._admission.lost
        if startable := [f"node {node}" for node in awaited if node not in lost]:
            return f"no quorum: the cluster is waiting for the nodes that founded it; start {' and '.join(startable)}"
        return f"node {awaited[0]} founded the cluster and has lost its data, so writes may be lost; {RECOVERY_HINT}"

    @property
    def _reachable(self) -> set[NodeId]:
        return {self._raft.id, *self._peers.connected}
