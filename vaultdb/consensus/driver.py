"""The driver runs the Raft core. Its inputs are method calls, and its outputs go to `DriverInterfaces`.

It processes each Ready in the prescribed order (persist, then send, then report), and streams committed entries to
storage. It delegates proposals to `ProposalRouter`, read indexes to `ReadIndexService`, requests about the members to
`AdminRequests`, and the decision which senders to trust to `Admission`.

The driver has no clock and no socket: those belong to `process.py`. In each iteration of its loop, the process calls
`advance_ticks`, passes in everything that has arrived (`on_*`), and then calls `run_once`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.consensus import archiving, status
from vaultdb.consensus.apply_pacer import ApplyPacer
from vaultdb.consensus.availability import Availability
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.dispatcher import FrameDispatcher, ItemHandlers
from vaultdb.consensus.fitness import LeaderFitness
from vaultdb.consensus.handover import HandoverPolicy
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import Completion, LogWrite
from vaultdb.consensus.members.administration import AdminRequests, LeadershipView
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.data_loss import DataLossDetector
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.reconciler import RosterReconciler
from vaultdb.consensus.members.upgrade import UpgradeStatus, upgrade_status, version_announcement
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.addresses import AddressBook, configured_members
from vaultdb.consensus.peers.append_latency import AppendLatencies
from vaultdb.consensus.peers.format import Hello, Offer, PeerFrame, Sender
from vaultdb.consensus.peers.reachability import Reachability
from vaultdb.consensus.requests.lease import LeasePublisher
from vaultdb.consensus.requests.log_time import LogTime, newest_command
from vaultdb.consensus.requests.reads import PendingReads, ReadIndexService
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.consensus.requests.router import EntryTime, ProposalRouter
from vaultdb.consensus.requests.time_of_day import TimeOfDay
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.consensus.retention import LogRetention
from vaultdb.consensus.snapshots.installer import SnapshotInstaller
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import NOBODY, InstallSnapshot, Message, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Ready, Role, Snapshot
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_US
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.versions import PEERS_WITH_READ_LEASES
from vaultdb.wire import ipc

_EXPIRY_INTERVAL_NS = 50 * NS_PER_MS
_COMMIT_NOTICE_DELAY_NS = 5 * NS_PER_MS
"""The longest delay before a follower is told of a commit, if none of its clients is waiting for that commit.

