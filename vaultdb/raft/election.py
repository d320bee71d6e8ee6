"""Elections: when to campaign, whom to vote for, how to count votes (paper §5.2, §5.4.1; thesis §4.2.3, §6.4.1, §9.6).

A campaign that the leader itself asked for (thesis §3.10) passes the timer, and the voters' loyalty to that leader.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence

from vaultdb.raft.messages import NOBODY, NodeId, VoteRequest
from vaultdb.raft.quorum import VoteResult, joint_vote_result
from vaultdb.raft.state import RaftConfig

_ROUND_TRIPS = 3
"""Candidates that begin within half a round trip of each other split the votes: those that try again spread over
this many.
"""


class ElectionTimer:
    """Counts ticks towards the next campaign, since the leader was heard, and of a lease promise.

    `hears_leader` is what makes voters stick to a working leader: while true, campaigns of others are not supported.
    A promise keeps it true whatever else happens: the leader relies on it to answer reads alone (thesis §6.4.1).
    """

    def __init__(self, config: RaftConfig, rng: random.Random, *, may_have_promised: bool) -> None:
        """`may_have_promised`: an earlier process of this node may have given a promise that still binds it."""
        self._config = config
        self._rng = rng
        self._elapsed = 0
        self._timeout = 0
        self._silent_ticks = config.election_ticks_min
        """Ticks since the leader was heard; at the minimum it is not heard any more."""
        self._promised_ticks = config.election_ticks_min if may_have_promised else 0
        """Ticks that the promise still lasts."""
        self._span = config.unreachable_ticks_max
        """Over how many ticks the next refusal spreads."""
        self.reset()

    @property
    def hears_leader(self) -> bool:
        return self._silent_ticks < self._config.election_ticks_min or self._promised_ticks > 0

    @property
    def is_bound(self) -> bool:
        """A promise is in force."""
        return self._promised_ticks > 0

    @property
    def ticks_left(self) -> int:
        return max(1, self._timeout - self._elapsed)

    def tick(self) -> bool:
        """Returns whether it is time for a campaign."""
        self._elapsed += 1
        self._silent_ticks += 1
        self._promised_ticks -= self._promised_ticks > 0
        return self._elapsed >= self._timeout

    def reset(self) -> None:
        """Wait for a whole timeout, drawn anew."""
        self._elapsed = 0
        self._timeout = self._rng.randrange(self._config.election_ticks_min, self._config.election_ticks_max)

    def heard_leader(self) -> None:
        self._silent_ticks = 0
        self._span = self._config.unreachable_ticks_max
        self.reset()

    def promise(self) -> None:
        """Support nobody else for `bound_ticks` from now."""
        self._promised_ticks = max(self._promised_ticks, self._config.bound_ticks)

    def won(self) -> None:
        """This node leads, and nobody who was promised something."""
        self._promised_ticks = 0
        self._span = self._config.unreachable_ticks_max

    def lost_leader(self) -> None:
        """Nobody is heard any more. The timeout runs on, and so does a promise."""
        self._silent_ticks = self._config.election_ticks_min

    def hurry(self) -> None:
        """Campaign within `unreachable_ticks_max` ticks after a promise has run out, or earlier if that was due.
        Hearing a leader undoes it.
        """
        self._campaign_within(self._config.unreachable_ticks_max, after=0)

    def refused(self) -> None:
        """Another candidate was voted for in the campaign that began with the last `reset`. If that one is not heard as
        the leader soon, nobody has won: campaign again, at the latest when that was due.

        The span is longer on a slow network, and doubles with each refusal until a leader is known.
        """
        config, round_trip = self._config, self._elapsed
        self._span = max(self._span, _ROUND_TRIPS * round_trip)
        self._campaign_within(self._span, after=max(config.unreachable_ticks_max, round_trip) // 2)
        self._span = min(2 * self._span, config.election_ticks_max)

    def _campaign_within(self, ticks: int, *, after: int) -> None:
        delay = max(self._promised_ticks, after) + self._rng.randint(1, ticks)
        self._timeout = min(self._timeout, self._elapsed + delay)


class Ballot:
    """The answers to one campaign. The first answer of each voter counts."""

    def __init__(self, voter_sets: Sequence[Collection[NodeId]], *, pre: bool) -> None:
        self.pre = pre
        self._voter_sets = voter_sets
        self._granted: set[NodeId] = set()
        self._refused: set[NodeId] = set()

    @property
    def is_refused(self) -> bool:
        """Some voter has refused."""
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
    """Whether a voter in `term`, with this vote cast and this log, supports `request`, whose term is not older than
    `term`.

    One vote per term; none for a log that is behind the voter's own (§5.4.1); a pre-vote, which binds nobody, is
    refused by whoever hears a leader; a promise of loyalty binds until it runs out or that leader hands over.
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
