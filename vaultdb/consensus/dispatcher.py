"""Routes each message from a peer to the Raft core, or to the component of the driver that handles it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.fitness import REPORT, LeaderFitness
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.members.administration import AdminRequests
from vaultdb.consensus.members.admission import Admission, ExclusionReason, PeerTrust
from vaultdb.consensus.members.data_loss import DataLossDetector
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.addresses import AddressBook, PeerAddress
from vaultdb.consensus.peers.append_latency import AppendLatencies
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
from vaultdb.consensus.requests.router import ProposalRouter
from vaultdb.consensus.retention import LogRetention
from vaultdb.raft.messages import AppendResponse, Message, VoteResponse
from vaultdb.raft.node import RaftNode


@dataclass(frozen=True, slots=True)
class ItemHandlers:
    """The components that handle those messages from peers that are not part of Raft itself."""

    addresses: AddressBook
    router: ProposalRouter
    retention: LogRetention
    administration: AdminRequests
    disk_space: DiskSpaceMonitor
    keys: KeyExchange
    append_latencies: AppendLatencies
    fitness: LeaderFitness
    data_loss: DataLossDetector
    on_offer: Callable[[Sender, Offer], None]
    on_fetch: Callable[[Sender, Fetch], None]


class FrameDispatcher:
    """Passes the messages of trusted peers to their handlers.

    Messages that `Admission` does not accept are dropped, and their sender gets a NOTICE with the reason.
    """

    def __init__(
        self,
        raft: RaftNode,
        peers: Peers,
        admission: Admission,
        durable_positions: PositionTable,
        handlers: ItemHandlers,
    ) -> None:
        self._raft = raft
        self._peers = peers
        self._admission = admission
        self._durable_positions = durable_positions
        self._disk_space = handlers.disk_space
        self._append_latencies = handlers.append_latencies
        self._administration = handlers.administration
        self._fitness = handlers.fitness
        self._data_loss = handlers.data_loss
        self._handlers: dict[type[PeerItem], Callable[[Sender, Any, int], None]] = {
            Forward: lambda sender, item, _: handlers.router.on_forward(sender.src, item),
            ForwardAnswer: lambda _, item, now_ns: handlers.router.on_forward_answer(item, now_ns),
            Floor: lambda _, item, __: handlers.retention.on_floor(item),
            DurablePositions: lambda _, item, __: handlers.retention.on_durable_positions(item),
            Admin: self._on_admin_request,
            AdminAnswer: lambda _, item, __: handlers.administration.on_answer(item),
            Notice: self._on_notice,
            VersionAnnouncement: lambda sender, item, _: admission.on_versions(sender, item),
            SpaceReport: lambda sender, item, _: handlers.disk_space.on_space(sender.src, item),
            Offer: lambda sender, item, _: handlers.on_offer(sender, item),
            Fetch: lambda sender, item, _: handlers.on_fetch(sender, item),
            PublicKeys: lambda sender, item, _: handlers.keys.on_public_keys(
                sender.src, item, is_member=admission.trust_of(sender) is PeerTrust.MEMBER
            ),
            Hello: lambda sender, item, _: handlers.addresses.on_hello(
                sender.src,
                PeerAddress(item.host, item.port),
                is_member=admission.trust_of(sender) is PeerTrust.MEMBER,
            ),
        }

    def dispatch(self, frame: PeerFrame, now_ns: int) -> None:
        sender, admission = frame.sender, self._admission
        trust = admission.trust_of(sender)
        for item in frame.items:
            if not admission.accepts(trust, item):
                continue
            fitting = self._disk_space.trim_to_fit(item, self._raft.membership.voter_sets)
            if fitting is not None:
                handle = self._handlers.get(type(fitting), self._on_raft_message)
                handle(sender, fitting, now_ns)
        if trust is not PeerTrust.MEMBER:
            # Messages in this iteration may have rolled back the membership by which the sender was assessed.
            is_committed = self._raft.is_membership_committed and self._raft.membership is admission.membership
            notice = admission.notice_for(sender, now_ns, is_committed=is_committed)
            if notice is not None:
                self._peers.send(sender.src, notice)

    def _on_admin_request(self, sender: Sender, request: Admin, now_ns: int) -> None:
        if request.operation == REPORT:
            self._fitness.on_report(sender.src, request.argument, now_ns)
        else:
            self._administration.on_request(sender.src, request, now_ns)

    def _on_notice(self, sender: Sender, notice: Notice, now_ns: int) -> None:
        """Handle a NOTICE, with which a peer says why it ignores this node.

        A peer that considers this program too old has missed this node's announcement of the format versions that it
        supports, so the announcement is sent again.
        """
        if notice.reason == ExclusionReason.TOO_OLD:
            self._peers.send(sender.src, version_announcement(self._admission.in_use))
        else:
            self._admission.on_notice(notice)
            if sender.src == self._raft.leader:
                self._data_loss.on_notice(notice, now_ns)

    def _on_raft_message(self, sender: Sender, message: Message, now_ns: int) -> None:
        if message.src == sender.src:
            self._record_position(sender, message, now_ns)
            self._raft.step(message)

    def _record_position(self, sender: Sender, message: Message, now_ns: int) -> None:
        if type(message) is AppendResponse:
            if message.accepted:
                self._append_latencies.accepted(message, now_ns)
                self._durable_positions.record(sender.log_id, sender.instance_id, message.term, message.index)
        elif type(message) is VoteResponse and message.granted and not message.pre:
            self._durable_positions.record(sender.log_id, sender.instance_id, message.term, 0)
