"""Decides where proposals go: into an entry of this leader, to the leader, or back with a refusal.

All proposals that wait become one log entry. A forwarded proposal carries the term it was sent in: it is taken in that
term only, and refused in its name, since its origin may have sent it again in another.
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
"""After a leader said that it cannot take proposals now, nothing is forwarded to it for so long. The time between two
calls of `expire` is shorter, so that it finds refused proposals here, and not on their way again.
"""
_REFUSALS: dict[int, Callable[[], Rejected]] = {
    REFUSED_BUSY: lambda: Busy("the leader holds as many uncommitted bytes as it may"),
    REFUSED_FULL: lambda: InsufficientStorage("the disks of the leader or of too many nodes are full"),
}


class RoutedProposal(NamedTuple):
    """A proposal on its way into an entry."""

    origin: NodeId
    instance_id: int
    batch: int
    queued: bool
    payload: bytes
    term: int
    """The term in which its origin sent it: it may be proposed in no other, and a refusal must name it."""


class ProposalRouter:
    """Owns what followers have forwarded, and the fate of this node's own proposals."""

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
        """Committed entries up to here were looked through for our own proposals."""
        self._observed_term = 0
        self._queued_bytes: dict[int, int] = {}
        """Entry index → bytes answered early in it and not committed yet."""
        self._pause = (0, 0)
        """(term, until when): nothing is forwarded to the leader of that term."""
        self.entries_total = 0
        self.group_commit = GroupCommit()

    def __len__(self) -> int:
        return len(self._proposals)

    @property
    def resent_total(self) -> int:
        return self._proposals.resent_total

    # Input.

    def add(self, instance_id: int, batch: int, deadline_ns: int, queued: bool, payload: bytes, now_ns: int) -> None:
        """A proposal of this node's api."""
        try:
            self._proposals.add((instance_id, batch), payload, queued=queued, deadline_ns=deadline_ns, now_ns=now_ns)
        except Busy as error:
            self._replies.refuse(instance_id, batch, error)

    def on_forward(self, src: NodeId, forward: Forward) -> None:
        """They are taken or refused in the turn: a message that arrives later may end the term."""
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
        """A forward that did not leave was not sent."""
        for item in items:
            if isinstance(item, Forward):
                for instance_id, batch, _, _ in item.proposals:
                    self._proposals.refused((instance_id, batch), item.term)

    # Decisions: one of these in every turn.

    def waits_for_more(self, boot_ns: int) -> bool:
        """This node leads a quorum: whether the proposals should wait for others, to share an entry with them."""
        proposals = [(self._id, one.queued, one.payload) for one in self._proposals.parked(limits.ENTRY_BATCH_BYTES)]
        proposals += [(one.origin, one.queued, one.payload) for one in self._forwarded]
        return self.group_commit.waits(proposals, self._raft.commit_index, boot_ns)

    def propose(self, stamp_ms: int, behind_ms: int | None = None) -> bool:
        """This node leads a quorum: all waiting proposals go into the log. Returns whether there were any. `behind_ms`
        is what the entries say about the time of day, if anything (time_of_day.py).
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
        """An entry without commands, so that time passes for the state machine. Its index; None: the core is full."""
        try:
            index = self._raft.propose([_entry(stamp_ms, [], behind_ms)])[1]
        except Busy:
            return None
        self.entries_total += 1
        return index

    def hold(self) -> None:
        """Leadership is being handed over: proposals go on waiting until that is over, within bounds."""
        self._refuse_outdated()
        if sum(len(routed.payload) for routed in self._forwarded) > limits.PARKED_BYTES_MAX:
            self._refuse_forwarded(REFUSED_BUSY)

    def refuse(self, error: Rejected) -> None:
        """No waiting proposal can be written: this node's disk is full, or too many others' are."""
        self._refuse_forwarded(REFUSED_FULL if self._raft.role is Role.LEADER else REFUSED_LEADER)
        self.refuse_local(error)

    def refuse_local(self, error: Rejected) -> None:
        """This node's disk is full, and forwarded proposals may have a better leader soon."""
        while local := self._proposals.parked(limits.ENTRY_BATCH_BYTES):
            self._refuse(local, error)

    def forward(self, now_ns: int) -> None:
        """The leader is connected: it gets all waiting proposals, unless it just said that it cannot take any."""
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
        """There is no leader. The origins of forwarded proposals are to send them elsewhere."""
        self._refuse_forwarded(REFUSED_LEADER)

    def _propose_entry(self, stamp_ms: int, behind_ms: int | None) -> bool:
        """Make one entry of the waiting proposals, up to ENTRY_BATCH_BYTES. False: the core is full, and they were
        refused.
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
        """Tell the origins of `queued` proposals whether the asynchronous queue had room for them."""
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
        """Refuse the oldest forwarded proposals, up to the first that was sent in the present term.

        The origin of an older one may have sent it again in this term: taken here too, it would happen twice.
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
        """Look through newly committed entries for our own proposals, and for terms that decide the others' fate.
        `entries(first, bytes_max)` reads them. Returns whether some were our own: their clients wait for the answer.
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
        """Storage holds everything up to `index`. Where that is more than this process has seen committed, it was
        streamed by a former one, and so were the proposals in it.
        """
        self._observed_index = max(self._observed_index, index)

    def replaced(self, index: int, term: int) -> None:
        """A snapshot took the place of the log up to `index`, of `term`: proposals sent until then may be in it."""
        self._observed_index = max(self._observed_index, index)
        self._observed_term = max(self._observed_term, term)
        self._proposals.forget_sent(term)

    def expire(self, now_ns: int, unavailable_reason: Callable[[], str]) -> None:
        for proposal in self._proposals.expire(now_ns):
            self._replies.refuse(*proposal.key, Unavailable(unavailable_reason()))


def _entry(stamp_ms: int, proposals: list[tuple[int, int, int, bytes]], behind_ms: int | None) -> bytes:
    return pack([stamp_ms, proposals] if behind_ms is None else [stamp_ms, proposals, behind_ms])
