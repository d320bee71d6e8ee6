"""Routes proposals: a leader appends them to the log, a follower forwards them to the leader, or they are refused.

All waiting proposals share one log entry. A forwarded proposal carries the term in which it was sent. It is accepted
only in that term, and a refusal names that term, because its origin may have resent it in a later one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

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
from vaultdb.consensus.requests.group_commit import GroupCommit
from vaultdb.consensus.requests.proposals import PendingProposal, ProposalTable
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.errors import Busy, InsufficientStorage, Rejected, Unavailable
from vaultdb.raft.messages import Entry, EntryKind, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

_PAUSE_NS = 100 * NS_PER_MS
"""How long forwarding pauses after the leader has said that it cannot take proposals.

This is longer than the interval between calls of `expire`, so that a refused proposal can time out before it is sent
again.
"""
_REFUSALS: dict[int, Callable[[], Rejected]] = {
    REFUSED_BUSY: lambda: Busy("the leader holds as many uncommitted bytes as it may"),
    REFUSED_FULL: lambda: InsufficientStorage("the disks of the leader or of too many nodes are full"),
}


class RoutedProposal(NamedTuple):
    """A local or forwarded proposal that is about to be put into an entry."""

    origin: NodeId
    instance_id: int
    batch: int
    queued: bool
    payload: bytes
    term: int
    """The term in which the proposing node sent the proposal.

    The proposal may be appended only in this term, and a refusal must name this term.
    """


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
        self._observed_term = 0
        self._queued_bytes: dict[int, int] = {}
        """The bytes of asynchronous writes that are acknowledged but not committed yet, by the index of their entry."""
        self._pause = (0, 0)
        """A pair (term, time in ns). Until that time, no proposals are forwarded to the leader of that term."""
        self.entries_total = 0
        self.group_commit = GroupCommit()

    def __len__(self) -> int:
        return len(self._proposals)

    @property
    def resent_total(self) -> int:
        return self._proposals.resent_total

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
                self._replies.send([ipc.QUEUED, instance_id, batch, verdict == TAKEN_QUEUED])

    def not_sent(self, items: Iterable[PeerItem]) -> None:
        """Queue proposals for forwarding again if their FORWARD message is among `items`, which could not be sent."""
        for item in items:
            if isinstance(item, Forward):
                for instance_id, batch, _, _ in item.proposals:
                    self._proposals.refused((instance_id, batch), item.term)

    # Routing. The driver chooses one of these actions in every iteration.

    def waits_for_more(self, boot_ns: int) -> bool:
        """Return whether this leader should wait for more proposals, so that they share an entry."""
        proposals = [(self._id, one.queued, one.payload) for one in self._proposals.parked(limits.ENTRY_BATCH_BYTES)]
        proposals += [(one.origin, one.queued, one.payload) for one in self._forwarded]
        return self.group_commit.waits(proposals, self._raft.commit_index, boot_ns)

    def propose(self, stamp_ms: int, behind_ms: int | None = None) -> bool:
        """Append all waiting proposals to the log, and return whether an entry was made. This node must lead a quorum.

        `stamp_ms` is the timestamp of the entries. `behind_ms` is how far that is behind the wall clock, or None if the
        entries need not record this (time_of_day.py).
        """
        entries_before = self.entries_total
        self._refuse_outdated()
        while self._forwarded or self._proposals.parked(1):
            if not self._propose_entry(stamp_ms, behind_ms):
                break
            self._refuse_outdated()
        self._refuse_forwarded(REFUSED_LEADER)
        return self.entries_total > entries_before

    def propose_empty(self, stamp_ms: int, behind_ms: int | None = None) -> int | None:
        """Append an empty entry, to advance the state machine's time. Return its index, or None if the core is busy."""
        try:
            index = self._raft.propose([_entry(stamp_ms, [], behind_ms)])[1]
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
        if self._raft.term == term and now_ns < until_ns:
            return
        while batch := self._proposals.parked(limits.ENTRY_BATCH_BYTES):
            proposals = [(*proposal.key, proposal.queued, proposal.payload) for proposal in batch]
            self._peers.send(self._raft.leader, Forward(self._raft.term, proposals))
            self._proposals.sent(batch, self._raft.term)
            self._write_latencies.sent(batch)

    def wait(self) -> None:
        """Keep this node's own proposals waiting, because it can reach no leader. Refuse the proposals that followers
        have forwarded, so that they send them elsewhere.
        """
        self._refuse_forwarded(REFUSED_LEADER)

    def _propose_entry(self, stamp_ms: int, behind_ms: int | None) -> bool:
        """Append one entry with up to ENTRY_BATCH_BYTES of proposals. If the core is busy, refuse them and return
        False.
        """
        local = self._proposals.parked(limits.ENTRY_BATCH_BYTES)
        routed = [RoutedProposal(self._id, *p.key, p.queued, p.payload, self._raft.term) for p in local]
        size = sum(len(proposal.payload) for proposal in local)
        while self._forwarded:
            size += len(self._forwarded[0].payload)
            if routed and size > limits.ENTRY_BATCH_BYTES:
                break
            routed.append(self._forwarded.popleft())
            self._refuse_outdated()
        entry = _entry(stamp_ms, [(t.origin, t.instance_id, t.batch, t.payload) for t in routed], behind_ms)
        try:
            term, index = self._raft.propose([entry])
        except Busy as error:
            self._forwarded.extendleft(reversed(routed[len(local) :]))
            self._refuse_forwarded(REFUSED_BUSY)
            self._refuse(local, error)
            return False
        self.entries_total += 1
        self.group_commit.proposed([(one.origin, one.queued, one.payload) for one in routed], index)
        for origin in {proposal.origin for proposal in routed} - {self._id}:
            self._raft.await_commit(origin)
        self._proposals.sent(local, term)
        self._write_latencies.sent(local)
        self._write_latencies.proposed(index, (proposal.payload for proposal in routed))
        self._acknowledge_queued(routed, index)
        return True

    def _acknowledge_queued(self, routed: list[RoutedProposal], index: int) -> None:
        """Tell the nodes that proposed asynchronous (`queued`) writes whether the leader's queue had room for them."""
        held = sum(self._queued_bytes.values())
        for origin, instance_id, batch, queued, payload, term in routed:
            if not queued:
                continue
            has_room = held + len(payload) <= limits.QUEUED_BYTES_MAX
            if has_room:
                held += len(payload)
                self._queued_bytes[index] = self._queued_bytes.get(index, 0) + len(payload)
            if origin == self._id:
                self._replies.send([ipc.QUEUED, instance_id, batch, has_room])
            else:
                verdict = TAKEN_QUEUED if has_room else TAKEN_SYNC
                self._peers.send(origin, ForwardAnswer(term, [(instance_id, batch, verdict)]))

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
        self._queued_bytes.clear()
        self.group_commit.leadership_changed()

    def committed(self, commit_index: int, entries: Callable[[int, int], list[Entry]], now_ns: int) -> bool:
        """Stop tracking this node's proposals that are in newly committed entries, and return whether there were any.

        An entry of a new term shows that the proposals of earlier terms which have not appeared are lost, and these are
        sent again. `entries(first, bytes_max)` reads the entries.
        """
        if not len(self._proposals) and not self._queued_bytes:
            self._observed_index = max(self._observed_index, commit_index)
            return False
        has_local = False
        while self._observed_index < commit_index:
            for entry in entries(self._observed_index + 1, limits.APPEND_BYTES_MAX):
                if entry.term > self._observed_term:
                    self._observed_term = entry.term
                    self._proposals.term_committed(entry.term, now_ns)
                if entry.kind == EntryKind.COMMAND:
                    for origin, instance_id, batch, _ in unpack(entry.payload)[1]:
                        if origin == self._id:
                            self._proposals.remove((instance_id, batch))
                            has_local = True
                self._queued_bytes.pop(entry.index, None)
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
        self._observed_term = max(self._observed_term, term)
        self._proposals.forget_sent(term)

    def expire(self, now_ns: int, unavailable_reason: Callable[[], str]) -> None:
        for proposal in self._proposals.expire(now_ns):
            self._replies.refuse(*proposal.key, Unavailable(unavailable_reason()))


def _entry(stamp_ms: int, proposals: list[tuple[int, int, int, bytes]], behind_ms: int | None) -> bytes:
    return pack([stamp_ms, proposals] if behind_ms is None else [stamp_ms, proposals, behind_ms])
