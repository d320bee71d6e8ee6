"""The loop does no work that no event or timer has asked for, and sleeps no longer than it may."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster
from vaultdb.config import RaftSettings
from vaultdb.consensus.timers import HOUSEKEEPING_INTERVAL_NS, Ticker
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

SETTINGS = RaftSettings()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    cluster.elect()
    cluster.run(500)
    yield cluster
    cluster.close()


def test_an_idle_follower_sleeps_until_the_next_heartbeat_and_loses_no_ticks() -> None:
    ticker, now_ns = Ticker(SETTINGS, 0), 9 * NS_PER_MS
    sleep_ns = ticker.sleep_ns(1_000, now_ns, is_waiting=False)
    assert sleep_ns > SETTINGS.heartbeat_ms * NS_PER_MS
    assert ticker.take_ticks(now_ns + sleep_ns) * SETTINGS.tick_ms * NS_PER_MS == now_ns + sleep_ns


def test_a_waiting_request_shortens_the_sleep() -> None:
    assert Ticker(SETTINGS, 0).sleep_ns(1_000, 0, is_waiting=True) == HOUSEKEEPING_INTERVAL_NS


def test_two_stalls_do_not_add_up_to_an_election_timeout() -> None:
    ticker = Ticker(SETTINGS, 0)
    ticks = ticker.take_ticks(NS_PER_S) + ticker.take_ticks(2 * NS_PER_S)
    assert 0 < ticks * SETTINGS.tick_ms < SETTINGS.election_timeout_min_ms


@pytest.mark.sources
def test_a_write_causes_no_housekeeping(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    runs: list[int] = []
    for member in cluster.members:
        monkeypatch.setattr(member.driver.housekeeping, "run", runs.append)
    follower = cluster.follower()
    follower.propose(1)
    cluster.step(0)
    assert (follower.committed_batches(), runs) == ([(follower.node.id, 1)], [])


def test_a_lost_proposal_is_resent_without_waiting_for_a_timer(cluster: Cluster) -> None:
    leader, follower = cluster.elect(), cluster.follower()
    follower.applies = False  # A report from storage would wake the node too.
    follower.propose(1)
    follower.turn()
    leader.kill()
    router, turn, sleeps_ns = follower.driver.parts.requests.router, follower.turn, []

    def record_sleep() -> None:
        turn()
        if router.resent_total and router.has_work:
            sleeps_ns.append(max(0, follower.driver.wakes_at_ns - cluster.now_ns))

    follower.turn = record_sleep
    cluster.until(lambda: bool(follower.committed_batches()))
    assert sleeps_ns == [0]
