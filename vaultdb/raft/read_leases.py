"""Read leases, with which followers and learners serve linearizable reads without asking the leader.

This follows Moraru, Andersen and Kaminsky, "Paxos Quorum Leases" (2014). A node with readers asks for a lease whenever
it answers a heartbeat. A voter that answers a heartbeat promises not to elect another leader for some time. The leader
grants the lease once a quorum has answered that heartbeat, for as long as these promises last. Until the lease has
ended, the leader commits no entry whose receipt the lease's holder has not confirmed. So while its lease lasts, a
holder knows every entry that may have been committed, and a read needs to wait only for those entries that change its
keys.

A lease is never taken back; it runs out. Anything that lets another node lead in spite of the promises must therefore
wait until all read leases have ended: a leadership transfer, the commit of a membership change, and the vote of a
leader that has stepped down. tests/simulation/read_leases.pml is a model of this protocol.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from vaultdb.raft.lease_length import LeaseLength
from vaultdb.raft.log import RaftLog
from vaultdb.raft.messages import Entry, LeaseConfirmation, LeaseGrant, LeaseRequest, NodeId
from vaultdb.raft.progress import Progress, ProgressState
from vaultdb.raft.quorum import UNLIMITED
from vaultdb.raft.state import CLOCK_DRIFT_PERCENT, RaftConfig

ROUND_TRIPS_PER_LEASE = 8
"""A node gets a read lease only if the shortest lease lasts at least this many times as long as a round trip to it.
Every write waits for a round trip to each lease holder, so a distant node must ask the leader for its reads instead.
"""
NEAR_LEASES = 16
"""How long a node remains eligible for read leases after a fast round trip to it, in lease durations. Slow round trips
in that time are ignored, because they may be caused by load rather than distance.
"""
BACKOFF_LEASES = 8
"""If a commit had to wait for a node's read lease to expire, that node gets no new lease for this many lease
durations.
"""


class LeaseUpdate(NamedTuple):
    """The state of this node's lease, which the driver must publish before it sends any message."""

    until_us: int
    """The end of the lease on this node's clock, or 0 if it has none."""
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    """While the lease lasts, no entry above this index is committed."""
    entries: Sequence[Entry] | None
    """The log entries after the `index` of the previous LeaseUpdate, up to this `index`. None means that some of them
    are not available, so any key may have changed.
    """


NO_LEASE = LeaseUpdate(0, 0, None)


@dataclass(slots=True)
class GrantRecord:
    """The leader's record of a peer that has asked for read leases. It is kept even if the peer is removed from the
    cluster.
    """

    until_us: int = 0
    """The time at which the peer's newest read lease ends, on the leader's clock."""
    confirmed: int = 0
    """The highest log index that may be committed while the peer holds its read lease. The peer has either confirmed
    the entries up to it, or learns of them from the message that grants the lease.
    """
    required: int = 0
    """The log index that the peer must confirm before it gets another read lease."""
    heartbeat_us: int = 0
    """The time of the newest heartbeat that the peer has answered with a request."""
    fast_trip_us: int = 0
    """The latest round trip that showed the peer to be near."""
    near_until_us: int = 0
    barred_until_us: int = 0


_CONFIRMED, _UNTIL_US = attrgetter("confirmed"), attrgetter("until_us")


