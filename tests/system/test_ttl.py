"""Tests on real nodes that keys expire, and that leader changes neither reset nor shorten a TTL."""

from __future__ import annotations

from functools import partial

import pytest

from bench.harness.cluster import LocalCluster, kill_now
from bench.load.steady import Writer, running
from tests.patient import PatientCluster, TooSlow, with_enough_time
from tests.processes import wait_until
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

TTL_MS = 6_000
SHORT_TTL_MS = 1_000
_POLL_MS = 20


def put_with_ttl(cluster: LocalCluster, ttl_ms: int) -> tuple[int, int]:
    """Write a key with a TTL, and return the times at which the request was sent and acknowledged."""
    sent_ns = monotonic_ns()
    reply = cluster.request(0, "PUT", f"/key/mortal?ttl_ms={ttl_ms}", b"1")
    assert reply.status == 200, reply
    return sent_ns, monotonic_ns()


def lifetime_ms(cluster: LocalCluster, sent_ns: int, acknowledged_ns: int) -> tuple[float, float]:
    """Wait for the key to expire. Return upper and lower bounds on its lifetime, measured from the send time and the
    acknowledgement time respectively.
    """
    seen_ns, requested_ns = acknowledged_ns, monotonic_ns()
    while cluster.get(0, "mortal", "stale") is not None:
        sleep_ms(_POLL_MS)
        seen_ns, requested_ns = requested_ns, monotonic_ns()
    return (monotonic_ns() - sent_ns) / NS_PER_MS, (seen_ns - acknowledged_ns) / NS_PER_MS


def test_three_killed_leaders_neither_reset_nor_shorten_a_ttl() -> None:
    """Planted bug: each new leader restarts the TTL.

    The test starts again with a longer TTL if the last election was too slow to show whether the TTL was restarted.
    """

    def scenario(ttl_ms: int) -> None:
        sent_ns, acknowledged_ns = put_with_ttl(cluster, ttl_ms)
        for quarter in range(1, 4):
            sleep_ms(max(0.0, ttl_ms * quarter / 4 - (monotonic_ns() - sent_ns) / NS_PER_MS))
            leader = cluster.leader()
            term = cluster.full_status(leader)["term"]
            kill_now(cluster.pids(leader), "consensus")
            killed_ms = (monotonic_ns() - acknowledged_ns) / NS_PER_MS
            # The killed process restarts quickly, and its node may be elected again.
            wait_until(partial(_leads_in_another_term, cluster, term), "a leader of another term")
        last_election_ms = (monotonic_ns() - acknowledged_ns) / NS_PER_MS - killed_ms
        longest_ms, shortest_ms = lifetime_ms(cluster, sent_ns, acknowledged_ns)
        assert longest_ms >= ttl_ms
        if shortest_ms >= killed_ms + ttl_ms and last_election_ms > ttl_ms / 4:
            raise TooSlow
        assert shortest_ms < killed_ms + ttl_ms, "the last leader began to count anew"

    with PatientCluster(5) as cluster:
        with running(Writer(cluster, 20.0)):
            with_enough_time(scenario, TTL_MS)
        cluster.digests()


def _leads_in_another_term(cluster: LocalCluster, term: int) -> bool:
    return (cluster.status(cluster.leader())["term"] or 0) > term


def test_an_idle_cluster_expires_what_is_due() -> None:
    with PatientCluster(3) as cluster:
        longest_ms, _ = lifetime_ms(cluster, *put_with_ttl(cluster, SHORT_TTL_MS))
        assert longest_ms >= SHORT_TTL_MS
        cluster.digests()
