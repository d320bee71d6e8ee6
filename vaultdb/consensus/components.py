"""Creates the components of the consensus process, and connects them to each other."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.consensus.availability import Availability
from vaultdb.consensus.fitness import LeaderFitness
from vaultdb.consensus.handover import HandoverPolicy
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.autopilot import Autopilot
from vaultdb.consensus.members.owner import Members
from vaultdb.consensus.peers.append_latency import AppendLatencies
from vaultdb.consensus.persistence import Persistence
from vaultdb.consensus.requests.owner import Requests
from vaultdb.consensus.timers import IterationTime
from vaultdb.raft.node import RaftNode
from vaultdb.versions import PEERS_WITH_READ_LEASES


@dataclass(frozen=True, slots=True)
class RandomIds:
    """The random identifiers that a process generates when it starts."""

    instance_id: int
    """Identifies this process; 62 bits."""
    first_number: int
    """The number of this process's first request. It has 62 random bits, so that a late reply to an earlier process is
    not mistaken for a reply to this process.
    """
    new_cluster_id: str
    """The id that a new cluster gets if this node is its first leader; 32 hex digits."""


class Components:
    """The owners of the members, the disk and the requests, and the policies of leadership that draw on all three."""

    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: DriverInterfaces, ids: RandomIds
    ) -> None:
        config = node.config
        self.raft = raft
        self.peers = peers = interfaces.peers
        self.time = IterationTime()
        self.tick_ms = config.raft.tick_ms
        self.leader_changes_total = 0
        self._has_leases = config.raft.leases and interfaces.lease is not None
        self.members = members = Members(node, raft, log, interfaces, ids.instance_id, ids.new_cluster_id)
        self.disk = disk = Persistence(node, raft, log, interfaces, members)
        self.availability = Availability(raft, peers, disk.speed, members.admission)
        self.requests = Requests(
            node,
            raft,
            interfaces,
            members,
            disk,
            self.availability,
            time=self.time,
            members_document=self.members_document,
            first_number=ids.first_number,
        )
        self.append_latencies = AppendLatencies()
        self.fitness = LeaderFitness(
            node.name, raft, peers, disk.speed, interfaces.recent_starts, config.raft.election_timeout_min_ms
        )
        self.handover = HandoverPolicy(
            raft,
            peers,
            self.append_latencies,
            disk.speed,
            disk.space,
            self.fitness,
            members.connectivity,
            self_healing=config.cluster.self_healing,
            before_transfer=self.requests.proposer.append_collection,
        )
        self.autopilot = Autopilot(config.cluster, raft, self.handover, self.fitness, disk.space, members.connectivity)

    def members_document(self) -> dict[str, Any]:
        read_leases = self._has_leases and self.members.admission.in_use.peers >= PEERS_WITH_READ_LEASES
        broken_links = [[*ends] for ends in sorted(self.members.connectivity.broken)]
        return (
            self.members.tracker.document(self.disk.space.full)
            | {"read_leases": read_leases, "broken_links": broken_links}
            | self.autopilot.status(self.time.now_ns)
        )