class LeaseGrants:
    """Grants read leases during one term of a leader, and limits the commit index while they last."""

    def __init__(self, config: RaftConfig, term: int, log: RaftLog, length: LeaseLength) -> None:
        self._length = length
        self._config = config
        self._term = term
        self._log = log
        self._records: defaultdict[NodeId, GrantRecord] = defaultdict(GrantRecord)
        self._requests: dict[NodeId, LeaseRequest] = {}
        """The newest lease request of each peer. Each request is sent in reply to a heartbeat, and waits here until a
        quorum has answered that heartbeat.
        """
        self.open: dict[NodeId, GrantRecord] = {}
        """The peers whose read leases have not ended yet."""
        self.next_end_us = 0
        """The time at which the next read lease ends, or 0 if no peer holds a lease."""
        self.has_work = False

    @property
    def commit_limit(self) -> int:
        """The highest log index that all holders of read leases have confirmed. No later entry may be committed."""
        return min(map(_CONFIRMED, self.open.values()), default=UNLIMITED)

    def requested(self, request: LeaseRequest) -> None:
        self._requests[request.src] = request
        self.has_work = True

    def promised(self) -> None:
        """Record that a peer has answered a heartbeat. A quorum may now have done so, so waiting requests for read
        leases must be checked again.
        """
        self.has_work = bool(self._requests)

    def confirmed(self, peer: NodeId, index: int) -> bool:
        """Record that `peer` has received the log up to `index`, and return whether that may allow a commit."""
        record = self.open.get(peer)
        if record is None or index <= record.confirmed:
            return False
        record.confirmed = index
        return True

    def grant(self, now_us: int, leader_until_us: int, progress: Mapping[NodeId, Progress]) -> list[LeaseGrant]:
        """Grant the waiting requests for read leases that can be granted now, and return the messages to send.

        No read lease outlasts the leader's own lease, which ends at `leader_until_us`. `now_us` must have been read
        after the requests arrived, because each peer measures its lease from the time at which it sent its request.
        """
        self.has_work = False
        grants, length, shortest_us = [], self._length, self._config.lease_us
        for peer, request in list(self._requests.items()):
            record = self._records[peer]
            if request.heartbeat_us > record.heartbeat_us:
                record.heartbeat_us, round_trip_us = request.heartbeat_us, now_us - request.heartbeat_us
                if round_trip_us * ROUND_TRIPS_PER_LEASE <= shortest_us:
                    record.near_until_us, record.fast_trip_us = now_us + NEAR_LEASES * length.lease_us, round_trip_us
                elif record.barred_until_us <= now_us < record.near_until_us:
                    length.record_delay(round_trip_us - record.fast_trip_us)
            until_us = request.heartbeat_us + length.lease_us
            if length.is_renewed:  # The followers may have promised less than they were asked for.
                until_us = max(request.heartbeat_us + shortest_us, min(until_us, leader_until_us))
            if now_us < until_us and leader_until_us < until_us:
                continue
            del self._requests[peer]
            if now_us < until_us and self._is_eligible(peer, record, progress.get(peer), now_us):
                grants.append(self._open(request, record, now_us, until_us))
        self.next_end_us = min(map(_UNTIL_US, self.open.values()), default=0)
        return grants

    def expire(self, now_us: int, quorum_index: int) -> int:
        """Remove the read leases that have ended, and return how many of them were holding up a commit.

        `quorum_index` is the index that would be committed if no peer held a lease.
        """
        lapses = 0
        for peer, record in list(self.open.items()):
            if record.until_us <= now_us:
                del self.open[peer]
                if record.confirmed < quorum_index:
                    lapses += 1
                    record.required = self._log.last_index
                    record.barred_until_us = now_us + BACKOFF_LEASES * self._length.lease_us
        self.next_end_us = min(map(_UNTIL_US, self.open.values()), default=0)
        return lapses

    def _is_eligible(self, peer: NodeId, record: GrantRecord, progress: Progress | None, now_us: int) -> bool:
        """Return whether `peer` is near enough and keeps up with the log, so that giving it a read lease will not delay
        writes for long.
        """
        if progress is None or progress.state is not ProgressState.REPLICATE:
            return False
        if peer not in self.open and progress.next_index <= self._log.last_index:
            return False
        has_caught_up = max(record.confirmed, progress.match_index) >= record.required
        return has_caught_up and record.barred_until_us <= now_us < record.near_until_us

    def _open(self, request: LeaseRequest, record: GrantRecord, now_us: int, until_us: int) -> LeaseGrant:
        index = record.required = self._log.last_index
        if request.src not in self.open:
            # The peer has no lease, so it can serve reads only after it receives this grant or a later grant, and each
            # of those tells it about the entries up to `index`. The same cannot be assumed for a renewal, which may be
            # lost while the previous lease is still in use.
            record.confirmed = index
            self.open[request.src] = record
        record.until_us = max(record.until_us, until_us)
        duration_us = (until_us - now_us) * (100 - CLOCK_DRIFT_PERCENT) // 100
        return LeaseGrant(self._config.id, request.src, self._term, request.requested_us, duration_us, index)


class HeldLease:
    """A follower's or learner's side of its read lease. It is discarded when the leader or the term changes."""

    def __init__(self) -> None:
        self.until_us = 0
        self.received = 0
        """The index up to which this node's log is known to equal the leader's."""
        self.granted = 0
        """The leader's last log index when it granted the newest lease. The leader may commit up to this index without
        waiting for this node's confirmation.
        """
        self.heartbeat_us = 0
        """The leader's timestamp in the heartbeat that this node has yet to answer with a lease request, or 0 if no
        such heartbeat is waiting.
        """
        self._requested_us = 0
        self._confirmed = 0

    @property
    def index(self) -> int:
        return max(self.received, self.granted)

    @property
    def owes_confirmation(self) -> bool:
        return self._requested_us > 0 and self.received > self._confirmed

    def request(self, me: NodeId, leader: NodeId, term: int, now_us: int) -> LeaseRequest:
        heartbeat_us, self.heartbeat_us, self._requested_us = self.heartbeat_us, 0, now_us
        return LeaseRequest(me, leader, term, heartbeat_us, now_us)

    def confirm(self, me: NodeId, leader: NodeId, term: int) -> LeaseConfirmation:
        self._confirmed = self.received
        return LeaseConfirmation(me, leader, term, self.received)

    def on_grant(self, grant: LeaseGrant) -> None:
        """Start or extend the read lease if `grant` answers this node's newest request. Other grants are ignored,
        because they may be meant for an earlier process, whose clock was different.
        """
        if grant.requested_us == self._requested_us > 0:
            self.granted = max(self.granted, grant.index)
            self.until_us = max(self.until_us, grant.requested_us + grant.duration_us)
