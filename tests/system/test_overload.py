"""Tests of overload and of writes that cannot be committed: clients get errors, and memory use stays bounded."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.faults import overload
from bench.faults.overload import MemorySampler
from bench.harness.cluster import LocalCluster
from bench.load import paced
from bench.load.dialects import http_request, redis_command
from bench.load.paced import DONE, NO_ANSWER, LoadStats, PacedClients
from tests.processes import wait_until
from vaultdb import limits
from vaultdb.api.model.concurrency import WAITING_MAX

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
SECONDS = 4.0
REFUSALS = overload.PROTOCOLS["http"].refusals
MEMORY_MB_MAX = 512


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    with LocalCluster(NODES) as cluster:
        yield cluster


def offered(cluster: LocalCluster, stopped: list[int], value: str, rate: float, connections: int) -> LoadStats:
    """Send writes of `value` while the `stopped` nodes are paused, and return the outcomes. Check that memory stays
    bounded.
    """
    requests = [http_request("PUT", f"/key/{number}", value) for number in range(100)]
    ports = [cluster.ports(node)["http"] for node in range(NODES) if node not in stopped]
    with PacedClients(ports, connections, paced.classify_http) as clients:
        with MemorySampler(cluster) as memory, cluster.paused(*stopped):
            tally = clients.offer(requests, rate, SECONDS)
        assert memory.peak_mb[0] < MEMORY_MB_MAX, memory.peak_mb
        cluster.leader()
        wait_until(lambda: clients.offer(requests, 10, 1.0).counts() == {DONE: 10}, "it goes on where it was")
    return tally


def test_a_flood_is_served_or_refused(three: LocalCluster) -> None:
    """One node is paused, and the others get more writes than they can handle. Each write
    succeeds, or is refused with 429 or 503 and a Retry-After header.
    """
    leader = three.leader()
    found = offered(three, [(leader + 1) % NODES], "x" * 100, 20_000, 1_000).counts()
    assert found.pop(DONE) > 0
    assert found.keys() <= REFUSALS


def test_counts_beyond_a_full_queue_are_refused(three: LocalCluster) -> None:
    """More clients than the queue holds keep sending DBSIZE to one node."""
    with (
        PacedClients([three.ports(0)["native"]], 2 * WAITING_MAX, paced.classify_redis) as clients,
        MemorySampler(three) as memory,
    ):
        found = clients.offer([redis_command("DBSIZE")], 50_000, SECONDS).counts()
    assert memory.peak_mb[0] < MEMORY_MB_MAX, memory.peak_mb
    assert found.pop(DONE) > 0
    assert found.keys() <= overload.PROTOCOLS["redis"].refusals


def test_memory_stays_bounded_with_large_values_for_a_silent_follower(three: LocalCluster) -> None:
    """See CockroachDB #90314. The data in flight to one follower is limited in bytes. A 504 is allowed,
    because a slow disk may exceed the request timeout.
    """
    leader = three.leader()
    found = offered(three, [(leader + 1) % NODES], "x" * limits.VALUE_BYTES_MAX, 200, 50).counts()
    assert found.pop(DONE) > 0
    assert found.keys() <= {*REFUSALS, "504"}


def test_memory_stays_bounded_with_writes_without_a_quorum(three: LocalCluster) -> None:
    """The leader loses both followers. Every write is refused, or gets 504 if its outcome is
    unknown.
    """
    leader = three.leader()
    others = [node for node in range(NODES) if node != leader]
    found = offered(three, others, "x" * limits.VALUE_BYTES_MAX, 200, 50).counts()
    assert NO_ANSWER not in found
    assert found.keys() <= {*REFUSALS, "504"}
