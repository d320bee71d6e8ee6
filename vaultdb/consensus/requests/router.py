"""Routes proposals: a leader appends them to the log, a follower forwards them to the leader, or they are refused.

All waiting proposals share one log entry. A forwarded proposal carries the term in which it was sent. It is accepted
only in that term, and a refusal names that term, because its origin may have resent it in a later one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from vaultdb import limits
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.format import (
    REFUSED_BUSY,
    REFUSED_FULL,
    REFUSED_LEADER,
    TAKEN_QUEUED,
    TAKEN_SYNC,
    Forward,
    ForwardAnswer,
    PeerItem,
)
from vaultdb.consensus.requests.group_commit import GroupCommit, group_of
from vaultdb.consensus.requests.proposals import PendingProposal, ProposalTable, RoutedProposal
from vaultdb.consensus.requests.queued_writes import QueuedWrites
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.errors import Busy, InsufficientStorage, Rejected, Unavailable
from vaultdb.raft.messages import COMMAND, Entry, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc
from vaultdb.wire.codec import unpack

_PAUSE_NS = 100 * NS_PER_MS
"""How long forwarding pauses after the leader has said that it cannot take proposals.

This is longer than the interval between calls of `expire`, so that a refused proposal can time out before it is sent
again.
"""
_REFUSALS: dict[int, Callable[[], Rejected]] = {
    REFUSED_BUSY: lambda: Busy("the leader has reached its limit of uncommitted writes; try again later"),
    REFUSED_FULL: lambda: InsufficientStorage(
        "the disk is full on the leader or on too many other nodes; free some disk space"
    ),
}


class EntryTime(NamedTuple):
    """The time at which an entry is made."""

    boot_ns: int
    stamp_ms: int
    """The entry's timestamp (log_time.py)."""
    behind_ms: int | None
    """How far the timestamp is behind the wall clock, or None if the entry need not record this (time_of_day.py)."""


