"""The election timer: how soon a candidate retries after a voter has refused it."""

from __future__ import annotations

import random

import pytest

from vaultdb.raft.election import ElectionTimer
from vaultdb.raft.state import RaftConfig

CONFIG = RaftConfig(id=0, election_ticks_min=200, election_ticks_max=400, unreachable_ticks_max=8)


def timers() -> list[ElectionTimer]:
    return [ElectionTimer(CONFIG, random.Random(seed), may_have_promised=False) for seed in range(400)]


def waits(after_ticks: int, among: list[ElectionTimer]) -> tuple[int, int]:
    """Return the shortest and longest retry delay of timers whose campaign is refused after `after_ticks`."""
    for timer in among:
        timer.reset()
        for _ in range(after_ticks):
            timer.tick()
        timer.refused()
    found = [timer.ticks_left for timer in among]
    return min(found), max(found)


def test_the_backoff_range_doubles_with_each_refusal_until_a_leader_is_known() -> None:
    """Planted bug: the range of delays never grows, so the vote is split repeatedly on a slow network."""
    among = timers()
    assert [waits(0, among) for _ in range(5)] == [(5, 12), (5, 20), (5, 36), (5, 68), (5, 132)]
    for timer in among[:200]:
        timer.heard_leader()
    for timer in among[200:]:
        timer.won()
    assert waits(0, among) == (5, 12)


def test_the_backoff_range_scales_with_network_latency() -> None:
    """The refusal takes 20 ticks. The candidate waits half of that for a winner, then up to three round trips."""
    among = timers()
    assert waits(20, among) == (11, 70)
    assert waits(20, among) == (11, 130)


@pytest.mark.long
def test_the_backoff_never_exceeds_an_election_timeout() -> None:
    among = timers()
    for _ in range(50):
        assert waits(20, among)[1] < 400


def test_a_winner_knows_how_long_it_was_without_a_leader() -> None:
    restarted, follower = timers()[:2]
    follower.tick(50)
    follower.heard_leader()
    for timer in restarted, follower:
        timer.tick(3)
        timer.lost_leader()
        timer.reset()
        timer.tick(4)
        timer.won()
    assert (restarted.won_after_ticks, follower.won_after_ticks) == (None, 7)
