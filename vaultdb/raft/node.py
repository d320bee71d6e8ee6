"""RaftNode, the public interface of the core. All input is a method call, and all output is in a Ready.

The rules of Raft are in `protocol`. This module validates requests and assembles each Ready. The same inputs and the
same `rng` give the same outputs.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from types import MappingProxyType

from vaultdb.errors import Busy, ChangeRefused, NotLeader
from vaultdb.raft import changes as rules
from vaultdb.raft import membership
from vaultdb.raft.log import RaftLog
from vaultdb.raft.membership import Change, Membership
from vaultdb.raft.messages import COMMAND, NOBODY, Entry, Message, NodeId, ReadIndex
from vaultdb.raft.progress import Progress
from vaultdb.raft.protocol import Protocol
from vaultdb.raft.read_leases import LeaseUpdate
from vaultdb.raft.replication import Replication
from vaultdb.raft.state import HardState, LogReader, RaftConfig, Ready, RestoredState, Role, SoftState


class RaftNode:
    """One member of a Raft group. It is single-threaded, and no method blocks or does I/O, except through `reader`.

    The driver must:

    1. Deliver the ticks that have passed before it calls `step`, by a clock that it read after the messages arrived.
       Otherwise time from before a heartbeat would count towards the promise that answers it. The length of a tick and
       `election_ticks_min` should be roughly the same on every node.
    2. Call `clock` before `ready`, and process each Ready in the order that its docstring gives. A driver that serves
       reads by a lease must publish the result of `take_lease` before it sends the messages of each Ready.
    3. Pass only decoded messages of limited size to `step`, and only those of members of the same group.
    4. Bring a snapshot's data to the follower before passing InstallSnapshot to its `step`, or call `snapshot_failed`.

    After BrokenInvariant or an error of `reader`, the node must not be used, and the process exits. NotLeader and Busy
    leave the node unchanged.
    """

    def __init__(self, config: RaftConfig, restored: RestoredState, reader: LogReader, rng: random.Random) -> None:
        """Create a follower from the `restored` state. Raises CorruptData if that is inconsistent.

        A node that is not a voter of the newest membership takes part, but does not campaign.
        """
        self._log = RaftLog(restored, reader, config.log_memory_bytes)
        self._protocol = Protocol(config, restored.hard_state, self._log, rng)
        self._config = config
        self._number = 0
        self._given_vote = (restored.hard_state.term, restored.hard_state.vote)
        self._vote_number = 0
        """The number of the Ready that carried the newest term and vote. Both are durable once that Ready has been
        written.
        """
        self._given_commit = 0
        self._given_soft: SoftState | None = None

    # Events.

    def tick(self, ticks: int = 1) -> None:
        """Advance the node's time by `ticks`."""
        self._protocol.tick(ticks)

    def ticks_until_due(self) -> int:
        """Return the number of ticks, at least 1, until `tick` can next have an effect.

        The driver may sleep until then, and deliver the ticks together.
        """
        return self._protocol.ticks_until_due()

    def clock(self, now_us: int) -> None:
        """Set the current time, a positive value of a monotonic clock that was read after all input had arrived.

        Only leases use it. A read is answered from the lease only if the time was set after the read arrived.
        """
        self._protocol.set_time(now_us)

    def clock_due_us(self) -> int:
        """Return the time at which `clock` must next be called, because a commit or a leadership transfer is waiting
        for a read lease to end. Return 0 if nothing is waiting.
        """
        protocol = self._protocol
        replication = protocol.replication
        if replication is None or (protocol.transfer is None and replication.quorum_index <= self._log.commit_index):
            return 0
        return replication.grants.next_end_us

    def step(self, message: Message) -> None:
        """Handle a message from a peer. Misaddressed messages are ignored, and late or duplicate messages do no harm.

        The driver decides which senders to trust.
        """
        self._protocol.step(message)

    def leader_unreachable(self) -> None:
        """Report that the connection to the leader broke. This only makes an election start sooner.

        A follower starts its pre-vote within `unreachable_ticks_max` ticks, counted from the end of any lease that it
        has granted to the leader. It does not do so if it hears from the leader first.
        """
        self._protocol.leader_unreachable()

    def peer_unreachable(self, peer: NodeId) -> None:
        """Report that messages to `peer` may have been lost. A leader probes again from the peer's match index."""
        if self._protocol.replication is not None:
            self._protocol.replication.unreachable(peer)

    def receiving_from(self, peer: NodeId) -> None:
        """Report that more of a large message from `peer` has arrived. That prevents an election as a heartbeat or its
        response would, but neither renews a lease nor confirms a read, because the message may be old.
        """
        self._protocol.receiving_from(peer)

    def allow_campaigns(self, is_allowed: bool) -> None:
        """Set whether this node may campaign, and so count its own vote. It answers vote requests in either case."""
        self._protocol.may_campaign = is_allowed

    def rank_successors(self, ranks: Mapping[NodeId, int]) -> None:
        """Make a leader that chooses its own successor prefer the lowest rank. The default rank is 0."""
        if self._protocol.replication is not None:
            self._protocol.replication.ranks = dict(ranks)

    def persisted(self, number: int) -> None:
        """Report that everything up to and including the Ready `number` is durable.

        The number of a Ready without `must_sync` is ignored, because it may be reported while earlier writes are in
        flight.
        """
        stable_before = self._log.stable_index
        self._log.persisted(number)
        if self._protocol.replication is not None and self._log.stable_index > stable_before:
            self._protocol.replication.maybe_commit()

    def applied(self, index: int) -> None:
        """Report that the state machine has applied `index`. After a restart, that may be ahead of `commit_index`."""
        self._log.applied_to(index)

    def compact(self, index: int) -> None:
        """Forget the log entries up to `index`, keeping only the term of the last. Raises BrokenInvariant unless they
        are applied and durable.
        """
        committed = self._log.commit_index
        self._log.compact(index)
        if self._protocol.replication is not None and index > committed:
            self._protocol.replication.has_work = True

    def send_snapshot(self, peer: NodeId, index: int) -> None:
        """Report that a snapshot at `index` is ready for `peer`. The index must be applied, and at or above the log's
        base.

        An InstallSnapshot follows in `messages_now`, unless the peer no longer needs one.
        """
        if self._protocol.replication is not None:
            self._protocol.outbox += self._protocol.replication.send_snapshot(peer, index)

    def snapshot_failed(self, peer: NodeId) -> None:
        """Report that a snapshot for `peer` could not be made or sent. The core asks for another after a heartbeat."""
        if self._protocol.replication is not None:
            self._protocol.replication.snapshot_failed(peer)

    @property
    def owes_commit(self) -> bool:
        """Whether a follower has yet to be sent the current commit index.

        If `hurries_commits` is on, the next Ready sends it.
        """
        replication = self._protocol.replication
        return replication is not None and replication.owes_commit

    def broadcast_commit(self) -> None:
        """Send the current commit index to all followers with the next Ready."""
        if self._protocol.replication is not None:
            self._protocol.replication.broadcast_commit()

    def await_commit(self, peer: NodeId) -> None:
        """Notify `peer` as soon as the newest entry is committed, because a client is waiting there."""
        if self._protocol.replication is not None:
            self._protocol.replication.await_commit(peer)

    # Requests.

    def has_room(self, size_bytes: int) -> bool:
        """Return whether payloads of this size fit within `uncommitted_bytes_max`. Any size fits while nothing is
        uncommitted.
        """
        waiting_bytes = self._log.uncommitted_bytes
        return not waiting_bytes or waiting_bytes + size_bytes <= self._config.uncommitted_bytes_max

    def propose(self, payloads: Sequence[bytes], *, is_admitted: bool = False) -> tuple[int, int]:
        """Append one COMMAND entry for each payload, and return (term, index of the first).

        If an entry of another term is committed at one of these indexes, that payload was lost. Raises NotLeader, or
        Busy during a handover or if there is no room. With `is_admitted`, the caller has checked `has_room` earlier
        and has promised to append the payloads, so their size is not checked again.
        """
        protocol, log = self._protocol, self._log
        replication = self._leading()
        self._refuse_while_transferring()
        if not is_admitted and not self.has_room(sum(map(len, payloads))):
            limit_mib = self._config.uncommitted_bytes_max / 2**20
            raise Busy(f"too many writes are waiting to be committed (the limit is {limit_mib:g} MiB); try again later")
        first, term = log.last_index + 1, protocol.term
        log.append([Entry(term, first + n, COMMAND, payload) for n, payload in enumerate(payloads)])
        replication.has_work = True
        return term, first

    def propose_membership(
        self,
        changes: Sequence[Change],
        *,
        context: str | None = None,
        joint: bool | None = None,
        auto_leave: bool = True,
    ) -> tuple[int, int]:
        """Append a MEMBERSHIP entry that applies `changes` to the newest membership, and return its (term, index).

        `context` replaces the opaque string that is stored with the membership; None keeps the old string. `joint` says
        whether to use joint consensus; with None, it is used if more than one voter changes. With `auto_leave`, the
        leader leaves the joint membership as soon as it is committed. Otherwise `leave_joint` must be called.

        Raises NotLeader, or Busy during a handover. Raises ChangeRefused if another change is in progress, the term has
        no commit yet, a new voter has not caught up, there would be no quorum, or the change is invalid.
        """
        protocol, log = self._protocol, self._log
        replication = self._leading()
        self._refuse_while_transferring()
        rules.check_may_begin(log, replication)
        wanted = rules.target(log.membership, changes, context, joint=joint, auto_leave=auto_leave)
        rules.check_safe(wanted, log, replication, self._config.promotion_lag_max)
        return protocol.term, protocol.append_membership(wanted)

    def leave_joint(self) -> tuple[int, int]:
        """Leave a joint membership that has `auto_leave` off. Raises the same errors as `propose_membership`."""
        replication = self._leading()
        self._refuse_while_transferring()
        rules.check_may_begin(self._log, replication)
        return self._protocol.term, self._protocol.append_membership(membership.leave_joint(self._log.membership))

    def transfer_leadership(self, target: NodeId) -> None:
        """Hand over leadership to `target`, or to the best voter (`rank_successors`) if it is NOBODY.

        Nothing can be proposed until the target campaigns or `election_ticks_min` ticks have passed (`transferring`).
        Raises NotLeader, or ChangeRefused if there is no suitable target.
        """
        protocol = self._protocol
        replication = self._leading()
        if target == NOBODY:
            target = replication.best_voter()
        if protocol.transfer is not None:
            raise ChangeRefused(f"leadership is already being handed over to node {protocol.transfer.target}")
        if target == self.id or target not in self._log.membership.voters:
            raise ChangeRefused(
                f"cannot transfer leadership to node {target}:"
                f" it is {'already the leader' if target == self.id else 'not a voter'}"
                if target != NOBODY
                else "cannot transfer leadership: no other voter is responding"
            )
        if not replication.progress[target].is_alive:
            raise ChangeRefused(f"cannot transfer leadership: node {target} is not responding")
        protocol.begin_transfer(target)

    def request_read(self, context: int) -> None:
        """Request a read index. A ReadState with `context` follows in a later Ready, once leadership is confirmed.

        No ReadState follows if messages are lost, or if the leader or term changes, which `soft_state` shows. The
        driver must then retry with a new context. Raises NotLeader if no leader is known, and Busy above
        READS_WAITING_MAX.
        """
        protocol = self._protocol
        if protocol.rounds is not None:
            protocol.enqueue_read(self.id, context)
        elif protocol.leader == NOBODY:
            raise NotLeader("cannot serve the read because no leader is known; try again")
        else:
            protocol.forwarded_reads.add(context, protocol.ticks)
            protocol.outbox.append(ReadIndex(self.id, protocol.leader, protocol.term, context))

    def want_lease(self, is_wanted: bool, *, as_follower: bool = True, confirm_on_receipt: bool = True) -> None:
        """Set whether this node is serving linearizable reads, and should therefore obtain and renew a lease.

        Without `as_follower`, it does so only while it leads.

        With `confirm_on_receipt`, a follower or learner that holds a lease confirms entries to the leader as soon as
        they arrive. Otherwise it confirms them only once they are durable, so that every commit waits for its disk.
        """
        self._protocol.wants_lease, self._protocol.confirms_on_receipt = is_wanted, confirm_on_receipt
        self._protocol.wants_read_lease = is_wanted and as_follower

    def vary_leases(self, may_vary: bool) -> None:
        """Set whether this node, as the leader, may ask for longer leases. All peers must understand such requests."""
        self._protocol.varies_leases = may_vary

    def take_lease(self) -> LeaseUpdate:
        """Return the state of the lease under which this node may serve reads by itself, whether as the leader or as
        the holder of a read lease. The result includes the log entries that are new since the last call.
        """
        return self._protocol.take_lease()

    def entries(self, first: int, bytes_max: int) -> list[Entry]:
        """Return committed and durable entries from `first` on, up to `bytes_max` of payloads, but at least one if any
        exists.

        The result is empty while a snapshot is being installed. Raises BrokenInvariant if `first` has been compacted.
        """
        if self._log.stable_index < self._log.base_index:
            return []
        return self._log.slice(first, self._log.durable_commit_index, bytes_max)[0]

    def _leading(self) -> Replication:
        if self._protocol.replication is None:
            raise NotLeader("this node is not the leader")
        return self._protocol.replication

    def _refuse_while_transferring(self) -> None:
        if self._protocol.transfer is not None:
            raise Busy("leadership is being handed over to another node; try again")

    # Output.

    def has_ready(self) -> bool:
        """Return whether `ready` may return any work. This is cheap and changes nothing."""
        protocol, log = self._protocol, self._log
        return bool(
            protocol.outbox
            or protocol.outbox_after_sync
            or protocol.read_states
            or log.has_unwritten
            or (log.commit_index > self._given_commit and log.stable_index > self._given_commit)
            or protocol.has_new_state
            or protocol.has_work
        )

    @property
    def unwritten(self) -> list[Entry]:
        """The entries that the next Ready will carry."""
        return self._log.unwritten

    def ready(self) -> Ready:
        """Return the work that is due now. Nothing is returned twice, and several Readys may await `persisted`."""
        protocol, log = self._protocol, self._log
        protocol.flush()
        self._number += 1
        ready = Ready(self._number)
        ready.messages_now, protocol.outbox = protocol.outbox, []
        ready.messages_after_sync, protocol.outbox_after_sync = protocol.outbox_after_sync, []
        ready.commit_index = self._given_commit = max(log.durable_commit_index, self._given_commit)
        if protocol.read_states:
            ready.read_states, protocol.read_states = protocol.read_states, []
        if protocol.has_new_state:
            self._report_state(ready)
        if (replication := protocol.replication) is not None:
            ready.snapshots_wanted, replication.snapshots_wanted = replication.snapshots_wanted, []
            if self._vote_number == self._number or log.is_in_flight(self._vote_number):
                # A sole voter wins before its vote is durable. Its messages as leader must wait until then: after a
                # crash, it could lead the same term again with different entries.
                ready.messages_after_sync[:0], ready.messages_now = ready.messages_now, []
        # An acknowledgement of entries from an earlier Ready must wait for that Ready's write, even if this one has no
        # entries.
        if (
            log.has_unwritten
            or self._vote_number == self._number
            or (ready.messages_after_sync and log.writes_outstanding)
        ):
            ready.snapshot, ready.entries = log.take_unwritten()
            ready.hard_state, ready.must_sync = HardState(protocol.term, protocol.vote, log.commit_index), True
            log.written(self._number)
        return ready

    def _report_state(self, ready: Ready) -> None:
        """Put a new role, leader or term into `ready`, and note whether it must make a new term or vote durable."""
        protocol = self._protocol
        protocol.has_new_state = False
        if (vote := (protocol.term, protocol.vote)) != self._given_vote:
            self._given_vote, self._vote_number = vote, ready.number
        if protocol.soft_state != self._given_soft:
            ready.soft_state = self._given_soft = protocol.soft_state

    # Status.

    @property
    def id(self) -> NodeId:
        return self._config.id

    @property
    def role(self) -> Role:
        return self._protocol.role

    @property
    def term(self) -> int:
        return self._protocol.term

    @property
    def leader(self) -> NodeId:
        """The current leader, or NOBODY if none is known."""
        return self._protocol.leader

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed. Unlike `Ready.commit_index`, it may exceed what is durable here."""
        return self._log.commit_index

    @property
    def applied_index(self) -> int:
        return self._log.applied_index

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def last_term(self) -> int:
        return self._log.last_term

    @property
    def stable_index(self) -> int:
        """The index of the last entry that is durable on this node and still part of the log."""
        return self._log.stable_index

    @property
    def uncommitted_bytes(self) -> int:
        """The payload bytes of the entries that are uncommitted, or not yet durable on this node.

        The latter count too, so that a slow local disk limits new proposals.
        """
        return self._log.uncommitted_bytes

    @property
    def log_memory_bytes(self) -> int:
        """Payload bytes that the core holds in memory."""
        return self._log.memory_bytes

    @property
    def progress(self) -> Mapping[NodeId, Progress]:
        """A read-only view of the leader's progress for each peer. It is empty on other nodes."""
        replication = self._protocol.replication
        return MappingProxyType(replication.progress if replication is not None else {})

    @property
    def membership(self) -> Membership:
        """The newest membership in the log, which is in force whether or not it is committed."""
        return self._log.membership

    @property
    def membership_index(self) -> int:
        return self._log.membership_index

    @property
    def committed_membership(self) -> Membership:
        """The newest membership that this node knows to be committed."""
        log = self._log
        return log.membership if log.membership_index <= log.commit_index else log.membership_at(log.commit_index)

    @property
    def is_membership_committed(self) -> bool:
        return self._log.membership_index <= self._log.commit_index

    @property
    def transferring(self) -> NodeId:
        """The node to which this leader is handing over leadership, or NOBODY if no handover is in progress."""
        transfer = self._protocol.transfer
        return NOBODY if transfer is None else transfer.target

    @property
    def has_lease(self) -> bool:
        """Whether this leader may answer reads without confirming its leadership, as of the last call of `clock`."""
        return self._protocol.has_lease

    @property
    def lease_holders(self) -> list[NodeId]:
        """The peers whose read leases have not ended. The list is empty on other nodes than the leader."""
        replication = self._protocol.replication
        return [] if replication is None else sorted(replication.grants.open)

    @property
    def lease_us(self) -> int:
        """The length of the leases for which this leader is asking, or 0 if it is asking for none."""
        replication = self._protocol.replication
        return replication.lease_length.lease_us if replication is not None and replication.is_leasing else 0

    @property
    def won_after_ticks(self) -> int | None:
        """How long this node had been without a leader when it last won an election, or None if that is unknown."""
        return self._protocol.timer.won_after_ticks

    @property
    def lease_lapses(self) -> int:
        """How often this node, as the leader, has had to wait with a commit until a read lease ended."""
        return self._protocol.lease_lapses
