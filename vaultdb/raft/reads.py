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
"""(who asked, their context)."""

VoterSets = Sequence[Collection[NodeId]]

LEASE_HEARTBEATS = 10
"""Heartbeats go on asking for lease promises for this long after the last read."""


class ReadRounds:
    """A leader's reads of one term. One round is under way at a time; a read that arrives meanwhile joins the next.

    Dropped as a whole when leadership ends: rounds of one term prove nothing in another.
    """

    def __init__(self, leader: NodeId) -> None:
        self._leader = leader
        self._waiting: list[PendingRead] = []
        self._running: list[PendingRead] = []
        self._confirmed_by: set[NodeId] = set()
        self._number = 0
        self._index = 0
        self._lease_heartbeats = 0

    @property
    def is_waiting(self) -> bool:
        """There are reads that no round and no lease has taken up."""
        return bool(self._waiting)

    @property
    def startable(self) -> bool:
        return bool(self._waiting) and not self._running

    @property
    def running_number(self) -> int:
        """The round that heartbeats try to confirm; 0 if none is under way."""
        return self._number if self._running else 0

    def add(self, origin: NodeId, context: int) -> None:
        """Raises Busy when too many reads wait."""
        if len(self._waiting) + len(self._running) >= limits.READS_WAITING_MAX:
            raise Busy(f"{limits.READS_WAITING_MAX} reads wait for the leader")
        self._waiting.append((origin, context))
        self._lease_heartbeats = LEASE_HEARTBEATS

    @property
    def wants_lease(self) -> bool:
        """Whether the next heartbeats should ask for promises: only where reads come in, because a promise delays the
        election after the leader's death.
        """
        return self._lease_heartbeats > 0

    def heartbeat_sent(self) -> None:
        """Heartbeats left for all peers."""
        self._lease_heartbeats = max(0, self._lease_heartbeats - 1)

    def take_waiting(self) -> Sequence[PendingRead]:
        """Take out the waiting reads, which the lease answers."""
        waiting, self._waiting = self._waiting, []
        return waiting

    def start(self, commit_index: int) -> None:
        """All waiting reads go into a new round, to be answered with `commit_index`.

        The caller has committed an entry of its own term: before that, its commit index may lag behind its
        predecessor's.
        """
        self._number += 1
        self._index = commit_index
        self._running, self._waiting = self._waiting, []
        self._confirmed_by.clear()

    def confirm(self, voter: NodeId, number: int, voter_sets: VoterSets) -> tuple[int, Sequence[PendingRead]]:
        """`voter` still followed after round `number` began. Returns (read index, reads) when that made a quorum."""
        if number == 0 or number != self.running_number:
            return 0, ()
        self._confirmed_by.add(voter)
        if not has_quorum(voter_sets, self._confirmed_by):
            return 0, ()
        confirmed, self._running = self._running, []
        return self._index, confirmed

    def confirm_self(self, voter_sets: VoterSets) -> tuple[int, Sequence[PendingRead]]:
        """The leader's own part in the round; alone it is a majority of one."""
        return self.confirm(self._leader, self.running_number, voter_sets)


class ForwardedReads:
    """A follower's questions to its leader. Forgotten when the leader or the term changes."""

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks = timeout_ticks
        self._sent_at: dict[int, int] = {}

    def add(self, context: int, now_ticks: int) -> None:
        """Raises Busy when too many are open. Those whose answer must have been lost make room."""
        if len(self._sent_at) >= limits.READS_WAITING_MAX:
            self._forget_lost(now_ticks)
            if len(self._sent_at) >= limits.READS_WAITING_MAX:
                raise Busy(f"{limits.READS_WAITING_MAX} reads wait for the leader's answer")
        self._sent_at[context] = now_ticks

    def answered(self, context: int) -> bool:
        """Whether `context` was still open; it is not any more."""
        return self._sent_at.pop(context, None) is not None

    def clear(self) -> None:
        self._sent_at.clear()

    def _forget_lost(self, now_ticks: int) -> None:
        for context, sent_at in list(self._sent_at.items()):
            if now_ticks - sent_at <= self._timeout_ticks:
                break
            del self._sent_at[context]
