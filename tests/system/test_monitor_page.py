"""Tests that the monitor's page shows the new leader of a real cluster after the old one is killed."""

from __future__ import annotations

import pytest

from bench.harness.cluster import LocalCluster, kill_now, wait_until
from tests.monitor.browser import WatchedPage

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_the_page_shows_the_new_leader_after_a_kill(fresh_cluster: LocalCluster, watched_page: WatchedPage) -> None:
    """The page also shows that the old leader is down."""
    cluster = fresh_cluster

    def shown_leader(but: int | None = None) -> int:
        """Wait until the page names the current leader, which may change meanwhile on a busy machine."""
        found: list[int] = []

        def is_shown() -> bool:
            found.append(cluster.leader(but=but))
            return f"Leader node{found[-1]}" in watched_page.text("#headline-detail")

        wait_until(is_shown, "the page names the leader", poll_ms=200)
        return found[-1]

    cluster.wait_for_monitor()
    watched_page.page.goto(f"http://127.0.0.1:{cluster.monitor_port}/")
    watched_page.wait_for_text("#headline-detail", "5 of 5 nodes up")
    leader = shown_leader()

    kill_now(cluster.pids(leader))
    new_leader = shown_leader(but=leader)
    watched_page.wait_for_text(f'[data-node="node{leader}"] .condition', "down for")
    watched_page.wait_for_text("#events", f"node{new_leader} is the new leader")
    assert watched_page.errors == []
