"""Owns the components that track the members and their addresses, and that decide which senders to trust."""

from __future__ import annotations

from vaultdb.config import NodeConfig
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.connectivity import Connectivity
from vaultdb.consensus.members.data_loss import DataLossDetector
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.placement import PlacementReports
from vaultdb.consensus.members.reconciler import RosterReconciler
from vaultdb.consensus.members.tracker import MembershipTracker
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.addresses import AddressBook
from vaultdb.consensus.peers.format import Hello, Sender
from vaultdb.consensus.peers.reachability import Reachability
from vaultdb.raft.messages import NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role, SoftState


class Members:
    """This node's state concerning the members of its cluster."""

    def __init__(
        self,
        node: NodeConfig,
        raft: RaftNode,
        log: WriteAheadLog,
        interfaces: DriverInterfaces,
        instance_id: int,
        new_cluster_id: str,
    ) -> None:
        self._raft = raft
        self._peers = peers = interfaces.peers
        self._hello = Hello(node.me.host, node.me.peer_port)
        self.durable_positions = PositionTable(log.notes)
        me = Sender(node.config.cluster.name, "", node.id, log.log_id, instance_id, raft.term, raft.last_index)
        self.admission = Admission(
            me, self.durable_positions, log.base_index, lambda: (raft.last_term, raft.last_index)
        )
        self.data_loss = DataLossDetector(auto_rebuild=node.config.cluster.auto_rebuild)
        self.addresses = AddressBook(node)
        self.disconnected_ns: dict[NodeId, int] = {}
        """The time at which each disconnected peer lost its connection."""
        self.reachability = Reachability(self.addresses, peers, interfaces.connection_fault)
        self.connectivity = Connectivity(raft, peers)
        self.keys = KeyExchange(node.id, peers, interfaces.keys)
        self.placements = PlacementReports(node, raft, peers)
        self.reconciler = RosterReconciler(
            node, raft, self.admission, self.reachability, self.keys, self.placements, new_cluster_id
        )
        self.tracker = MembershipTracker(raft, peers, self.admission, self.addresses, self.keys)

    def tick(self, now_ns: int) -> None:
        """Run the periodic tasks. Call this once a second."""
        self.reachability.update(now_ns)
        self.admission.update(now_ns)
        self.data_loss.check()
        self.keys.reload()
        self.placements.report(now_ns, self.tracker.roster)

    def on_connection(self, peer: NodeId, now_ns: int, *, connected: bool) -> None:
        """Introduce this node on a new connection, or record that one has broken."""
        if connected:
            self.disconnected_ns.pop(peer, None)
            self._peers.send(peer, version_announcement(self.admission.in_use))
            self._peers.send(peer, self._hello)
            self.keys.send_to(peer)
        else:
            self.disconnected_ns[peer] = now_ns
            if peer != self._raft.leader:
                self.addresses.disconnected(peer)

    def on_leadership(self, state: SoftState) -> None:
        """A candidate or a leader repeats its address, because the peers must be able to answer it."""
        if state.role is not Role.FOLLOWER:
            for peer in self._peers.connected:
                self._peers.send(peer, self._hello)