class ProposalRouter:
    """Appends, forwards or refuses proposals. It holds those that followers have forwarded to this node, and tracks
    this node's own proposals until they are committed or refused.
    """

    def __init__(
        self,
        me: NodeId,
        raft: RaftNode,
        peers: Peers,
        replies: ApiReplies,
        write_latencies: WriteLatencies,
        wait_ms: int,
        collect_ms: int,
    ) -> None:
        self._id = me
        self._raft = raft
        self._peers = peers
        self._replies = replies
        self._write_latencies = write_latencies
        self._proposals = ProposalTable(wait_ms)
        self._forwarded: deque[RoutedProposal] = deque()
        self._observed_index = raft.commit_index
        """The index up to which committed entries have been searched for this node's proposals."""
        self.observed_term = 0
        self._queued = QueuedWrites(collect_ms)
        self.is_stopping = False
        self._pause = (0, 0)
        """A pair (term, time in ns). Until that time, no proposals are forwarded to the leader of that term."""
        self.entries_total = 0
        self.group_commit = GroupCommit()

    def __len__(self) -> int:
        return len(self._proposals)

    @property
    def has_work(self) -> bool:
        """Whether proposals are waiting to be appended or forwarded, or group commit is expecting more."""
        return bool(
            self._proposals.has_parked or self._forwarded or self._queued.collected or self.group_commit.expected
        )

    @property
    def resent_total(self) -> int:
        return self._proposals.resent_total

    @property
    def collects_until_ns(self) -> int | None:
        """The time at which the collected asynchronous writes must be appended, or None if there are none."""
        return self._queued.collects_until_ns if self._queued.collected else None

    @property
    def may_have_to_resend(self) -> bool:
        """Whether an earlier leader may have lost asynchronous writes of this node. Newer proposals must then wait for
        the first commit of the current term, or else the resent writes would overwrite them.
        """
        return self.observed_term < self._raft.term and self._proposals.has_queued_before(self._raft.term)

    # Input.

    def add(self, instance_id: int, batch: int, deadline_ns: int, queued: bool, payload: bytes, now_ns: int) -> None:
        """Queue a proposal of this node's api until it can be given to a leader, or refuse it if too many are
        waiting.
        """
        try:
            self._proposals.add((instance_id, batch), payload, queued=queued, deadline_ns=deadline_ns, now_ns=now_ns)
        except Busy as error:
            self._replies.refuse(instance_id, batch, error)

    def on_forward(self, src: NodeId, forward: Forward) -> None:
        """Queue the proposals that a follower has forwarded.

        They are accepted or refused only after all pending messages are handled, because one of those may end the term.
        """
        for instance_id, batch, queued, payload in forward.proposals:
            self._forwarded.append(RoutedProposal(src, instance_id, batch, queued, payload, forward.term))

    def on_forward_answer(self, answer: ForwardAnswer, now_ns: int) -> None:
        for instance_id, batch, verdict in answer.verdicts:
            key = (instance_id, batch)
            if verdict == REFUSED_LEADER:
                self._pause = (answer.term, now_ns + _PAUSE_NS)
            if verdict in (REFUSED_LEADER, REFUSED_BUSY, REFUSED_FULL):
                if self._proposals.refused(key, answer.term) and verdict != REFUSED_LEADER:
                    self._proposals.remove(key)
                    self._replies.refuse(*key, _REFUSALS[verdict]())
            else:
                self._replies.send(ipc.Queued(instance_id, batch, verdict == TAKEN_QUEUED))

    def not_sent(self, items: Iterable[PeerItem]) -> None:
        """Queue proposals for forwarding again if their FORWARD message is among `items`, which could not be sent."""
        for item in items:
            if isinstance(item, Forward):
                for instance_id, batch, _, _ in item.proposals:
                    self._proposals.refused((instance_id, batch), item.term)

    # Routing. `Proposer` chooses one of these actions in every iteration while `has_work` is true.

    def collect(self, boot_ns: int) -> bool:
        """Acknowledge and collect the waiting proposals, if they are all asynchronous and there is time and room for
        them. Return whether a collection stays open, so that no entry is due. This node must lead a quorum.
        """
        queued = self._queued
        if boot_ns >= queued.collects_until_ns or not (room_bytes := self._queue_room_bytes()):
            return False
        local = self._proposals.parked(limits.ENTRY_BATCH_BYTES)
        waiting = [*self._routed(local), *self._forwarded]
        if any(not one.queued or self._is_outdated(one) for one in waiting):
            return False
        size = self._proposals.parked_bytes + sum(len(one.payload) for one in self._forwarded)
        total = queued.collected_bytes + size
        if size > room_bytes or total > limits.ENTRY_BATCH_BYTES or not self._raft.has_room(total):
            return False
        for proposal in waiting:
            queued.collect(proposal)
            self._acknowledge(proposal, accepted=True)
        self._forwarded.clear()
        self._sent(local)
        return bool(queued.collected)

    def append_collection(self, time: EntryTime) -> None:
        """Append the collected writes, if there are any, even if this leader can accept no new writes."""
        if self._queued.collected:
            self._append([], time)

    def drop_collection_if_deposed(self) -> None:
        """Drop the collected writes if this node no longer leads their term. Their origins will resend them."""
        collected = self._queued.collected
        if collected and (self._raft.role is not Role.LEADER or self._is_outdated(collected[0])):
            self._queued.clear_collection()

    def waits_for_more(self, boot_ns: int) -> bool:
        """Return whether this leader should wait for more proposals, so that they share an entry."""
        proposals = [(self._id, one.queued, one.payload) for one in self._proposals.parked(limits.ENTRY_BATCH_BYTES)]
        proposals += [(one.origin, one.queued, one.payload) for one in (*self._queued.collected, *self._forwarded)]
        return self.group_commit.waits(proposals, self._raft.commit_index, boot_ns)

    def propose(self, time: EntryTime) -> bool:
        """Append the collected writes and then all waiting proposals to the log, and return whether an entry was made.

        This node must lead a quorum.
        """
        entries_before = self.entries_total
        self._refuse_outdated()
        while self._forwarded or self._proposals.has_parked:
            if not self._propose_entry(time):
                break
            self._refuse_outdated()
        self.append_collection(time)
        self._refuse_forwarded(REFUSED_LEADER)
        return self.entries_total > entries_before

    def propose_empty(self, time: EntryTime) -> int | None:
        """Append an empty entry, to advance the state machine's time. Return its index, or None if the core is busy."""
        try:
            index = self._raft.propose([_entry(time, [])])[1]
        except Busy:
            return None
        self.entries_total += 1
        return index

    def hold(self) -> None:
        """Keep the proposals waiting, for example during a handover of leadership.

        Proposals from followers are refused if together they exceed PARKED_BYTES_MAX.
        """
        self._refuse_outdated()
        if sum(len(routed.payload) for routed in self._forwarded) > limits.PARKED_BYTES_MAX:
            self._refuse_forwarded(REFUSED_BUSY)

    def refuse(self, error: Rejected) -> None:
        """Refuse all waiting proposals, because the disk of this node or those of too many others are full."""
        self._refuse_forwarded(REFUSED_FULL if self._raft.role is Role.LEADER else REFUSED_LEADER)
        self.refuse_local(error)

    def refuse_local(self, error: Rejected) -> None:
        """Refuse this node's own proposals because its disk is full.

        Proposals from followers keep waiting, because a leader with free space may be about to take over.
        """
        while local := self._proposals.parked(limits.ENTRY_BATCH_BYTES):
            self._refuse(local, error)

    def forward(self, now_ns: int) -> None:
        """Forward all waiting proposals to the connected leader, unless it has just said that it cannot take any."""
        self._refuse_forwarded(REFUSED_LEADER)
        term, until_ns = self._pause
        if (self._raft.term == term and now_ns < until_ns) or self.may_have_to_resend:
            return
        while self._proposals.has_parked:
            batch = self._proposals.parked(limits.ENTRY_BATCH_BYTES)
            proposals = [(*proposal.key, proposal.queued, proposal.payload) for proposal in batch]
            self._peers.send(self._raft.leader, Forward(self._raft.term, proposals))
            self._sent(batch)

    def wait(self) -> None:
        """Keep this node's own proposals waiting, because it can reach no leader. Refuse the proposals that followers
        have forwarded, so that they send them elsewhere.
        """
        self._refuse_forwarded(REFUSED_LEADER)

    def _propose_entry(self, time: EntryTime) -> bool:
        """Append up to ENTRY_BATCH_BYTES of waiting proposals. If the core is busy, refuse them and return False."""
        local = self._proposals.parked(limits.ENTRY_BATCH_BYTES)
        routed = self._routed(local)
        size = sum(len(proposal.payload) for proposal in local)
        while self._forwarded:
            next_size = size + len(self._forwarded[0].payload)
            if routed and next_size > limits.ENTRY_BATCH_BYTES:
                break
            size = next_size
            routed.append(self._forwarded.popleft())
            self._refuse_outdated()
        if self._queued.collected_bytes + size > limits.ENTRY_BATCH_BYTES:
            self.append_collection(time)
        try:
            self._append(routed, time)
        except Busy as error:
            self._forwarded.extendleft(reversed(routed[len(local) :]))
            self._refuse_forwarded(REFUSED_BUSY)
            self._refuse(local, error)
            return False
        self._sent(local)
        return True

    def _append(self, new: list[RoutedProposal], time: EntryTime) -> None:
        """Append one entry with the collected writes, followed by `new`. Raises Busy, but never if `new` is empty."""
        routed = self._queued.collected + new
        _, index = self._raft.propose([_entry(time, routed)], is_admitted=not new)
        self.entries_total += 1
        group = group_of([(one.origin, one.queued, one.payload) for one in routed])
        self.group_commit.proposed(group, index)
        for origin in group.origins - {self._id}:
            self._raft.await_commit(origin)
        self._write_latencies.proposed(index, group.commands)
        if group.has_queued:
            self._queued.appended(index, self._acknowledge_queued(new), time.boot_ns)

    def _acknowledge_queued(self, proposals: list[RoutedProposal]) -> int:
        """Answer the asynchronous writes among `proposals`, and return the size of those that were accepted."""
        room_bytes, acknowledged_bytes = self._queue_room_bytes(), 0
        for proposal in proposals:
            if proposal.queued:
                has_room = acknowledged_bytes + len(proposal.payload) <= room_bytes
                acknowledged_bytes += len(proposal.payload) if has_room else 0
                self._acknowledge(proposal, accepted=has_room)
        return acknowledged_bytes

    def _queue_room_bytes(self) -> int:
        """Return the size of the writes that may still be acknowledged before their commit.

        It is 0 on a leader that is stopping or is losing its vote, because that may be gone before the commit.
        """
        is_leaving = self.is_stopping or self._id not in self._raft.membership.voters
        return 0 if is_leaving else self._queued.room_bytes

    def _acknowledge(self, proposal: RoutedProposal, *, accepted: bool) -> None:
        """Tell the origin of an asynchronous write that it is queued, or else that it must wait for the commit."""
        if proposal.origin == self._id:
            self._replies.send(ipc.Queued(proposal.instance_id, proposal.batch, accepted))
        else:
            self._send_verdict(proposal, TAKEN_QUEUED if accepted else TAKEN_SYNC)

    def _routed(self, local: list[PendingProposal]) -> list[RoutedProposal]:
        return [RoutedProposal(self._id, *p.key, p.queued, p.payload, self._raft.term) for p in local]

    def _sent(self, local: list[PendingProposal]) -> None:
        self._proposals.sent(local, self._raft.term)
        self._write_latencies.sent(local)

    def _refuse_outdated(self) -> None:
        """Refuse the forwarded proposals at the head of the queue that were not sent in the current term.

        The follower may already have resent such a proposal, so accepting it could execute it twice.
        """
        while self._forwarded and self._is_outdated(self._forwarded[0]):
            self._send_verdict(self._forwarded.popleft(), REFUSED_LEADER)

    def _is_outdated(self, routed: RoutedProposal) -> bool:
        return routed.term != self._raft.term

    def _refuse(self, local: list[PendingProposal], error: Rejected) -> None:
        for proposal in local:
            self._proposals.remove(proposal.key)
            self._replies.refuse(*proposal.key, error)

    def _refuse_forwarded(self, verdict: int) -> None:
        while self._forwarded:
            routed = self._forwarded.popleft()
            self._send_verdict(routed, REFUSED_LEADER if self._is_outdated(routed) else verdict)

    def _send_verdict(self, routed: RoutedProposal, verdict: int) -> None:
        self._peers.send(routed.origin, ForwardAnswer(routed.term, [(routed.instance_id, routed.batch, verdict)]))

    # Outcomes.

    def leadership_changed(self) -> None:
        self._queued.leadership_changed()
        self.group_commit.leadership_changed()

    def committed(self, commit_index: int, entries: Callable[[int, int], list[Entry]], now_ns: int) -> bool:
        """Stop tracking this node's proposals that are in newly committed entries, and return whether there were any.

        An entry of a new term shows that the proposals of earlier terms which have not appeared are lost, and these are
        sent again. `entries(first, bytes_max)` reads the entries.
        """
        if not len(self._proposals) and not self._queued.awaits_commit:
            self._observed_index = max(self._observed_index, commit_index)
            return False
        has_local = False
        while self._observed_index < commit_index:
            for entry in entries(self._observed_index + 1, limits.APPEND_BYTES_MAX):
                if entry.term > self.observed_term:
                    self.observed_term = entry.term
                    self._proposals.term_committed(entry.term, now_ns)
                if entry.kind == COMMAND:
                    for origin, instance_id, batch, _ in unpack(entry.payload)[1]:
                        if origin == self._id:
                            self._proposals.remove((instance_id, batch))
                            has_local = True
                self._queued.committed(entry.index)
                self._observed_index = entry.index
        return has_local

    def already_applied(self, index: int) -> None:
        """Skip the entries up to `index`, which storage has applied, when searching for this node's proposals.

        The skipped entries were committed before this process started, so they cannot hold its proposals.
        """
        self._observed_index = max(self._observed_index, index)

    def replaced(self, index: int, term: int) -> None:
        """Handle a snapshot that replaced the log up to (`index`, `term`).

        The proposals that were sent up to that term may be in the snapshot, so they are dropped without a reply.
        """
        self._observed_index = max(self._observed_index, index)
        self.observed_term = max(self.observed_term, term)
        self._proposals.forget_sent(term)

    def expire(self, now_ns: int, unavailable_reason: Callable[[], str]) -> None:
        for proposal in self._proposals.expire(now_ns):
            self._replies.refuse(*proposal.key, Unavailable(unavailable_reason()))


def _entry(time: EntryTime, routed: list[RoutedProposal]) -> bytes:
    _, stamp_ms, behind_ms = time
    proposals = [(one.origin, one.instance_id, one.batch, one.payload) for one in routed]
    return msgspec.msgpack.encode([stamp_ms, proposals] if behind_ms is None else [stamp_ms, proposals, behind_ms])