The next append often tells it sooner.
"""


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


class Driver:
    """Runs the Raft core of one node, and connects it to the log, the peers, the api and storage."""

    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: DriverInterfaces, ids: RandomIds
    ) -> None:
        """Create the components of the driver. `raft` must have just been created from the state that `log` restored.

        The order of the `_init_*` calls matters, because each uses components that the earlier ones have created.
        """
        self._id = node.id
        self._raft = raft
        self._log = log
        self._writer = interfaces.writer
        self._peers = interfaces.peers
        self._storage = interfaces.storage
        self._snapshots = interfaces.snapshots
        self._snapshot_receiver = interfaces.snapshot_receiver
        self._scrub = interfaces.scrub
        self._clock = interfaces.clock
        self._logger = logger("consensus")
        self._init_log_state()
        self._init_membership(node, interfaces, ids)
        self._init_disk(node, interfaces)
        self._init_requests(node, interfaces, ids.first_number)
        self._dispatcher = FrameDispatcher(
            raft, self._peers, self._admission, self._durable_positions, self._item_handlers()
        )
        self._apply_membership()
        self._connect()

    def _init_log_state(self) -> None:
        """Initialize the state that tracks the progress of the log, and the timers of the loop."""
        self._log_time = LogTime(newest_command(self._log, self._log.base_index, self._raft.last_index))
        self._after_sync: dict[int, list[Message]] = {}
        """The messages that may be sent only after a write of the log is durable. The keys are the numbers of the Raft
        core's Readys that asked for those writes, in ascending order.
        """
        self._submitted = 0
        """The number of the last Ready that was submitted to the writer."""
        self._commit_index = 0
        self._term_start = (0, 0)
        """The term that this node leads and its last log index when it was elected, or (0, 0) if it does not lead.

        Once that index is committed, the node has committed an entry of its own term.
        """
        self.leader_changes_total = 0
        self._wakes_at_ns: int | None = None
        self._commit_notice_at_ns: int | None = None
        self._next_expiry_ns = self._now_ns = self._now_boot_ns = 0

    def _init_membership(self, node: NodeConfig, interfaces: DriverInterfaces, ids: RandomIds) -> None:
        """Create the components that track the members and their addresses, and decide which senders to trust."""
        raft, log, peers = self._raft, self._log, self._peers
        self._durable_positions = PositionTable(log.notes)
        me = Sender(node.config.cluster.name, "", node.id, log.log_id, ids.instance_id, raft.term, raft.last_index)
        self._admission = Admission(me, self._durable_positions)
        self._data_loss = DataLossDetector(auto_rebuild=node.config.cluster.auto_rebuild)
        self._hello = Hello(node.me.host, node.me.peer_port)
        self._addresses = AddressBook(node)
        self._disconnected_ns: dict[NodeId, int] = {}
        """The time at which each disconnected peer lost its connection."""
        self._reachability = Reachability(self._addresses, peers)
        self._keys = KeyExchange(node.id, peers, interfaces.keys)
        self._reconciler = RosterReconciler(
            node, raft, self._admission, self._reachability, self._keys, ids.new_cluster_id
        )

    def _init_disk(self, node: NodeConfig, interfaces: DriverInterfaces) -> None:
        """Create the components that monitor the disk, hand over leadership, cut the log and feed storage."""
        raft, log, peers, storage = self._raft, self._log, self._peers, self._storage
        self._disk_space = DiskSpaceMonitor(node.id, interfaces.disk, peers, node.config.disk.reserve_bytes)
        self._disk_speed = DiskSpeedMonitor(node.name)
        self._append_latencies = AppendLatencies()
        self._availability = Availability(raft, peers, self._disk_speed, self._admission)
        self._fitness = LeaderFitness(
            node.name,
            raft,
            peers,
            self._disk_speed,
            interfaces.recent_starts,
            node.config.raft.election_timeout_min_ms,
        )
        self._handover = HandoverPolicy(
            raft,
            peers,
            self._append_latencies,
            self._disk_speed,
            self._disk_space,
            self._fitness,
            self_healing=node.config.cluster.self_healing,
            before_transfer=self._append_collection,
        )
        self._archiver = archiving.ArchiverState(node.config.backup)
        self._retention = LogRetention(
            node.config.log,
            raft,
            log,
            storage,
            peers,
            self._admission,
            self._durable_positions,
            self._snapshots,
            self._archiver,
        )
        self._apply_pacer = ApplyPacer(storage, interfaces.has_recent_reads)
        self._installer = SnapshotInstaller(raft, log, self._snapshot_receiver)

    def _init_requests(self, node: NodeConfig, interfaces: DriverInterfaces, first_number: int) -> None:
        """Create the components that serve the api process: proposals, read indexes and admin requests."""
        raft, peers, settings = self._raft, self._peers, node.config.api
        self._replies = ApiReplies(interfaces.api)
        self._write_latencies = WriteLatencies(interfaces.clock, settings.request_timeout_ms)
        self._time_of_day = TimeOfDay()
        self._wall_ms = 0
        """The wall-clock time at the start of the current iteration of the event loop."""
        self._router = ProposalRouter(
            node.id, raft, peers, self._replies, self._write_latencies, settings.leader_wait_ms
        )
        pending_reads = PendingReads(settings.leader_wait_ms, node.config.raft.election_timeout_min_ms, first_number)
        self._reads = ReadIndexService(raft, self._replies, pending_reads, self._behind_reason)
        self._lease = LeasePublisher(raft, self._admission, interfaces.lease, interfaces.write_set)
        self._has_leases = node.config.raft.leases and interfaces.lease is not None
        self._administration = AdminRequests(
            node.id,
            raft,
            peers,
            self._replies,
            self._members_document,
            self._upgrade_status,
            {address.id: rosters.member_of(address) for address in configured_members(node)},
            self._keys.keys_in_file,
            leader_wait_ms=settings.leader_wait_ms,
            request_timeout_ms=settings.request_timeout_ms,
            first_number=first_number,
        )

    def _item_handlers(self) -> ItemHandlers:
        return ItemHandlers(
            self._addresses,
            self._router,
            self._retention,
            self._administration,
            self._disk_space,
            self._keys,
            self._append_latencies,
            self._fitness,
            self._data_loss,
            on_offer=self._on_offer,
            on_fetch=self._snapshots.serve,
        )

    # Input.

    def on_api(self, message: ipc.Message, now_ns: int) -> None:
        """Handle a message from the api process. Raises BadRequest if it is not in `ipc.ApiToConsensus`."""
        match message:
            case ipc.Propose(instance_id, batch, deadline_ns, queued, payload):
                self._router.add(instance_id, batch, deadline_ns, queued, payload, now_ns)
            case ipc.ReadIndex(instance_id, batch, deadline_ns, max_staleness_ms):
                self._reads.add(instance_id, batch, deadline_ns, now_ns, max_staleness_ms)
            case ipc.Admin(instance_id, batch, operation=archiving.READ_LOG, argument=[int(after), int(last)]):
                entries = archiving.read_log(self._raft, self._log, after, last)
                self._replies.send(ipc.Document(instance_id, batch, {"entries": entries}))
            case ipc.Admin(instance_id, batch, operation=archiving.REPORT, argument=dict(report)):
                self._archiver.on_report(report, now_ns)
                self._replies.send(ipc.Document(instance_id, batch, {}))
            case ipc.Admin(instance_id, batch, deadline_ns, operation, argument):
                self._administration.add(instance_id, batch, deadline_ns, operation, argument, now_ns)
            case ipc.Status(instance_id, batch):
                fields = self.status() | {"log_time_ms": self._log_time_ms(now_ns)}
                self._replies.send(ipc.Document(instance_id, batch, fields))
            case ipc.RollLog(instance_id, batch, index):
                self._replies.send(ipc.Document(instance_id, batch, self._roll_log(index)))
            case _:
                raise BadRequest("internal error: the api process sent an unexpected message")

    def _roll_log(self, index: int) -> dict[str, int]:
        """Start a new log segment if that is needed before the entries up to `index` can be deleted.

        Return a dict of two log indexes. Entries up to `base_index` are already deleted. Entries up to `segment_index`
        can be deleted without starting a new segment.
        """
        if self._log.highest_cut_index < index <= self._raft.stable_index and not self._disk_space.is_full:
            self._writer.submit(LogWrite(self._submitted, None, [], ends_segment=True))
        return {"base_index": self._log.base_index, "segment_index": self._log.highest_cut_index}

    def on_storage(self, message: ipc.Message) -> None:
        """Handle a message in `ipc.StorageToConsensus` from the storage process.

        Raises BadRequest for any other message, and CorruptData if storage's applied index is not covered by the log.
        """
        match message:
            case ipc.Subscribe(instance_id, applied, flushed, clock_ms, next_due_ms):
                self._snapshots.storage_subscribed()
                if self._installer.subscribed(applied):
                    self._storage.subscribed(instance_id, applied, flushed)
                    self._applied(applied, clock_ms, next_due_ms)
                    self._logger.info(
                        "storage subscribed to committed log entries", applied_index=applied, flushed_index=flushed
                    )
                else:
                    self._logger.info("storage must install a snapshot first", applied_index=applied)
            case ipc.CheckpointReply(instance_id, batch, succeeded, name, index, _):
                self._snapshots.on_checkpoint(instance_id, batch, succeeded, name, index)
            case ipc.Applied(instance_id, applied, flushed, clock_ms, next_due_ms):
                if self._storage.applied(instance_id, applied, flushed):
                    self._applied(applied, clock_ms, next_due_ms)
            case _:
                raise BadRequest("internal error: the storage process sent an unexpected message")

    def _applied(self, index: int, clock_ms: int, next_due_ms: int) -> None:
        self._raft.applied(index)
        self._router.already_applied(index)
        self._log_time.reported(index, clock_ms, next_due_ms)

    def on_frame(self, frame: PeerFrame, now_ns: int) -> None:
        """Handle a peer's frame. The caller has checked its destination and cluster name."""
        self._dispatcher.dispatch(frame, now_ns)

    def on_connection(self, peer: NodeId, *, connected: bool) -> None:
        """Handle a new or broken connection to `peer`.

        Messages may be lost in both cases, so a leader checks again how much of the log the peer has.
        """
        self._logger.info("peer connected" if connected else "peer disconnected", peer=peer)
        self._raft.peer_unreachable(peer)
        self._append_latencies.forget(peer)
        if connected:
            self._disconnected_ns.pop(peer, None)
            self._peers.send(peer, version_announcement(self._admission.in_use))
            self._peers.send(peer, self._hello)
            self._disk_space.report_to(peer)
            self._keys.send_to(peer)
            return
        self._disconnected_ns[peer] = self._now_ns
        self._disk_space.disconnected(peer)
        if peer == self._raft.leader:
            self._raft.leader_unreachable()
        else:
            self._addresses.disconnected(peer)

    def on_durable(self, completions: Iterable[Completion]) -> None:
        """Handle completed writes of the log, and send the messages that were waiting for them."""
        for number, written, took_ns in completions:
            if written is not None:
                self._log.written(written)
                self._disk_speed.synced(took_ns)
                self._lease.synced(took_ns)
            while self._after_sync and (first := next(iter(self._after_sync))) <= number:
                self._send_all(self._after_sync.pop(first))
            self._raft.persisted(number)
            self._write_latencies.synced(self._raft.stable_index)
            self._installer.durable(number)

    def snapshot_created(self, peer: NodeId, index: int) -> None:
        """Send `peer` the snapshot at `index` that `SnapshotSending.prepare` has made, if it still needs it."""
        if index < self._log.base_index:
            self._raft.snapshot_failed(peer)  # the log has been cut beyond the snapshot in the meantime
        else:
            self._raft.send_snapshot(peer, index)

    def snapshot_failed(self, peer: NodeId) -> None:
        """Notify the Raft core that a snapshot for `peer` could not be made or sent."""
        self._raft.snapshot_failed(peer)

    def snapshot_received(self, sender: Sender, message: InstallSnapshot) -> None:
        """Pass `message` to the Raft core now that its snapshot is on disk, provided that `sender` is still trusted."""
        self._dispatcher.dispatch(PeerFrame(sender, self._id, [message]), 0)
        self._prune_received_snapshots()  # now, so that the next offer cannot delete a snapshot that the core accepted

    def _on_offer(self, sender: Sender, offer: Offer) -> None:
        """Start fetching the snapshot that a leader offers.

        An outdated offer goes straight to the Raft core, which can answer it without the snapshot's data.
        """
        message, raft = offer.message, self._raft
        if message.term < raft.term or message.index <= raft.commit_index:
            self._dispatcher.dispatch(PeerFrame(sender, self._id, [message]), 0)
        elif (addresses := self._addresses.all.get(sender.src)) is not None and message.src == sender.src:
            address, *_ = self._peers.reached_at(sender.src) or addresses
            self._snapshot_receiver.on_offer(offer, sender, address, self._admission.me)

    def advance_ticks(self, ticks: int) -> None:
        """Advance the Raft core's time by `ticks`.

        The caller must first receive the pending messages from peers, and only then read the clock to count the ticks.
        Otherwise a lease that this node grants the leader could end too early. A node that the cluster has excluded
        must not campaign, so its time does not advance.
        """
        if self._admission.is_silenced:
            return
        for _ in range(ticks):
            self._raft.tick()

    def ticks_until_due(self) -> int:
        return self._raft.ticks_until_due()

    # One iteration of the loop.

    def run_once(self, now_ns: int, wall_ms: int, boot_ns: int) -> None:
        """Process everything that was passed in since the last call.

        `boot_ns` must be read after all input has arrived, from a clock that also runs during suspend. The leader's
        lease, the expiry of keys and the age of read indexes depend on that.
        """
        self._now_ns, self._now_boot_ns = now_ns, boot_ns
        self._log_time.update(boot_ns, wall_ms)
        self._wall_ms = wall_ms
        self._router.drop_collection_if_deposed()
        self._disk_speed.update(now_ns, wall_ms, self._writer.busy_ms(now_ns))
        self._availability.update(now_ns)
        self._disk_space.update(now_ns)
        self._fitness.update(now_ns)
        self._handover.update(now_ns)
        if now_ns >= self._next_expiry_ns:
            self._run_periodic_tasks(now_ns)
        self._follow_membership()
        leads_quorum = self._availability.leads_quorum
        self._change_membership(now_ns, leads_quorum=leads_quorum)
        entries_before = self._router.entries_total
        proposes = self._route_proposals(now_ns, boot_ns, leads_quorum=leads_quorum)
        self._reads.update(now_ns, boot_ns, may_request=not self._admission.is_silenced)
        self._lease.update(boot_ns // NS_PER_US)
        self._raft.clock(boot_ns // NS_PER_US)
        if self._commit_notice_at_ns is not None and boot_ns >= self._commit_notice_at_ns:
            self._raft.broadcast_commit()
            self._commit_notice_at_ns = None
        self._process_readys(now_ns, boot_ns)
        if self._addresses.is_changed:
            self._connect()
        self._retention.update(now_ns)
        if self._durable_positions.is_urgent or self._disk_speed.wants_sync:
            self._writer.submit(LogWrite(self._submitted, None, [], None, self._durable_positions.notes()))
        self._flush_peers()
        # after sending, so that the peers write to their disks in parallel
        while completions := self._writer.write_pending():
            self.on_durable(completions)
            self._process_readys(now_ns, boot_ns)
            self._flush_peers()
        if self._router.entries_total > entries_before:
            self._router.group_commit.record_duration(self._clock() - now_ns)
        self._wakes_at_ns = self._next_wake(boot_ns, proposes=proposes)

    def _next_wake(self, boot_ns: int, *, proposes: bool) -> int | None:
        if not self._raft.owes_commit:
            self._commit_notice_at_ns = None
        elif self._commit_notice_at_ns is None:
            self._commit_notice_at_ns = boot_ns + _COMMIT_NOTICE_DELAY_NS
        entry_due_ns = self._router.collects_until_ns or self._router.group_commit.wakes_at_ns
        due_ns = (entry_due_ns or self._log_time.due_ns()) if proposes else None
        lease_end_ns = self._raft.clock_due_us() * NS_PER_US or None
        times_ns = (due_ns, lease_end_ns, self._commit_notice_at_ns, self._apply_pacer.wakes_at_ns(boot_ns))
        return min((time_ns for time_ns in times_ns if time_ns is not None), default=None)

    def _process_readys(self, now_ns: int, boot_ns: int) -> None:
        while self._raft.has_ready():
            self._process_ready(self._raft.ready(), now_ns, boot_ns)
            self._follow_membership()
        self._lease.publish()
        self._apply_pacer.pump(self._commit_index, self._raft.entries, boot_ns)

    def _flush_peers(self) -> None:
        """Send the queued messages to the peers, and handle those that had to be dropped."""
        for peer, dropped in self._peers.flush().items():
            self._raft.peer_unreachable(peer)
            self._append_latencies.forget(peer)
            self._router.not_sent(dropped)

    @property
    def wakes_at_ns(self) -> int | None:
        """The time at which `run_once` must next be called even if no input arrives and no Raft tick is due, or None if
        no such call is needed.

        The time is on the monotonic clock that also runs during suspend (`boot_ns`).
        """
        return self._wakes_at_ns

    @property
    def slow_sync_ms(self) -> int:
        """The sync latency of the log if the disk is slow, otherwise 0."""
        return self._disk_speed.slow_ms

    def may_stop(self, now_ns: int) -> bool:
        """Return whether a stopping node may exit now. A leader must keep running until it has appended the
        asynchronous writes that it has collected, and has handed over.
        """
        self._router.is_stopping = True
        return self._router.collects_until_ns is None and self._handover.may_stop(now_ns)

    @property
    def is_waiting(self) -> bool:
        """Whether any request is waiting for a leader or for its deadline."""
        return len(self._router) > 0 or len(self._reads) > 0 or len(self._administration) > 0

    def _process_ready(self, ready: Ready, now_ns: int, boot_ns: int) -> None:
        """Do the work in one Ready of the Raft core: send its messages, write its entries, and report commits and
        reads.

        The order is the one that the class `Ready` prescribes.
        """
        self._lease.publish()
        if ready.soft_state is not None:
            self._leadership_changed(ready)
        self._append_latencies.sent(ready.messages_now, now_ns)
        self._send_all(ready.messages_now)
        if ready.snapshot is not None:
            self._reset_to_snapshot(ready.snapshot)
        self._log_time.appended(ready.entries, self._raft.term if self._raft.role is Role.LEADER else 0, boot_ns)
        if ready.must_sync:
            if ready.snapshot is not None:
                self._installer.begin(ready.number)
            self._after_sync[ready.number] = ready.messages_after_sync
            entries, notes = list(ready.entries), self._retention.take_notes()
            self._submitted = ready.number
            self._writer.submit(LogWrite(ready.number, ready.hard_state, entries, ready.snapshot, notes))
        else:
            self._send_all(ready.messages_after_sync)
        if ready.commit_index > self._commit_index:
            self._commit_index = ready.commit_index
            self._write_latencies.committed(self._commit_index)
            if self._router.committed(self._commit_index, self._raft.entries, now_ns):
                self._apply_pacer.expedite(self._commit_index)
        if ready.read_states:
            self._reads.answer(ready.read_states, boot_ns)
            self._apply_pacer.on_read(max(index for _, index in ready.read_states), boot_ns)
        for peer in ready.snapshots_wanted:
            if not self._snapshots.prepare(peer):
                self._raft.snapshot_failed(peer)

    def _send_all(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if type(message) is InstallSnapshot:
                if not self._snapshots.send(message):
                    self._raft.snapshot_failed(message.dst)
            else:
                self._peers.send(message.dst, message)

    def _leadership_changed(self, ready: Ready) -> None:
        state = ready.soft_state
        assert state is not None
        self._reads.leadership_changed()
        self._router.leadership_changed()
        self._append_latencies.reset()
        self._term_start = (state.term, self._raft.last_index) if state.role is Role.LEADER else (0, 0)
        if state.leader != NOBODY:
            self.leader_changes_total += 1
        if state.role is not Role.LEADER:
            self._write_latencies.deposed()
        if state.role is not Role.FOLLOWER:
            for peer in self._peers.connected:
                self._peers.send(peer, self._hello)
        self._logger.info("role", role=state.role.value, leader=state.leader, term=state.term)

    def _reset_to_snapshot(self, snapshot: Snapshot) -> None:
        """Reset the components that depend on the log, because a received snapshot replaces both the log and the
        database.
        """
        self._logger.info("log reset after a snapshot", index=snapshot.index, term=snapshot.term)
        self._storage.reset()
        self._log_time = LogTime()
        self._router.replaced(snapshot.index, snapshot.term)

    # Membership.

    def _follow_membership(self) -> None:
        raft = self._raft
        if raft.membership is not self._membership or raft.committed_membership is not self._committed_membership:
            self._apply_membership()

    def _apply_membership(self) -> None:
        """Notify all components that the newest membership has changed or has been committed."""
        self._membership, self._committed_membership = self._raft.membership, self._raft.committed_membership
        is_committed = self._membership is self._committed_membership
        if is_committed:
            self._logger.info(
                "members",
                index=self._raft.membership_index,
                **{name: value for name, value in self._membership._asdict().items() if value and name != "context"},
            )
        self._roster = rosters.parse(self._membership.context)
        committed_roster = None if is_committed else rosters.parse(self._committed_membership.context)
        in_use = self._admission.in_use
        self._admission.membership_changed(
            self._membership, self._raft.membership_index, self._roster, committed_roster
        )
        if in_use != self._admission.in_use:
            self._versions_changed()
        self._addresses.membership_changed(self._membership, self._roster, self._peers.connected)
        self._retention.membership_changed()
        self._keys.membership_changed(self._raft.membership_index, self._roster, committed_roster)

    def _versions_changed(self) -> None:
        """Tell all peers that the cluster now uses newer format versions.

        The announcement itself is in the first version of the format, which every release can read.
        """
        in_use = self._admission.in_use
        self._logger.info("active format versions", **in_use._asdict())
        for peer in self._peers.connected:
            self._peers.send(peer, version_announcement(in_use))

    def _connect(self) -> None:
        self._addresses.is_changed = False
        self._peers.set_members(self._addresses.all, self._admission.me)

    def _change_membership(self, now_ns: int, *, leads_quorum: bool) -> None:
        term, index = self._term_start
        leads = leads_quorum and self._raft.term == term and self._raft.commit_index >= index
        if leads:
            self._reconciler.update(now_ns, self._roster)
        if len(self._administration):
            self._append_collection()  # A request may transfer the leadership, or remove this node.
            availability = self._availability
            view = LeadershipView(self._roster, leads, availability.reaches_leader, availability.unavailable_reason)
            self._administration.update(now_ns, view)

    def _members_document(self) -> dict[str, Any]:
        read_leases = self._has_leases and self._admission.in_use.peers >= PEERS_WITH_READ_LEASES
        members = status.members_of(self._raft, self._roster, self._peers.connected, self._disk_space.full)
        return members | {"read_leases": read_leases}

    def _upgrade_status(self) -> UpgradeStatus:
        reached = {*self._peers.connected, self._id}
        return upgrade_status(
            self._admission.in_use, self._membership, self._roster, self._admission.peer_versions, reached
        )

    # Proposals and reads.

    def _behind_reason(self) -> str | None:
        return self._disk_space.behind_reason if self._disk_space.is_behind else None

    def _route_proposals(self, now_ns: int, boot_ns: int, *, leads_quorum: bool) -> bool:
        """Propose, forward, hold or refuse the waiting proposals. Return whether this node can append entries."""
        disk_space = self._disk_space
        if disk_space.is_full and leads_quorum:
            self._handover.disk_full(now_ns)
        if self._raft.transferring != NOBODY:
            self._router.hold()
            if disk_space.is_full:
                self._router.refuse_local(disk_space.refusal())
        elif disk_space.is_full or (leads_quorum and disk_space.lacks_quorum(self._raft.membership.voter_sets)):
            self._router.refuse(disk_space.refusal())
        elif leads_quorum and (not self._log_time.is_known or self._router.may_have_to_resend):
            self._router.hold()
        elif leads_quorum:
            return self._propose(boot_ns)
        elif self._availability.reaches_leader:
            self._router.forward(now_ns)
        else:
            self._router.wait()
        self._append_collection()
        return False

    def _propose(self, boot_ns: int) -> bool:
        """Append the waiting proposals to the log.

        If none are waiting but keys are due to expire, append an empty entry, whose timestamp expires them. Return
        False only if the Raft core refuses that empty entry.
        """
        # If this node has only just been elected, the clock has not yet seen the entries that it got as a follower.
        if self._term_start[0] != self._raft.term:
            self._log_time.appended(self._raft.unwritten, self._raft.term, boot_ns)
        if self._router.collect(boot_ns) or self._router.waits_for_more(boot_ns):
            return True
        term, time, due_ns = self._raft.term, self._entry_time(), self._log_time.due_ns()
        if self._router.propose(time):
            self._time_of_day.record(term, time.behind_ms)
            return True
        if due_ns is None or boot_ns < due_ns:
            return True
        index = self._router.propose_empty(time)
        if index is not None:
            self._time_of_day.record(term, time.behind_ms)
            self._log_time.marked(index)
        return index is not None

    def _append_collection(self) -> None:
        """Append the collected asynchronous writes ahead of time, because this leader may be unable to do so later."""
        if self._router.collects_until_ns is not None:
            time = self._entry_time()
            self._router.append_collection(time)
            self._time_of_day.record(self._raft.term, time.behind_ms)

    def _entry_time(self) -> EntryTime:
        stamp_ms = self._log_time.now_ms(self._now_boot_ns)
        behind_ms = self._time_of_day.behind_ms(self._admission.in_use, self._raft.term, stamp_ms, self._wall_ms)
        return EntryTime(self._now_boot_ns, stamp_ms, behind_ms)

    # Periodic tasks and status.

    def _run_periodic_tasks(self, now_ns: int) -> None:
        self._next_expiry_ns = now_ns + _EXPIRY_INTERVAL_NS
        self._router.expire(now_ns, self._availability.unavailable_reason)
        self._reads.expire(now_ns, self._availability.unavailable_reason)
        self._prune_received_snapshots()
        self._installer.retry(now_ns)
        self._reachability.update(now_ns)
        self._admission.update(now_ns)
        self._data_loss.check()
        self._archiver.update(now_ns)
        self._keys.update(now_ns)

    def _prune_received_snapshots(self) -> None:
        self._snapshot_receiver.prune(self._storage.applied_index, self._raft.last_index)

    def _log_time_ms(self, now_ns: int) -> int | None:
        """Return the timestamp that this node would put in a new entry, or None if that is not known yet.

        Keys expire by these timestamps. The result is never ahead of the leader's timestamp.
        """
        if not self._log_time.is_known:
            return None
        return self._log_time.now_ms(self._now_boot_ns + now_ns - self._now_ns)

    def status(self) -> dict[str, Any]:
        """Return this process's part of /status."""
        counters = {
            "leader_changes_total": self.leader_changes_total,
            "entries_proposed_total": self._router.entries_total,
            "proposals_refused_total": self._replies.refused_total,
            "proposals_resent_total": self._router.resent_total,
            "lease_waits_total": self._raft.lease_lapses,
            "proposals_waiting": len(self._router),
            "reads_waiting": len(self._reads),
            "unsent_answers_total": self._replies.unsent_total,
            "inadmissible_items_total": self._admission.dropped_total,
        }
        disconnected_ms = {
            peer: (self._now_ns - since_ns) // NS_PER_MS for peer, since_ns in self._disconnected_ns.items()
        }
        return status.raft_status(self._raft, self._log, self._storage) | {
            "read_lease": {"held": self._lease.is_held, "holders": self._raft.lease_holders},
            "disk_free_bytes": self._disk_space.free_bytes,
            "disk_full": self._disk_space.is_full,
            "sync": self._disk_speed.stats(),
            "admitted": not self._admission.is_silenced,
            "notice": self._admission.notice,
            "lost_data": self._admission.has_lost_data,
            "foreign": self._admission.foreign(self._now_ns),
            "address_faults": self._reachability.faults,
            "peers": status.peers_of(
                self._raft,
                self._peers.connected,
                disconnected_ms,
                lambda peer: self._fitness.links.stats(peer, self._now_ns),
            ),
            "membership": self._members_document(),
            "transfers": [*self._snapshots.transfers(), *self._snapshot_receiver.transfers()],
            "snapshot_failure": self._snapshot_receiver.failure,
            "log_scrub": self._scrub(),
            "archive": self._archiver.status(),
            "times": self._write_latencies.stats(),
            "loop": LOOP_TIMER.status(),
            "counters": counters | self._snapshots.counters() | self._snapshot_receiver.counters(),
        }
