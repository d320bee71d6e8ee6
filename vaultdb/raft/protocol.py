"""The term, vote and role of one node, and how each role handles each message.

The paper's rules for all servers are in `step`, and the rules for each role in `HANDLERS`. A role ignores messages for
which it has no handler. Messages that assert durable state go to `outbox_after_sync`, and all others to `outbox`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from vaultdb.errors import BrokenInvariant, Busy
from vaultdb.raft import membership
from vaultdb.raft.election import Ballot, ElectionTimer, deserves_vote
from vaultdb.raft.log import RaftLog
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import (
    NO_ANSWER,
    NOBODY,
    Append,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    LeaseConfirmation,
    LeaseGrant,
    LeaseRequest,
    LongLeaseHeartbeat,
    Message,
    NodeId,
    ReadIndex,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from vaultdb.raft.quorum import VoteResult
from vaultdb.raft.read_leases import NO_LEASE, HeldLease, LeaseUpdate
from vaultdb.raft.reads import ForwardedReads, PendingRead, ReadRounds
from vaultdb.raft.replication import Replication, accept_append
from vaultdb.raft.state import HardState, RaftConfig, ReadState, Role, Snapshot, SoftState


@dataclass(slots=True)
class Transfer:
    """A leadership transfer in progress (thesis §3.10). Nothing is proposed meanwhile, so that the target can
    catch up.
    """

    target: NodeId
    ticks_left: int
    was_sent: bool = False


class Protocol:
    """The Raft state machine of one node. `ballot` exists during a campaign, `replication` and `rounds` while leading.

    `term` never decreases, and `vote` changes once per term, from NOBODY. Only a voter of the log's newest membership
    campaigns. Every node answers vote requests, member or not, since the candidate knows whose votes it needs
    (etcd#10998).
    """

    def __init__(self, config: RaftConfig, hard_state: HardState, log: RaftLog, rng: random.Random) -> None:
        self.config = config
        self.id = config.id
        self.log = log
        self.term, self.vote = hard_state.term, hard_state.vote
        self.role = Role.FOLLOWER
        self._handlers = HANDLERS[self.role]
        self.has_new_state = True
        """Whether the term, the vote, the role, the leader or the read lease may have changed since the last Ready."""
        self.leader: NodeId = NOBODY
        self._term_leader: NodeId = NOBODY
        """The leader that this node has followed in the current term, even if it has lost it since."""
        may_have_promised = (config.bound_at_start or config.lease_us > 0) and log.stable_index > 0
        self.timer = ElectionTimer(config, rng, may_have_promised=may_have_promised)
        self.may_campaign = True
        self.ticks = 0
        self.now_us = 0
        """The current time, which only leases use.

        It is reset to 0 when a read or a request for a lease arrives, until `RaftNode.clock` is called again.
        """
        self.ballot: Ballot | None = None
        self.replication: Replication | None = None
        self.rounds: ReadRounds | None = None
        self.transfer: Transfer | None = None
        self.has_handed_over = False
        """Whether this leader has told a successor to campaign (TimeoutNow) in this term. The successor may then win at
        any time, so the leader cannot rely on a lease (thesis §6.4.1).
        """
        self._heartbeat_waits = False
        self.forwarded_reads = ForwardedReads(config.election_ticks_max)
        self.held = HeldLease()
        self.wants_lease = self.wants_read_lease = self.confirms_on_receipt = self.varies_leases = False
        self.lease_lapses = 0
        self._lease_index: int | None = None
        """The log index that `take_lease` last returned, or None if this node had no lease at that call or has changed
        its role since.
        """
        self.outbox: list[Message] = []
        self.outbox_after_sync: list[Message] = []
        self.read_states: list[ReadState] = []

    @property
    def soft_state(self) -> SoftState:
        return SoftState(self.role, self.leader, self.term)

    @property
    def hears_leader(self) -> bool:
        return self.leader == self.id or self.timer.is_bound or (self.leader != NOBODY and self.timer.hears_leader)

    @property
    def membership(self) -> Membership:
        return self.log.membership

    # Time.

    def tick(self, ticks: int) -> None:
        """Advance the time from each timer that is due to the next."""
        while ticks > 0:
            passed = 1 if ticks == 1 else min(ticks, self.ticks_until_due())
            ticks -= passed
            self.ticks += passed
            if self.replication is not None:
                self._tick_leader(self.replication, passed)
            elif self.timer.tick(passed):
                self._start_election()

    def ticks_until_due(self) -> int:
        if self.replication is None:
            return self.timer.ticks_left
        ticks_left = self.replication.ticks_left
        return ticks_left if self.transfer is None else min(ticks_left, self.transfer.ticks_left)

    def leader_unreachable(self) -> None:
        if self.role is Role.FOLLOWER and self.leader != NOBODY:
            self.timer.lost_leader()
            self.timer.hurry()

    def receiving_from(self, peer: NodeId) -> None:
        if self.replication is not None:
            if peer in self.replication.progress:
                self.replication.progress[peer].active = True
        elif peer == self._term_leader:
            self._follow(peer)
            self.outbox.append(HeartbeatResponse(self.id, peer, self.term, 0, 0))

    def _start_election(self) -> None:
        """Campaign after an election timeout, if this node is a voter.

        A node that the newest membership removes still campaigns until that is committed, without counting its own
        vote, because the others may need its log (thesis §4.2.2).
        """
        committed = self.log.membership_at(self.log.commit_index)
        if self.may_campaign and (self.membership.is_voter(self.id) or committed.is_voter(self.id)):
            self._campaign(pre=self.config.pre_vote)
        else:
            self._become(Role.FOLLOWER, NOBODY)
            self.timer.reset()

    def _tick_leader(self, replication: Replication, ticks: int) -> None:
        replication.tick(ticks)
        if self.transfer is not None and not replication.grants.open:
            self.transfer.ticks_left -= ticks
            if self.transfer.ticks_left <= 0:
                self.transfer = None
        if replication.is_check_due:
            if not replication.hears_quorum:
                self._become_follower(self.term, NOBODY)
                return
            replication.begin_check_interval()
        if replication.is_heartbeat_due:
            replication.begin_heartbeat_interval()
            self._heartbeat_waits = True

    # Sending.

    @property
    def has_work(self) -> bool:
        """Whether `flush` may produce anything."""
        replication, rounds = self.replication, self.rounds
        if replication is None or rounds is None:
            return self.wants_read_lease and (self._owes_lease_request or self._owes_confirmation)
        return (
            replication.has_work
            or self._heartbeat_waits
            or (replication.grants.has_work and self.now_us > 0)
            or (replication.is_unsettled and self._membership_is_due)
            or (rounds.has_reads and replication.has_term_commit and self._can_answer_reads(rounds))
        )

    def flush(self) -> None:
        """Send the pending appends and heartbeats, so that all proposals and reads since the last call are batched.

        Then take the next step of a membership change that has been committed.
        """
        replication, rounds = self.replication, self.rounds
        if replication is None or rounds is None:
            if self.wants_read_lease:
                self._flush_holder()
            return
        if rounds.has_reads and replication.has_term_commit:
            self._serve_reads(rounds)
        if self._heartbeat_waits:
            self._send_heartbeats()
        if replication.is_unsettled and self._membership_is_due:
            self._follow_up_membership(replication)
        elif replication.has_work:
            replication.send_appends(self.outbox)
        if self.replication is not None and replication.grants.has_work and self.now_us:
            self._grant_leases(replication)

    # Reads (thesis §6.4). They wait for the term's first commit, which proves that the commit index is up to date.

    @property
    def has_lease(self) -> bool:
        """Whether the lease guarantees that no other node leads at `now_us`."""
        return 0 < self.now_us < self.lease_until_us

    @property
    def lease_until_us(self) -> int:
        """The end of the leader's lease, or 0 if it has no lease. Until that time, a quorum will not vote for another
        node (thesis §6.4.1).
        """
        replication = self.replication
        if replication is None or self.transfer is not None or self.has_handed_over or not replication.has_term_commit:
            return 0
        return replication.promised_us

    def enqueue_read(self, origin: NodeId, context: int) -> None:
        """Queue the read `context` of the node `origin` on the leader, or raise Busy.

        This resets `now_us`, because the lease must be checked against a time after the read arrived.
        """
        if self.rounds is not None:
            self.rounds.add(origin, context)
            self.now_us = 0

    def _can_answer_reads(self, rounds: ReadRounds) -> bool:
        return rounds.startable or (rounds.is_waiting and self.has_lease)

    def _serve_reads(self, rounds: ReadRounds) -> None:
        # The nodes that have answered the running round may be a quorum of the present membership.
        self._answer_reads(*rounds.confirm_self(self.membership.voter_sets))
        if rounds.is_waiting and self.has_lease:
            self._answer_reads(self.log.commit_index, rounds.take_waiting())
        elif rounds.startable:
            rounds.start(self.log.commit_index)
            self._send_heartbeats()
            self._answer_reads(*rounds.confirm_self(self.membership.voter_sets))

    def _send_heartbeats(self) -> None:
        if self.replication is not None and self.rounds is not None:
            self._heartbeat_waits = False
            if self.wants_lease:
                self.rounds.keep_lease()
            is_leasing = self.rounds.wants_lease and self.config.lease_us > 0
            self.replication.set_leasing(is_leasing, self.now_us, may_vary=self.varies_leases)
            self.rounds.heartbeat_sent()
            lease_from_us = self.now_us if is_leasing else 0
            self.outbox += self.replication.heartbeats(self.rounds.running_number, lease_from_us)

    def _answer_reads(self, index: int, reads: Sequence[PendingRead]) -> None:
        for origin, context in reads:
            if origin == self.id:
                self.read_states.append(ReadState(context, index))
            else:
                self.outbox.append(ReadIndexResponse(self.id, origin, self.term, context, index))

    # Read leases (read_leases.py).

    def set_time(self, now_us: int) -> None:
        """Set the current time. On the leader, expire the read leases that have ended, and resume any commit or
        leadership transfer that was waiting for them.
        """
        self.now_us = now_us
        replication = self.replication
        if replication is None:
            return
        if replication.is_leasing:
            replication.lease_length.record_promise(replication.promised_us, now_us)
        if 0 < replication.grants.next_end_us <= now_us:
            self.lease_lapses += replication.grants.expire(now_us, replication.quorum_index)
            replication.maybe_commit()
            self._continue_transfer()

    def take_lease(self) -> LeaseUpdate:
        """Return the state of the lease under which this node may serve reads by itself, with the log entries that are
        new since the last call.
        """
        replication = self.replication
        if replication is None:
            until_us = self.held.until_us
        elif replication.is_leasing:
            # The lease of a sole voter is unlimited.
            until_us = min(self.lease_until_us, self.now_us + replication.lease_length.lease_us)
        else:
            until_us = 0
        if until_us <= self.now_us:
            self._lease_index = None
            return NO_LEASE
        log = self.log
        if replication is None:
            index, known = self.held.index, self.held.received
        else:
            index = known = log.commit_index
        previous, self._lease_index = self._lease_index, index
        if previous == index:
            return LeaseUpdate(until_us, index, ())
        if previous is None or previous < log.base_index or index > known:
            return LeaseUpdate(until_us, index, None)
        entries, _ = log.slice(previous + 1, index, self.config.append_bytes_max)
        return LeaseUpdate(until_us, index, entries if entries[-1].index == index else None)

    def _grant_leases(self, replication: Replication) -> None:
        """Answer the peers' requests for read leases. Call this after the appends are queued, so that a peer receives
        the entries before the grant that refers to them.

        No lease is granted during a leadership transfer or a membership change, because both wait for all read leases
        to end.
        """
        until_us = 0 if replication.is_unsettled else self.lease_until_us
        self.outbox += replication.grants.grant(self.now_us, until_us, replication.progress)
        replication.send_appends(self.outbox)  # A new holder may lack the commit index.

    @property
    def _owes_lease_request(self) -> bool:
        return self.held.heartbeat_us > 0 and self.now_us > 0

    @property
    def _owes_confirmation(self) -> bool:
        return self.confirms_on_receipt and self.held.owes_confirmation

    def _flush_holder(self) -> None:
        if self._owes_confirmation:
            self.outbox.append(self.held.confirm(self.id, self.leader, self.term))
        if self._owes_lease_request:
            self.outbox.append(self.held.request(self.id, self.leader, self.term, self.now_us))

    # Membership and leadership, changed by the leader.

    def append_membership(self, changed: Membership) -> int:
        """Append a membership, which takes effect immediately, and return its index."""
        index = self.log.last_index + 1
        self.log.append([Entry(self.term, index, EntryKind.MEMBERSHIP, membership.encode(changed))])
        if self.replication is not None:
            self.replication.membership_changed()
        return index

    @property
    def _membership_is_due(self) -> bool:
        """Whether the leader can act on an unsettled membership now (`_follow_up_membership`)."""
        log, replication = self.log, self.replication
        if replication is None or log.membership_index > log.commit_index:
            return False
        return replication.has_term_commit and (self.transfer is None or not log.membership.auto_leave)

    def _follow_up_membership(self, replication: Replication) -> None:
        """Take the next step after a membership is committed.

        If it is a joint membership with `auto_leave`, append the final membership. Otherwise send removed nodes the
        commit index and stop replicating to them. A leader that is no longer a voter steps down (§4.2.2).
        """
        if self.membership.auto_leave:
            self.append_membership(membership.leave_joint(self.membership))
            replication.send_appends(self.outbox)
            return
        replication.broadcast_commit()
        replication.send_appends(self.outbox)
        replication.settle()
        if not self.membership.is_voter(self.id):
            successor = replication.best_voter()
            if successor != NOBODY:
                self.outbox.append(TimeoutNow(self.id, successor, self.term, self.log.membership_index))
            self._become_follower(self.term, NOBODY)

    def begin_transfer(self, target: NodeId) -> None:
        self.transfer = Transfer(target, self.config.election_ticks_min)
        self._continue_transfer()

    def _continue_transfer(self) -> None:
        """Send TimeoutNow to the target of the transfer, once it has the whole log and all read leases have ended."""
        transfer, replication = self.transfer, self.replication
        if transfer is None or replication is None or transfer.was_sent or replication.grants.open:
            return
        progress = replication.progress.get(transfer.target)
        if progress is not None and progress.match_index == self.log.last_index:
            transfer.was_sent = self.has_handed_over = True
            self.outbox.append(TimeoutNow(self.id, transfer.target, self.term, self.log.last_index))

    # Changes of role and term.

    def _enter_term(self, term: int) -> None:
        """Enter `term`, and drop the unsent votes and acknowledgements of the old one. Raft tolerates lost messages."""
        self.term, self.vote, self._term_leader = term, NOBODY, NOBODY
        self.outbox_after_sync.clear()

    def _become(self, role: Role, leader: NodeId) -> None:
        """Switch to `role`, and drop the state of the previous role.

        The election timer keeps running, except that it restarts if this node was the leader. A former leader does not
        help to elect another node until the read leases that it granted have ended, because it was part of the quorum
        that guaranteed them.
        """
        if leader != self.leader:
            self.forwarded_reads.clear()
        if self.role is Role.LEADER:
            self.timer.reset()
        if self.replication is not None and self.replication.grants.open:
            self.timer.promise(self.replication.lease_length.longest_us)
        self.role, self.leader = role, leader
        self._handlers, self.has_new_state = HANDLERS[role], True
        self.held, self._lease_index = HeldLease(), None
        self.ballot = self.replication = self.rounds = self.transfer = None
        self.has_handed_over = self._heartbeat_waits = False
        self.timer.lost_leader()

    def _become_follower(self, term: int, leader: NodeId) -> None:
        if term > self.term:
            self.forwarded_reads.clear()
            self._enter_term(term)
        self._become(Role.FOLLOWER, leader)

    def _campaign(self, *, pre: bool, transfer: bool = False) -> None:
        """Request votes, or with `pre` pre-votes, which change neither term nor vote.

        `transfer` means that the leader is handing over to this node. A real request is sent only once this node's own
        vote is durable. Otherwise, after a crash, it could campaign again in the same term with a shorter log, and
        count votes that were given to the longer one.
        """
        self._become(Role.PRE_CANDIDATE if pre else Role.CANDIDATE, NOBODY)
        self.timer.reset()
        if not pre:
            self._enter_term(self.term + 1)
            self.vote = self.id
        voter_sets, log = self.membership.voter_sets, self.log
        self.ballot = Ballot(voter_sets, pre=pre)
        term, outbox = (self.term + 1, self.outbox) if pre else (self.term, self.outbox_after_sync)
        outbox += [
            VoteRequest(self.id, voter, term, log.last_index, log.last_term, pre, transfer)
            for voter in sorted({*voter_sets[0], *voter_sets[1]} - {self.id})
        ]
        self._count_vote(self.ballot, self.id, granted=True)

    def _count_vote(self, ballot: Ballot, voter: NodeId, *, granted: bool) -> None:
        result = ballot.record(voter, granted)
        if result is VoteResult.LOST:
            self._become_follower(self.term, NOBODY)
        elif result is VoteResult.WON and ballot.pre:
            self._campaign(pre=False)
        elif result is VoteResult.WON:
            self._become_leader()

    def _become_leader(self) -> None:
        self._become(Role.LEADER, self.id)
        self.timer.won()
        self.replication = Replication(self.config, self.term, self.log)
        self.rounds = ReadRounds(self.id)

    # Messages.

    def step(self, message: Message) -> None:
        if message.dst != self.id or message.src in (self.id, NOBODY) or message.term < 1:
            return
        if message.term < self.term:
            self._answer_stale(message)
        elif message.term == self.term or self._admits_higher_term(message):
            handler = self._handlers.get(type(message))
            if handler is not None:
                handler(self, message)

    def _admits_higher_term(self, message: Message) -> bool:
        """Handle the higher term of `message`, and return whether the message itself should be processed.

        This node becomes a follower in that term, with two exceptions. Pre-vote requests and grants leave the term
        unchanged. A vote request is ignored while the leader is still heard (thesis §4.2.3), unless that leader asked
        for the campaign. An ignored candidate can still depose the leader, by answering its next message with the
        higher term (`_answer_stale`).
        """
        if isinstance(message, VoteRequest):
            if message.pre:
                return True
            if self.hears_leader and not message.transfer:
                return False
        elif isinstance(message, VoteResponse) and message.pre and message.granted:
            return True
        self._become_follower(message.term, NOBODY)
        return True

    def _answer_stale(self, message: Message) -> None:
        """Answer a message of an earlier term with the current term, so that its sender steps down.

        The response acknowledges nothing, because the sender may since have become the leader of the current term, and
        would then take it as valid.
        """
        match message:
            case VoteRequest():
                self.outbox.append(VoteResponse(self.id, message.src, self.term, granted=False, pre=message.pre))
            case Append():
                self.outbox.append(AppendResponse(self.id, message.src, self.term, False, message.prev_index, 0, 0))
            case Heartbeat():
                self.outbox.append(HeartbeatResponse(self.id, message.src, self.term, 0, 0))
            case InstallSnapshot():
                self.outbox.append(AppendResponse(self.id, message.src, self.term, False, message.index, 0, 0))
            case _:
                pass

    def _follow(self, leader: NodeId) -> None:
        """Accept `leader` as the leader of this term, after a message from it (paper §5.2: a candidate returns to
        follower).
        """
        if self.leader == NOBODY:
            self._become_follower(self.term, leader)
            self._term_leader = leader
        elif self.leader != leader:
            raise BrokenInvariant(f"internal error: term {self.term} has two leaders, nodes {self.leader} and {leader}")
        self.timer.heard_leader()

    def on_vote_request(self, request: VoteRequest) -> None:
        granted = deserves_vote(
            request,
            term=self.term,
            vote=self.vote,
            leader=self.leader,
            hears_leader=self.hears_leader,
            is_bound=self.timer.is_bound,
            last_index=self.log.last_index,
            last_term=self.log.last_term,
        )
        if not granted:
            self.outbox.append(VoteResponse(self.id, request.src, self.term, granted=False, pre=request.pre))
        elif request.pre:
            self.outbox.append(VoteResponse(self.id, request.src, request.term, granted=True, pre=True))
        else:
            self.vote, self.has_new_state = request.src, True
            self.timer.reset()
            self.outbox_after_sync.append(VoteResponse(self.id, request.src, self.term, granted=True, pre=False))

    def on_vote_response(self, response: VoteResponse) -> None:
        ballot = self.ballot
        if ballot is None or ballot.pre != response.pre:
            return
        if response.granted and response.term != self.term + ballot.pre:
            return
        if not response.granted and not ballot.pre and not ballot.is_refused and self.config.pre_vote:
            # A majority was ready to vote for it, so another candidate of this term took that vote.
            self.timer.refused()
        self._count_vote(ballot, response.src, granted=response.granted)

    def on_append(self, append: Append) -> None:
        self._follow(append.src)
        answer = accept_append(self.log, append)
        if answer is None:
            return
        response = AppendResponse(self.id, append.src, self.term, *answer)
        if response.accepted:
            self.held.received = max(self.held.received, response.index)
            self.outbox_after_sync.append(response)
        else:
            self.outbox.append(response)

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Advance the commit index and answer the heartbeat. The answer grants the leader a lease if the heartbeat asks
        for it.

        The commit index is adopted only if this node's log ends in an entry of the current term, which proves that it
        matches the leader's log.
        """
        self._follow(heartbeat.src)
        log = self.log
        if log.last_term == self.term:
            log.commit_to(min(heartbeat.commit, log.last_index))
        if heartbeat.round == NO_ANSWER:
            return
        lease_until_us = 0
        # A promise must survive a restart, and a node with an empty log could not know that it had given one.
        if heartbeat.lease_from_us and self.config.lease_us and log.stable_index > 0:
            asked_us = heartbeat.lease_us if isinstance(heartbeat, LongLeaseHeartbeat) else 0
            # Use this node's settings, which bind it. The leader's may differ while the configuration is being changed.
            lease_until_us = heartbeat.lease_from_us + self.timer.promise(asked_us)
        self.held.heartbeat_us = heartbeat.lease_from_us if lease_until_us else 0
        self.outbox.append(HeartbeatResponse(self.id, heartbeat.src, self.term, heartbeat.round, lease_until_us))

    def on_append_response(self, response: AppendResponse) -> None:
        if self.replication is not None:
            if response.accepted:
                self.replication.accepted(response)
                if self.transfer is not None:
                    self._continue_transfer()
            else:
                self.replication.refused(response)

    def on_heartbeat_response(self, response: HeartbeatResponse) -> None:
        if self.replication is not None and self.rounds is not None:
            self.replication.heartbeat_answered(response.src, response.lease_until_us)
            if response.round:
                self._answer_reads(*self.rounds.confirm(response.src, response.round, self.membership.voter_sets))
            self.replication.grants.promised()

    def on_lease_request(self, request: LeaseRequest) -> None:
        """Queue a request for a read lease. It counts as a read, so that the leader keeps its own lease."""
        if self.replication is not None and self.rounds is not None:
            self.rounds.keep_lease()
            self.replication.grants.requested(request)
            self.now_us = 0

    def on_lease_grant(self, grant: LeaseGrant) -> None:
        self.held.on_grant(grant)
        self.has_new_state = True

    def on_lease_confirmation(self, confirmation: LeaseConfirmation) -> None:
        if self.replication is not None and self.replication.grants.confirmed(confirmation.src, confirmation.index):
            self.replication.maybe_commit()

    def on_read_index(self, request: ReadIndex) -> None:
        """Queue a follower's read. It is dropped if too many are waiting, and the follower retries."""
        with suppress(Busy):
            self.enqueue_read(request.src, request.context)

    def on_read_index_response(self, response: ReadIndexResponse) -> None:
        if self.forwarded_reads.answered(response.context):
            if self.log.last_term == self.term:  # as for a heartbeat: the leader had committed it
                self.log.commit_to(min(response.index, self.log.last_index))
            self.read_states.append(ReadState(response.context, response.index))

    def on_timeout_now(self, order: TimeoutNow) -> None:
        """Campaign immediately, because the leader is handing over. `step` has already dropped messages of earlier
        terms.
        """
        if self.may_campaign and self.membership.is_voter(self.id) and self.log.last_index >= order.index:
            self._campaign(pre=False, transfer=True)

    def on_install_snapshot(self, message: InstallSnapshot) -> None:
        """Reset the log to the snapshot, unless it already contains the snapshot's last entry. Then acknowledge the log
        up to the commit index.

        A reset discards the whole log, because its entries may conflict with the snapshot.
        """
        self._follow(message.src)
        log = self.log
        if message.index > log.commit_index:
            if log.matches(message.index, message.index_term):
                log.commit_to(message.index)
            else:
                log.restore(Snapshot(message.index, message.index_term, membership.decode(message.membership)))
        self.outbox_after_sync.append(AppendResponse(self.id, message.src, self.term, True, log.commit_index, 0, 0))

    def on_second_leader(self, message: Append | Heartbeat | InstallSnapshot) -> None:
        self._follow(message.src)


Handler = Callable[[Protocol, Any], None]

_CAMPAIGNING: dict[type[Message], Handler] = {
    VoteRequest: Protocol.on_vote_request,
    VoteResponse: Protocol.on_vote_response,
    Append: Protocol.on_append,
    Heartbeat: Protocol.on_heartbeat,
    LongLeaseHeartbeat: Protocol.on_heartbeat,
    InstallSnapshot: Protocol.on_install_snapshot,
}

HANDLERS: dict[Role, dict[type[Message], Handler]] = {
    Role.FOLLOWER: {
        VoteRequest: Protocol.on_vote_request,
        Append: Protocol.on_append,
        Heartbeat: Protocol.on_heartbeat,
        LongLeaseHeartbeat: Protocol.on_heartbeat,
        InstallSnapshot: Protocol.on_install_snapshot,
        ReadIndexResponse: Protocol.on_read_index_response,
        TimeoutNow: Protocol.on_timeout_now,
        LeaseGrant: Protocol.on_lease_grant,
    },
    Role.PRE_CANDIDATE: _CAMPAIGNING,
    Role.CANDIDATE: _CAMPAIGNING,
    Role.LEADER: {
        VoteRequest: Protocol.on_vote_request,
        AppendResponse: Protocol.on_append_response,
        HeartbeatResponse: Protocol.on_heartbeat_response,
        ReadIndex: Protocol.on_read_index,
        LeaseRequest: Protocol.on_lease_request,
        LeaseConfirmation: Protocol.on_lease_confirmation,
        Append: Protocol.on_second_leader,
        Heartbeat: Protocol.on_second_leader,
        LongLeaseHeartbeat: Protocol.on_second_leader,
        InstallSnapshot: Protocol.on_second_leader,
    },
}
"""How each role handles a message of its own term. It ignores messages that are not listed."""
