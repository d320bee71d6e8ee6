"""Elections: when to campaign, whom to vote for, how to count votes (paper §5.2, §5.4.1; thesis §4.2.3, §6.4.1, §9.6).

A campaign that the leader has requested (thesis §3.10) bypasses the timer and the voters' loyalty to that leader.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence

from vaultdb.raft.messages import NOBODY, NodeId, VoteRequest
from vaultdb.raft.quorum import VoteResult, joint_vote_result
from vaultdb.raft.state import RaftConfig

_ROUND_TRIPS = 3
"""After a split vote, the random delay before the next campaign has a range of at least this many round trips.

Two candidates that start within half a round trip of each other would split the vote again.
"""


class ElectionTimer:
    """The election timer. It also tracks whether the leader was heard recently, and any lease granted to the leader.

    While `hears_leader` is true, this node supports no other campaign, which keeps a working leader in place. Once the
    node has granted the leader a lease, `hears_leader` stays true until the lease ends, whatever else happens, because
    the leader relies on the lease to answer reads alone (thesis §6.4.1).
    """

    def __init__(self, config: RaftConfig, rng: random.Random, *, may_have_promised: bool) -> None:
        """Start the timer with a random timeout.

        `may_have_promised` means that an earlier process of this node may have promised a leader to vote for no other
        node. This process then keeps that promise for `election_ticks_min` ticks.
        """
        self._config = config
        self._rng = rng
        self._elapsed = 0
        self._timeout = 0
        self._silent_ticks = config.election_ticks_min
        """The ticks since the last message from the leader. From `election_ticks_min` on, the leader counts as lost."""
        self._promised_ticks = config.election_ticks_min if may_have_promised else 0
        """The ticks for which this node must still keep its promise to the leader to vote for no other node."""
        self._span = config.unreachable_ticks_max
        """The range, in ticks, of the random delay before this node campaigns again after a split vote."""
        self._leaderless_ticks: int | None = None
        """The ticks since this node last heard a leader or was one, or None if it has known none."""
        self.won_after_ticks: int | None = None
        """The value of `_leaderless_ticks` when this node last won an election. It is only reported."""
        self.reset()

    @property
    def hears_leader(self) -> bool:
        return self._silent_ticks < self._config.election_ticks_min or self._promised_ticks > 0

    @property
    def is_bound(self) -> bool:
        """Whether this node has promised the leader to vote for no other node, and must still keep that promise."""
        return self._promised_ticks > 0

    @property
    def ticks_left(self) -> int:
        return max(1, self._timeout - self._elapsed)

    def tick(self, ticks: int = 1) -> bool:
        """Advance by `ticks`, and return whether it is time to campaign."""
        self._elapsed += ticks
        self._silent_ticks += ticks
        if self._leaderless_ticks is not None:
            self._leaderless_ticks += ticks
        if self._promised_ticks:
            self._promised_ticks = max(0, self._promised_ticks - ticks)
        return self._elapsed >= self._timeout

    def reset(self) -> None:
        """Restart the timer with a new random timeout."""
        self._elapsed = 0
        shortest = self._config.election_ticks_min
        self._timeout = shortest + int(self._rng.random() * (self._config.election_ticks_max - shortest))

    def heard_leader(self) -> None:
        self._silent_ticks = self._leaderless_ticks = 0
        self._span = self._config.unreachable_ticks_max
        self.reset()

    def promise(self, lease_us: int = 0) -> int:
        """Promise to vote for no other node during a lease of about `lease_us`, and return for how many µs the leader
        may rely on that. An earlier promise that lasts longer remains in force.
        """
        ticks, promised_us = self._config.promise_for(lease_us)
        self._promised_ticks = max(self._promised_ticks, ticks)
        return promised_us

    def won(self) -> None:
        """Record that this node has become the leader. This resets the delay after split votes, and ends any lease that
        this node granted to the previous leader.
        """
        self.won_after_ticks, self._leaderless_ticks = self._leaderless_ticks, 0
        self._promised_ticks = 0
        self._span = self._config.unreachable_ticks_max

    def lost_leader(self) -> None:
        """Stop counting the leader as recently heard. The election timeout and any lease granted to the leader keep
        running.
        """
        self._silent_ticks = self._config.election_ticks_min

    def hurry(self) -> None:
        """Campaign early: within `unreachable_ticks_max` ticks, counted from the end of any lease granted to the
        leader.

        A message from a leader restores the full timeout.
        """
        self._campaign_within(self._config.unreachable_ticks_max, after=0)

    def refused(self) -> None:
        """Schedule an early retry of the current campaign, because a voter has chosen another candidate.

        If that candidate does not soon appear as the leader, the vote was split. The delay is longer on a slow network,
        doubles with each refusal until a leader is known, and never exceeds the normal timeout.
        """
        config, round_trip = self._config, self._elapsed
        self._span = max(self._span, _ROUND_TRIPS * round_trip)
        self._campaign_within(self._span, after=max(config.unreachable_ticks_max, round_trip) // 2)
        self._span = min(2 * self._span, config.election_ticks_max)

    def _campaign_within(self, ticks: int, *, after: int) -> None:
        delay = max(self._promised_ticks, after) + self._rng.randint(1, ticks)
        self._timeout = min(self._timeout, self._elapsed + delay)


class Ballot:
    """Counts the votes of one campaign. Only the first response of each voter counts."""

    def __init__(self, voter_sets: Sequence[Collection[NodeId]], *, pre: bool) -> None:
        self.pre = pre
        self._voter_sets = voter_sets
        self._granted: set[NodeId] = set()
        self._refused: set[NodeId] = set()

    @property
    def is_refused(self) -> bool:
        """Whether any voter has refused."""
        return bool(self._refused)

    def record(self, voter: NodeId, granted: bool) -> VoteResult:
        if voter not in self._granted and voter not in self._refused:
            (self._granted if granted else self._refused).add(voter)
        return joint_vote_result(self._voter_sets, self._granted, self._refused)


def deserves_vote(
    request: VoteRequest,
    *,
    term: int,
    vote: NodeId,
    leader: NodeId,
    hears_leader: bool,
    is_bound: bool,
    last_index: int,
    last_term: int,
) -> bool:
    """Return whether a voter with the given state grants `request`, whose term must be at least `term`.

    A voter grants one vote per term, and none to a candidate whose log is behind its own (§5.4.1). It refuses a
    pre-vote while it hears a leader. While it has granted a leader a lease (`is_bound`), it refuses every candidate
    except the successor that this leader has chosen.
    """
    if (request.last_term, request.last_index) < (last_term, last_index):
        return False
    if request.pre and hears_leader:
        return False
    if is_bound and not request.transfer:
        return False
    if request.pre and request.term > term:
        return True
    return vote == request.src or (vote == NOBODY and leader == NOBODY)
