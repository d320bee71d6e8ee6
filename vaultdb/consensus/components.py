"""Creates the components of the consensus process, and connects them to each other."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.consensus import archiving
from vaultdb.consensus.apply_pacer import ApplyPacer
from vaultdb.consensus.availability import Availability
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.fitness import LeaderFitness
from vaultdb.consensus.handover import HandoverPolicy
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.administration import AdminRequests
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.autopilot import Autopilot
from vaultdb.consensus.members.connectivity import Connectivity
from vaultdb.consensus.members.data_loss import DataLossDetector
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.placement import PlacementReports
from vaultdb.consensus.members.reconciler import RosterReconciler
from vaultdb.consensus.members.tracker import MembershipTracker
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.addresses import AddressBook, configured_members
from vaultdb.consensus.peers.append_latency import AppendLatencies
from vaultdb.consensus.peers.format import Hello, Sender
from vaultdb.consensus.peers.reachability import Reachability
from vaultdb.consensus.requests.lease import LeasePublisher
from vaultdb.consensus.requests.log_time import LogTime, newest_command
from vaultdb.consensus.requests.proposer import Proposer
from vaultdb.consensus.requests.reads import PendingReads, ReadIndexService
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.consensus.requests.router import ProposalRouter
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.consensus.retention import LogRetention
from vaultdb.consensus.snapshots.installer import SnapshotInstaller
from vaultdb.consensus.timers import IterationTime
from vaultdb.raft.messages import NodeId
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
    """Everything that the driver, the dispatcher and housekeeping work with."""

    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: DriverInterfaces, ids: RandomIds
    ) -> None:
        """The order of the `_init_*` calls matters, because each uses components that the earlier ones have created."""
        self.raft = raft
        self.log = log
        self.writer = interfaces.writer
        self.peers = interfaces.peers
        self.storage = interfaces.storage
        self.snapshots = interfaces.snapshots
        self.snapshot_receiver = interfaces.snapshot_receiver
        self.scrub = interfaces.scrub
        self.time = IterationTime()
        self.tick_ms = node.config.raft.tick_ms
        self.leader_changes_total = 0
        self._init_membership(node, interfaces, ids)
        self._init_disk(node, interfaces)
        self.members = MembershipTracker(raft, self.peers, self.admission, self.addresses, self.keys, self.retention)
        self._init_requests(node, interfaces, ids.first_number)
        self.handover = HandoverPolicy(
            raft,
            self.peers,
            self.append_latencies,
            self.disk_speed,
            self.disk_space,
            self.fitness,
            self.connectivity,
            self_healing=node.config.cluster.self_healing,
            before_transfer=self.proposer.append_collection,
        )
        self.autopilot = Autopilot(
            node.config.cluster, raft, self.handover, self.fitness, self.disk_space, self.connectivity
        )

    def _init_membership(self, node: NodeConfig, interfaces: DriverInterfaces, ids: RandomIds) -> None:
        """Create the components that track the members and their addresses, and decide which senders to trust."""
        raft, log, peers = self.raft, self.log, self.peers
        self.durable_positions = PositionTable(log.notes)
        me = Sender(node.config.cluster.name, "", node.id, log.log_id, ids.instance_id, raft.term, raft.last_index)
        self.admission = Admission(me, self.durable_positions)
        self.data_loss = DataLossDetector(auto_rebuild=node.config.cluster.auto_rebuild)
        self.hello = Hello(node.me.host, node.me.peer_port)
        self.addresses = AddressBook(node)
        self.disconnected_ns: dict[NodeId, int] = {}
        """The time at which each disconnected peer lost its connection."""
        self.reachability = Reachability(self.addresses, peers, interfaces.connection_fault)
        self.connectivity = Connectivity(raft, peers)
        self.keys = KeyExchange(node.id, peers, interfaces.keys)
        self.placements = PlacementReports(node, raft, peers)
        self.reconciler = RosterReconciler(
            node, raft, self.admission, self.reachability, self.keys, self.placements, ids.new_cluster_id
        )

    def _init_disk(self, node: NodeConfig, interfaces: DriverInterfaces) -> None:
        """Create the components that monitor the disk, cut the log and feed storage."""
        raft, log, peers, storage = self.raft, self.log, self.peers, self.storage
        self.disk_space = DiskSpaceMonitor(node.id, interfaces.disk, peers, node.config.disk.reserve_bytes)
        self.disk_speed = DiskSpeedMonitor(node.name)
        self.append_latencies = AppendLatencies()
        self.availability = Availability(raft, peers, self.disk_speed, self.admission)
        self.fitness = LeaderFitness(
            node.name,
            raft,
            peers,
            self.disk_speed,
            interfaces.recent_starts,
            node.config.raft.election_timeout_min_ms,
        )
        self.archiver = archiving.ArchiverState(node.config.backup)
        self.retention = LogRetention(
            node.config.log,
            raft,
            log,
            storage,
            peers,
            self.admission,
            self.durable_positions,
            self.snapshots,
            self.archiver,
        )
        self.apply_pacer = ApplyPacer(storage, interfaces.has_recent_reads)
        self.installer = SnapshotInstaller(raft, log, self.snapshot_receiver)

    def _init_requests(self, node: NodeConfig, interfaces: DriverInterfaces, first_number: int) -> None:
        """Create the components that serve the api process: proposals, read indexes and admin requests."""
        raft, peers, settings = self.raft, self.peers, node.config.api
        self.replies = ApiReplies(interfaces.api)
        self.write_latencies = WriteLatencies(interfaces.clock, settings.request_timeout_ms)
        self.router = ProposalRouter(
            node.id,
            raft,
            peers,
            self.replies,
            self.write_latencies,
            settings.leader_wait_ms,
            node.config.raft.queued_collect_ms,
        )
        log_time = LogTime(newest_command(self.log, self.log.base_index, raft.last_index))
        self.proposer = Proposer(
            raft, self.router, log_time, self.availability, self.disk_space, self.admission, self.time, interfaces.clock
        )
        pending_reads = PendingReads(settings.leader_wait_ms, node.config.raft.election_timeout_min_ms, first_number)
        self.reads = ReadIndexService(raft, self.replies, pending_reads, self._behind_reason)
        self.lease = LeasePublisher(raft, self.admission, interfaces.lease, interfaces.write_set)
        self._has_leases = node.config.raft.leases and interfaces.lease is not None
        self.administration = AdminRequests(
            node.id,
            raft,
            peers,
            self.replies,
            self.members_document,
            self.members.upgrade_status,
            {address.id: rosters.member_of(address) for address in configured_members(node)},
            self.keys.keys_in_file,
            self.connectivity,
            leader_wait_ms=settings.leader_wait_ms,
            request_timeout_ms=settings.request_timeout_ms,
            first_number=first_number,
        )

    def members_document(self) -> dict[str, Any]:
        read_leases = self._has_leases and self.admission.in_use.peers >= PEERS_WITH_READ_LEASES
        members = self.members.document(self.disk_space.full)
        broken_links = [[*ends] for ends in sorted(self.connectivity.broken)]
        return (
            members
            | {"read_leases": read_leases, "broken_links": broken_links}
            | self.autopilot.status(self.time.now_ns)
        )

    def _behind_reason(self) -> str | None:
        return self.disk_space.behind_reason if self.disk_space.is_behind else None
