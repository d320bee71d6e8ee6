"""Read leases, with which followers and learners serve linearizable reads without asking the leader.

This follows Moraru, Andersen and Kaminsky, "Paxos Quorum Leases" (2014). A node with readers, called a holder, asks for
a lease whenever it answers a heartbeat. The leader grants it once a quorum has answered that heartbeat, for as long as
the quorum's promises last. Until the grant has ended, the leader commits no entry that the holder has not confirmed.
So while its lease lasts, a holder knows every entry that may have been committed, and a read needs to wait only for
those entries that change its keys.

A lease is never taken back; it runs out. Anything that lets another node lead without the promises must therefore wait
until all grants have ended: a leadership transfer, the commit of a membership change, and the vote of a leader that has
stepped down. tests/simulation/read_leases.pml is a model of this protocol.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from vaultdb.raft.log import RaftLog
from vaultdb.raft.messages import Entry, LeaseConfirmation, LeaseGrant, LeaseRequest, NodeId
from vaultdb.raft.progress import Progress, ProgressState
from vaultdb.raft.quorum import UNLIMITED
from vaultdb.raft.state import CLOCK_DRIFT_PERCENT, RaftConfig

ROUND_TRIPS_PER_LEASE = 8
"""A node gets leases only while this many round trips to it fit into one lease. Every write waits for a round trip to
each holder, so a distant node must ask the leader for its reads instead.
"""
NEAR_LEASES = 16
"""One quick round trip qualifies a node for the duration of this many leases, since a slow one may just be load."""
BACKOFF_LEASES = 8
"""A node that has made a commit wait until its grant ended gets no lease for the duration of this many leases."""


class LeaseUpdate(NamedTuple):
    """The state of this node's lease, which the driver must publish before it sends any message."""

    until_us: int
    """The end of the lease on this node's clock, or 0 if it has none."""
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    """While the lease lasts, no entry above this index is committed."""
    entries: Sequence[Entry] | None
    """The entries after the previous update's index up to `index`, or None if they are not all known."""


NO_LEASE = LeaseUpdate(0, 0, None)


@dataclass(slots=True)
class GrantRecord:
    """The leader's record of a peer that has asked for leases. It outlives the peer's membership and `Progress`."""

    until_us: int = 0
    """The end of the newest grant, on the leader's clock."""
    confirmed: int = 0
    """The peer knows of all entries up to this index, or will before it uses a lease."""
    required: int = 0
    """The peer gets no further grant until it has confirmed this index."""
    near_until_us: int = 0
    barred_until_us: int = 0


class LeaseGrants:
    """Grants read leases during one term of a leader, and limits the commit index while they last."""

    def __init__(self, config: RaftConfig, term: int, log: RaftLog) -> None:
        self._config = config
        self._term = term
        self._log = log
        self._records: defaultdict[NodeId, GrantRecord] = defaultdict(GrantRecord)
        self._requests: dict[NodeId, LeaseRequest] = {}
        """The newest request of each peer, until a quorum has answered the heartbeat that it belongs to."""
        self.open: dict[NodeId, GrantRecord] = {}
        """The peers whose grants have not ended yet."""
        self.has_work = False

    @property
    def commit_limit(self) -> int:
        """The highest index that all holders have confirmed."""
        return min([record.confirmed for record in self.open.values()], default=UNLIMITED)

    @property
    def next_end_us(self) -> int:
        """The time at which the next grant ends, or 0 if none is open."""
        return min([record.until_us for record in self.open.values()], default=0)

    def requested(self, request: LeaseRequest) -> None:
        self._requests[request.src] = request
        self.has_work = True

    def promised(self) -> None:
        """Record that a peer has answered a heartbeat, which may complete the quorum that requests are waiting for."""
        self.has_work = bool(self._requests)

    def confirmed(self, peer: NodeId, index: int) -> bool:
        """Record that `peer` has received the log up to `index`, and return whether that may allow a commit."""
        record = self.open.get(peer)
        if record is None or index <= record.confirmed:
            return False
        record.confirmed = index
        return True

    def grant(self, now_us: int, leader_until_us: int, progress: Mapping[NodeId, Progress]) -> list[LeaseGrant]:
        """Return the grants that the leader's own lease, which lasts until `leader_until_us`, makes possible.

        `now_us` must have been read after the requests arrived, because each holder counts from its request.
        """
        self.has_work = False
        grants = []
        for peer, request in list(self._requests.items()):
            record, lease_us = self._records[peer], self._config.lease_us
            if (now_us - request.heartbeat_us) * ROUND_TRIPS_PER_LEASE <= lease_us:
                record.near_until_us = now_us + NEAR_LEASES * lease_us
            until_us = request.heartbeat_us + lease_us
            if now_us < until_us and leader_until_us < until_us:
                continue
            del self._requests[peer]
            if now_us < until_us and self._is_eligible(peer, record, progress.get(peer), now_us):
                grants.append(self._open(request, record, now_us, until_us))
        return grants

    def expire(self, now_us: int, quorum_index: int) -> int:
        """Close the grants that have ended, and return how many of them were holding up a commit.

        `quorum_index` is the index that would be committed if there were no holders.
        """
        lapses = 0
        for peer, record in list(self.open.items()):
            if record.until_us <= now_us:
                del self.open[peer]
                if record.confirmed < quorum_index:
                    lapses += 1
                    record.required = self._log.last_index
                    record.barred_until_us = now_us + BACKOFF_LEASES * self._config.lease_us
        return lapses

    def _is_eligible(self, peer: NodeId, record: GrantRecord, progress: Progress | None, now_us: int) -> bool:
        """Return whether `peer` keeps up with the log, so that a grant will not delay writes for long."""
        if progress is None or progress.state is not ProgressState.REPLICATE:
            return False
        if peer not in self.open and progress.next_index <= self._log.last_index:
            return False
        has_caught_up = max(record.confirmed, progress.match_index) >= record.required
        return has_caught_up and record.barred_until_us <= now_us < record.near_until_us

    def _open(self, request: LeaseRequest, record: GrantRecord, now_us: int, until_us: int) -> LeaseGrant:
        index = record.required = self._log.last_index
        if request.src not in self.open:
            # The peer can read only by this grant or a later one, and each of them reports these entries. That is not
            # true of a renewal, which may be lost while the previous grant is still in use.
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
        """The log is known to equal the leader's up to this index."""
        self.granted = 0
        """The leader's last index at the newest grant. It may have committed up to there without this node."""
        self.heartbeat_us = 0
        """The leader's timestamp of a heartbeat that is yet to be answered with a request, or 0 if there is none."""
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
        """Accept a grant that answers the newest request. Another one may be meant for an earlier process, whose clock
        was different.
        """
        if grant.requested_us == self._requested_us > 0:
            self.granted = max(self.granted, grant.index)
            self.until_us = max(self.until_us, grant.requested_us + grant.duration_us)
