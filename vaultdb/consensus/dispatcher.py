"""Routes each message from a peer, the api or storage to the Raft core, or to the component that handles it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from vaultdb.consensus import archiving
from vaultdb.consensus.components import Components
from vaultdb.consensus.fitness import REPORT
from vaultdb.consensus.housekeeping import Housekeeping
from vaultdb.consensus.members.admission import MEMBER, ExclusionReason
from vaultdb.consensus.members.connectivity import UNREACHED
from vaultdb.consensus.members.placement import PLACEMENT
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import (
    Admin,
    AdminAnswer,
    DurablePositions,
    Fetch,
    Floor,
    Forward,
    ForwardAnswer,
    Hello,
    Notice,
    Offer,
    PeerFrame,
    PeerItem,
    PublicKeys,
    Sender,
    SpaceReport,
    VersionAnnouncement,
)
from vaultdb.consensus.status import consensus_status
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import KINDS, AppendResponse, InstallSnapshot, Message, NodeId, VoteResponse
from vaultdb.runtime.logs import logger
from vaultdb.wire import ipc


class Dispatcher:
    """Passes the input of one iteration to its parts. `Driver.run_once` then acts on all of it together."""

    def __init__(self, parts: Components, housekeeping: Housekeeping) -> None:
        self._parts = parts
        self._housekeeping = housekeeping
        self._logger = logger("consensus")
        self._members, self._disk, self._requests = members, disk, requests = parts.members, parts.disk, parts.requests
        self._raft, self._disk_space = parts.raft, disk.space
        self._admission = admission = members.admission
        self._handlers: dict[type[PeerItem], Callable[[Sender, Any, int], None]] = dict.fromkeys(KINDS, self._step)
        self._handlers |= {
            AppendResponse: self._on_append_response,
            VoteResponse: self._on_vote_response,
            Forward: lambda sender, item, _: requests.router.on_forward(sender.src, item),
            ForwardAnswer: lambda _, item, now_ns: requests.router.on_forward_answer(item, now_ns),
            Floor: lambda _, item, __: disk.retention.on_floor(item),
            DurablePositions: lambda _, item, __: disk.retention.on_durable_positions(item),
            Admin: self._on_admin_request,
            AdminAnswer: lambda _, item, __: requests.administration.on_answer(item),
            Notice: self._on_notice,
            VersionAnnouncement: lambda sender, item, _: admission.on_versions(sender, item),
            SpaceReport: lambda sender, item, _: disk.space.on_space(sender.src, item),
            Offer: lambda sender, item, _: self._on_offer(sender, item),
            Fetch: lambda sender, item, _: disk.snapshots.serve(sender, item),
            PublicKeys: lambda sender, item, _: members.keys.on_public_keys(
                sender.src, item, is_member=admission.is_member(sender)
            ),
            Hello: lambda sender, item, _: members.addresses.on_hello(
                sender.src,
                PeerAddress(item.host, item.port),
                is_member=admission.is_member(sender),
            ),
        }

    # The peers.

    def on_frame(self, frame: PeerFrame, now_ns: int) -> None:
        """Handle a peer's frame. The caller has checked its destination and cluster name.

        Messages that `Admission` does not accept are dropped, and their sender gets a NOTICE with the reason.
        """
        sender, admission = frame.sender, self._admission
        trust = admission.trust_of(sender)
        for item in frame.items:
            if not admission.accepts(trust, item):
                continue
            fitting: PeerItem | None = item
            if self._disk_space.refuses_commands:
                fitting = self._disk_space.trim_to_fit(item, self._raft.membership.voter_sets)
            if fitting is not None:
                self._handlers[type(fitting)](sender, fitting, now_ns)
        if trust is not MEMBER:
            # Messages in this iteration may have rolled back the membership by which the sender was assessed.
            is_committed = self._raft.is_membership_committed and self._raft.membership is admission.membership
            notice = admission.notice_for(sender, now_ns, is_committed=is_committed)
            if notice is not None:
                self._parts.peers.send(sender.src, notice)

    def on_partial_frame(self, sender: Sender) -> None:
        """Handle the news that more of a large frame from `sender` has arrived."""
        if self._admission.trust_of(sender) is MEMBER:
            self._raft.receiving_from(sender.src)

    def _step(self, sender: Sender, message: Message, _now_ns: int) -> None:
        if message.src == sender.src:
            self._raft.step(message)

    def _on_append_response(self, sender: Sender, response: AppendResponse, now_ns: int) -> None:
        if response.src == sender.src:
            if response.accepted:
                self._parts.append_latencies.accepted(response, now_ns)
                self._members.durable_positions.record(sender.log_id, sender.instance_id, response.term, response.index)
            self._raft.step(response)

    def _on_vote_response(self, sender: Sender, response: VoteResponse, _now_ns: int) -> None:
        if response.src == sender.src:
            if response.granted and not response.pre:
                self._members.durable_positions.record(sender.log_id, sender.instance_id, response.term, 0)
            self._raft.step(response)

    def _on_admin_request(self, sender: Sender, request: Admin, now_ns: int) -> None:
        if request.operation == REPORT:
            self._parts.fitness.on_report(sender.src, request.argument, now_ns)
        elif request.operation == UNREACHED:
            self._members.connectivity.on_report(sender.src, request.argument, now_ns)
        elif request.operation == PLACEMENT:
            self._members.placements.on_report(sender.src, request.argument)
        else:
            self._requests.administration.on_request(sender.src, request, now_ns)
            self._housekeeping.run_soon()

    def _on_notice(self, sender: Sender, notice: Notice, now_ns: int) -> None:
        """Handle a NOTICE, with which a peer says why it ignores this node.

        A peer that considers this program too old has missed this node's announcement of the format versions that it
        supports, so the announcement is sent again.
        """
        if notice.reason == ExclusionReason.TOO_OLD:
            self._parts.peers.send(sender.src, version_announcement(self._admission.in_use))
        else:
            self._admission.on_notice(notice)
            self._housekeeping.run_soon()
            if sender.src == self._raft.leader:
                self._members.data_loss.on_notice(notice, now_ns)

    # The api process.

    def on_api(self, message: ipc.Message, now_ns: int) -> None:
        """Handle a message from the api process. Raises BadRequest if it is not in `ipc.ApiToConsensus`."""
        match message:
            case ipc.Propose(instance_id, batch, deadline_ns, queued, payload):
                self._requests.router.add(instance_id, batch, deadline_ns, queued, payload, now_ns)
                self._housekeeping.is_waiting = True
            case ipc.ReadIndex(instance_id, batch, deadline_ns, max_staleness_ms):
                self._requests.reads.add(instance_id, batch, deadline_ns, now_ns, max_staleness_ms)
                self._housekeeping.is_waiting = True
            case ipc.Admin(instance_id, batch, operation=archiving.READ_LOG, argument=[int(after), int(last)]):
                entries = archiving.read_log(self._raft, self._disk.log, after, last)
                self._requests.replies.send(ipc.Document(instance_id, batch, {"entries": entries}))
            case ipc.Admin(instance_id, batch, operation=archiving.REPORT, argument=dict(report)):
                self._disk.archiver.on_report(report, now_ns)
                self._requests.replies.send(ipc.Document(instance_id, batch, {}))
            case ipc.Admin(instance_id, batch, deadline_ns, operation, argument):
                self._requests.administration.add(instance_id, batch, deadline_ns, operation, argument, now_ns)
                self._housekeeping.run_soon()
            case ipc.Status(instance_id, batch):
                fields = consensus_status(self._parts) | {"log_time_ms": self._log_time_ms(now_ns)}
                self._requests.replies.send(ipc.Document(instance_id, batch, fields))
            case ipc.RollLog(instance_id, batch, index):
                self._requests.replies.send(ipc.Document(instance_id, batch, self._disk.roll_log(index)))
            case _:
                raise BadRequest("internal error: the api process sent an unexpected message")

    def _log_time_ms(self, now_ns: int) -> int | None:
        """Return the timestamp that this node would put in a new entry, or None if that is not known yet.

        Keys expire by these timestamps. The result is never ahead of the leader's timestamp.
        """
        if not self._requests.proposer.log_time.is_known:
            return None
        return self._requests.proposer.log_time.now_ms(self._parts.time.boot_ns + now_ns - self._parts.time.now_ns)

    # The storage process.

    def on_storage(self, message: ipc.Message) -> None:
        """Handle a message in `ipc.StorageToConsensus` from the storage process.

        Raises BadRequest for any other message, and CorruptData if storage's applied index is not covered by the log.
        """
        match message:
            case ipc.Subscribe(instance_id, applied, flushed, clock_ms, next_due_ms):
                self._disk.snapshots.storage_subscribed()
                if self._disk.installer.subscribed(applied):
                    self._disk.storage.subscribed(instance_id, applied, flushed)
                    self._applied(applied, clock_ms, next_due_ms)
                    self._logger.info(
                        "storage subscribed to committed log entries", applied_index=applied, flushed_index=flushed
                    )
                else:
                    self._logger.info("storage must install a snapshot first", applied_index=applied)
            case ipc.CheckpointReply(instance_id, batch, succeeded, name, index, _):
                self._disk.snapshots.on_checkpoint(instance_id, batch, succeeded, name, index)
            case ipc.Applied(instance_id, applied, flushed, clock_ms, next_due_ms):
                if self._disk.storage.applied(instance_id, applied, flushed):
                    self._applied(applied, clock_ms, next_due_ms)
            case _:
                raise BadRequest("internal error: the storage process sent an unexpected message")

    def _applied(self, index: int, clock_ms: int, next_due_ms: int) -> None:
        self._raft.applied(index)
        self._requests.on_applied(index, clock_ms, next_due_ms)

    # Snapshots.

    def _on_offer(self, sender: Sender, offer: Offer) -> None:
        """Start fetching the snapshot that a leader offers.

        An outdated offer goes straight to the Raft core, which can answer it without the snapshot's data.
        """
        message, raft = offer.message, self._raft
        if message.term < raft.term or message.index <= raft.commit_index:
            self.on_frame(PeerFrame(sender, self._raft.id, [message]), 0)
        elif (addresses := self._members.addresses.all.get(sender.src)) is not None and message.src == sender.src:
            address, *_ = self._parts.peers.reached_at(sender.src) or addresses
            self._disk.snapshot_receiver.on_offer(offer, sender, address, self._admission.me)

    def snapshot_received(self, sender: Sender, message: InstallSnapshot) -> None:
        """Pass `message` to the Raft core now that its snapshot is on disk, provided that `sender` is still trusted."""
        self.on_frame(PeerFrame(sender, self._raft.id, [message]), 0)
        # Do this now, so that the next offer cannot delete a snapshot that the core has accepted.
        self._disk.prune_received_snapshots()

    def snapshot_created(self, peer: NodeId, index: int) -> None:
        """Send `peer` the snapshot at `index` that `SnapshotSending.prepare` has made, if it still needs it."""
        if index < self._disk.log.base_index:
            self._raft.snapshot_failed(peer)  # the log has been cut beyond the snapshot in the meantime
        else:
            self._raft.send_snapshot(peer, index)

    def snapshot_failed(self, peer: NodeId) -> None:
        """Notify the Raft core that a snapshot for `peer` could not be made or sent."""
        self._raft.snapshot_failed(peer)
