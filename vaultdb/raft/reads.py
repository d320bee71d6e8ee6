"""Linearizable reads without the log: ReadIndex and leases (thesis §6.4, §6.4.1).

A leader may serve a read at its commit index once it knows that it was still the leader after the read arrived. Rounds
of heartbeats prove that, and all reads that wait share one. A lease proves it without a round.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from vaultdb import limits
from vaultdb.errors import Busy
from vaultdb.raft.messages import NodeId
from vaultdb.raft.quorum import has_quorum

PendingRead = tuple[NodeId, int]
"""A read that waits on the leader, as (id of the requesting node, the number by which that node identifies the
read).
"""

VoterSets = Sequence[Collection[NodeId]]

LEASE_HEARTBEATS = 10
"""The number of heartbeats after the last read that still ask the followers to renew the leader's lease."""


class ReadRounds:
    """Confirms a leader's reads with rounds of heartbeats. One round runs at a time, and new reads join the next.

    It is discarded when leadership ends, because a round of one term proves nothing in another.
    """

    def __init__(self, leader: NodeId) -> None:
        self._leader = leader
        self._waiting: list[PendingRead] = []
        self._running: list[PendingRead] = []
        self._confirmed_by: set[NodeId] = set()
        self._number = 0
        self._index = 0
        self._lease_heartbeats = 0
        self.has_reads = False
        """Whether any read is waiting for a round, or for the end of the running round."""

    @property
    def is_waiting(self) -> bool:
        """Whether any read is waiting for the leader to send the heartbeats that confirm its leadership."""
        return bool(self._waiting)

    @property
    def startable(self) -> bool:
        return bool(self._waiting) and not self._running

    @property
    def running_number(self) -> int:
        """The number of the heartbeats with which the leader is currently confirming its leadership for reads, or 0 if
        it is not doing so.
        """
        return self._number if self._running else 0

    def add(self, origin: NodeId, context: int) -> None:
        """Queue a read. Raises Busy if too many are waiting."""
        if len(self._waiting) + len(self._running) >= limits.READS_WAITING_MAX:
            raise Busy(
                f"too many reads are waiting for the leader (the limit is {limits.READS_WAITING_MAX}); try again later"
            )
        self._waiting.append((origin, context))
        self.has_reads = True
        self.keep_lease()

    def keep_lease(self) -> None:
        """Keep renewing the leader's lease, because a read has arrived here or at a holder of a read lease."""
        self._lease_heartbeats = LEASE_HEARTBEATS

    @property
    def wants_lease(self) -> bool:
        """Whether the next heartbeats should ask the followers to grant the leader a lease.

        They do so only while reads arrive, because a lease delays the election after the leader dies.
        """
        return self._lease_heartbeats > 0

    def heartbeat_sent(self) -> None:
        """Record that heartbeats were sent to all peers."""
        self._lease_heartbeats = max(0, self._lease_heartbeats - 1)

    def take_waiting(self) -> Sequence[PendingRead]:
        """Remove and return the waiting reads, to answer them from the lease."""
        waiting, self._waiting = self._waiting, []
        self.has_reads = bool(self._running)
        return waiting

    def start(self, commit_index: int) -> None:
        """Start a round of heartbeats that confirms the leadership for all waiting reads. Their read index is
        `commit_index`.

        The leader must have committed an entry of its term. Before that, its commit index may lag behind its
        predecessor's.
        """
        self._number += 1
        self._index = commit_index
        self._running, self._waiting = self._waiting, []
        self._confirmed_by.clear()

    def confirm(self, voter: NodeId, number: int, voter_sets: VoterSets) -> tuple[int, Sequence[PendingRead]]:
        """Count the response of `voter` to the round of heartbeats `number`.

        Once a quorum has responded, return the read index and the reads that this confirms. Until then, return (0, ()).
        """
        if number == 0 or number != self.running_number:
            return 0, ()
        self._confirmed_by.add(voter)
        if not has_quorum(voter_sets, self._confirmed_by):
            return 0, ()
        confirmed, self._running = self._running, []
        self.has_reads = bool(self._waiting)
        return self._index, confirmed

    def confirm_self(self, voter_sets: VoterSets) -> tuple[int, Sequence[PendingRead]]:
        """Count the leader itself towards the quorum that must confirm its leadership for the current reads.

        If that completes the quorum, as it does for a sole voter, return the read index and those reads. Otherwise
        return (0, ()).
        """
        return self.confirm(self._leader, self.running_number, voter_sets)


class ForwardedReads:
    """Tracks the ReadIndex requests that a follower has sent. It is cleared when the leader or the term changes."""

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks = timeout_ticks
        self._sent_at: dict[int, int] = {}

    def add(self, context: int, now_ticks: int) -> None:
        """Record a request. If too many are open even after dropping those that have timed out, raise Busy."""
        if len(self._sent_at) >= limits.READS_WAITING_MAX:
            self._forget_lost(now_ticks)
            if len(self._sent_at) >= limits.READS_WAITING_MAX:
                raise Busy(
                    f"too many reads are waiting for the leader (the limit is {limits.READS_WAITING_MAX}); try again"
                    " later"
                )
        self._sent_at[context] = now_ticks

    def answered(self, context: int) -> bool:
        """Forget the request `context`, which has been answered. Return whether it was still awaited."""
        return self._sent_at.pop(context, None) is not None

    def clear(self) -> None:
        self._sent_at.clear()

    def _forget_lost(self, now_ticks: int) -> None:
        for context, sent_at in list(self._sent_at.items()):
            if now_ticks - sent_at <= self._timeout_ticks:
                break
            del self._sent_at[context]
