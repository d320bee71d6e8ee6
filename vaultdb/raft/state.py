"""The input and the output of a RaftNode, as plain values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple, Protocol

from msgspec import Struct, field

from vaultdb import limits
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Entry, Message, NodeId


class Role(Enum):
    """The role of a node (paper §5.1). PRE_CANDIDATE is from thesis §9.6."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class HardState(NamedTuple):
    """The state that must survive a crash (paper figure 2).

    The stored `commit` may be out of date, because it is written only together with other changes.
    """

    term: int
    vote: NodeId
    commit: int


class SoftState(NamedTuple):
    """The volatile state that the driver needs for status and routing. It is not persisted."""

    role: Role
    leader: NodeId
    term: int


class ReadState(NamedTuple):
    """A confirmed read. The reads of `context` may be answered once the state machine has applied `index`."""

    context: int
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The settings of a RaftNode, which are fixed while it runs. The driver defines the length of a tick."""

    id: NodeId
    heartbeat_ticks: int = 5
    election_ticks_min: int = 30
    election_ticks_max: int = 60
    """Each election timeout is drawn at random from [election_ticks_min, election_ticks_max)."""
    unreachable_ticks_max: int = 8
    """A follower that loses its connection to the leader starts its pre-vote within this many ticks.

    They are counted from the end of any lease that it has granted to the leader.
    """
    lease_us: int = 0
    """How long a leader may rely on a lease that this node grants, counted from the leader's request (thesis §6.4.1).

    With 0, this node neither grants nor requests leases. `lease_us_max` computes the upper limit.
    """
    append_bytes_max: int = limits.APPEND_BYTES_MAX
    inflight_bytes_max: int = limits.INFLIGHT_BYTES_MAX
    inflight_appends_max: int = limits.INFLIGHT_APPENDS_MAX
    uncommitted_bytes_max: int = limits.UNCOMMITTED_BYTES_MAX
    log_memory_bytes: int = 16 * limits.MIB
    """Above this size, the oldest durable and committed entries are evicted from memory. The LogReader still has
    them.
    """
    promise_ticks: int | None = None
    """The number of ticks for which a follower does not vote for another node after granting the leader a lease.

    None means `election_ticks_min`, which is also the maximum. A lower value replaces a dead leader sooner. It also
    costs more heartbeats, because a leader that uses leases sends three within this time.
    """
    promise_ticks_max: int = 0
    """The number of ticks up to which promises grow while renewals are late (lease_length.py)."""
    bound_at_start: bool = False
    """Whether to vote for no candidate for `election_ticks_min` ticks after a start.

    An earlier process may have granted a leader a lease that is still running. This is always done if `lease_us` is
    set, but is also necessary right after leases were turned off.
    """
    hurries_commits: bool = True
    """Whether every follower is notified of a commit immediately.

    Otherwise only those named by `RaftNode.await_commit` are. The others learn of it with the next entries, the next
    heartbeat or `RaftNode.broadcast_commit`.
    """
    pre_vote: bool = True
    """Whether to use pre-votes (thesis §9.6). Turn it off only to measure their benefit."""
    promotion_lag_max: int = 64
    """A learner is caught up, and may become a voter, when it lacks at most this many entries."""

    @property
    def bound_ticks(self) -> int:
        return self.election_ticks_min if self.promise_ticks is None else self.promise_ticks

    def promise_for(self, lease_us: int) -> tuple[int, int]:
        """Return this node's promise for a lease of about `lease_us`: the ticks for which it binds this node, and the
        µs for which a leader may rely on it.

        It never exceeds `election_ticks_min`, because a restarted node withholds its vote only for that long.
        """
        shortest, longest = self.bound_ticks, min(self.promise_ticks_max, self.election_ticks_min)
        if lease_us <= self.lease_us or longest <= shortest:
            return shortest, self.lease_us
        us_per_tick = self.lease_us // (shortest - 1)  # The first tick does not count (`lease_us_max`).
        ticks = min(1 - (-lease_us // us_per_tick), longest)
        return ticks, (ticks - 1) * us_per_tick


CLOCK_DRIFT_PERCENT = 20
"""The assumed maximum difference between the clock rates of two nodes."""


def lease_us_max(promise_ticks: int, tick_us: int) -> int:
    """Return the longest lease, in µs, on which a leader can safely rely.

    A follower that grants a lease votes for no other node for `promise_ticks` of its own ticks. The first of these may
    be cut short, and its clock may run faster than the leader's.
    """
    return (promise_ticks - 1) * tick_us * (100 - CLOCK_DRIFT_PERCENT) // 100


class LogReader(Protocol):
    """The interface through which the Raft core reads the log on disk. The driver provides it.

    It covers the indexes in (`base_index`, `last_index`]. The core asks only for entries that were restored at startup
    or reported as durable with `RaftNode.persisted`.
    """

    def term(self, index: int) -> int:
        """Return the term of the durable entry at `index`. This also works for the log's base index, whose entry is
        deleted.
        """
        ...

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        """Return the entries from `first` to `last`. The list ends before its payloads would exceed `bytes_max`, but
        has at least one entry.
        """
        ...


class RestoredState(NamedTuple):
    """The state that was recovered from disk. The log is (base_index, last_index], with base (0, 0) unless it was cut.

    `memberships` holds the membership at the base and all later ones, as (index, membership) in ascending order.
    """

    hard_state: HardState
    base_index: int
    base_term: int
    last_index: int
    last_term: int
    memberships: tuple[tuple[int, Membership], ...]


class Snapshot(NamedTuple):
    """The log position of a snapshot, and the membership in force there."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    term: int
    membership: Membership


class Ready(Struct):
    """The work that the driver must do now, in this order.

    1. `messages_now` may leave at once, before anything is durable.
    2. `snapshot`, `hard_state` and `entries` go to the disk, in this order, as one write. With `snapshot`, the
       received snapshot replaces the state machine's state, and the log is emptied and begins after it.
       `entries` replace whatever the log holds from their first index on.
    3. When that is durable: `messages_after_sync` may leave, and `RaftNode.persisted(number)` is called. Writes of
       successive Readys may be in flight together, but complete in order; one sync may cover several. If `must_sync` is
       false nothing in this Ready needs the disk and step 3 may happen at once.
    4. Entries up to `commit_index` are committed *and durable here*: `RaftNode.entries` serves them to the state
       machine.
    5. `read_states` are confirmed reads.
    6. `snapshots_wanted` names peers that need entries which the log no longer has. The driver answers each with
       `send_snapshot` once it has a state to send, or with `snapshot_failed`.
    """

    number: int
    hard_state: HardState | None = None
    entries: list[Entry] = field(default_factory=list)
    snapshot: Snapshot | None = None
    must_sync: bool = False
    messages_now: list[Message] = field(default_factory=list)
    messages_after_sync: list[Message] = field(default_factory=list)
    commit_index: int = 0
    read_states: list[ReadState] = field(default_factory=list)
    snapshots_wanted: list[NodeId] = field(default_factory=list)
    soft_state: SoftState | None = None
    """The new role, leader and term, or None if they have not changed."""
