"""Majority calculations for votes and commit indexes.

A simple membership has one set of voters, and a joint one has two, both of which must agree (thesis §4.3). An empty set
always agrees, so a simple membership may be given as (voters, ()).

>>> majority(5)
3
>>> committed_index((0, 1, 2), {0: 7, 1: 5})
5
>>> joint_committed_index(((0, 1, 2), (2, 3, 4)), {0: 7, 1: 7, 2: 4, 3: 3})
3
>>> vote_result((0, 1, 2), granted={0}, refused={1, 2})
<VoteResult.LOST: 'lost'>
>>> joint_vote_result(((0, 1, 2), (2, 3, 4)), {0, 1}, set())
<VoteResult.PENDING: 'pending'>
>>> has_quorum(((0, 1, 2), ()), {0, 1})
True
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from itertools import repeat

from vaultdb.raft.messages import NodeId

UNLIMITED = (1 << 63) - 1
"""The result of `committed_index` for an empty set of voters, which never limits a commit."""


class VoteResult(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: int) -> int:
    """Return the number of votes that make a majority in a group of `voters` nodes."""
    return voters // 2 + 1


def committed_index(voters: Collection[NodeId], reached: Mapping[NodeId, int]) -> int:
    """Return the highest value that a majority of `voters` has reached. Voters missing from `reached` count as 0.

    For the commit index, `reached` holds the match indexes and the leader's own durable index. For the leader's lease,
    it holds the time until which each voter has granted the lease.
    """
    if not voters:
        return UNLIMITED
    return sorted(map(reached.get, voters, repeat(0)))[-majority(len(voters))]


def vote_result(voters: Collection[NodeId], granted: Collection[NodeId], refused: Collection[NodeId]) -> VoteResult:
    """Return WON with a majority of grants, LOST once that is impossible, or PENDING. Non-voters are ignored."""
    if not voters:
        return VoteResult.WON
    needed = majority(len(voters))
    if sum(voter in granted for voter in voters) >= needed:
        return VoteResult.WON
    if len(voters) - sum(voter in refused for voter in voters) < needed:
        return VoteResult.LOST
    return VoteResult.PENDING


def joint_committed_index(voter_sets: Iterable[Collection[NodeId]], reached: Mapping[NodeId, int]) -> int:
    """Return the highest value, such as a log index, that a majority of every set of voters has reached. `reached`
    holds each voter's value.
    """
    return min(map(committed_index, voter_sets, repeat(reached)))


def joint_vote_result(
    voter_sets: Iterable[Collection[NodeId]], granted: Collection[NodeId], refused: Collection[NodeId]
) -> VoteResult:
    """Return WON once a majority of every set of voters has granted its vote, LOST once that is impossible, and
    otherwise PENDING.
    """
    results = {vote_result(voters, granted, refused) for voters in voter_sets}
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def has_quorum(voter_sets: Iterable[Collection[NodeId]], present: Collection[NodeId]) -> bool:
    """Whether `present` holds a majority of every set."""
    return all(len({*voters}.intersection(present)) >= majority(len(voters)) for voters in voter_sets if voters)
