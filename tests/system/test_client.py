"""Tests of the Python client against three real nodes, while replies are lost and the leader is killed."""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from bench.harness.cluster import LocalCluster
from bench.harness.lossy_proxy import LossyProxy, served
from tests.client.transports import know_ports
from tests.processes import PATIENCE_S, wait_until
from tests.system.test_examples import VOID, addresses, cluster, leader_killed, lossy, until
from vaultdb import AsyncClient, Client

__all__ = ["cluster"]

pytestmark = pytest.mark.system

THREADS = 8
ELSEWHERE = "127.0.0.2"


@contextlib.contextmanager
def losing(cluster: LocalCluster, way: str, share: float) -> Iterator[tuple[list[str], list[LossyProxy]]]:
    """Run proxies that drop the fraction `share` of the replies. Yield the addresses for the client, and the lossy
    proxies.

    For "native", the proxies listen on the nodes' port numbers at another loopback address, and only the Redis protocol
    loses replies.
    """
    if way == "http":
        with lossy(cluster, share) as droppers:
            yield [f"127.0.0.1:{dropper.port}" for dropper in droppers], droppers
        return
    ports = [cluster.ports(node) for node in range(cluster.nodes)]
    https = [LossyProxy(one["http"], 0, random.Random(), host=ELSEWHERE) for one in ports]
    natives = [LossyProxy(one["native"], share, random.Random(), host=ELSEWHERE, spared=1) for one in ports]
    with served([*https, *natives]):
        yield [f"{ELSEWHERE}:{one['http']}" for one in ports], natives


@pytest.mark.repeats("way")
@pytest.mark.parametrize("way", ["http", "native"])
def test_increments_are_exact_without_a_line_of_retry_code(cluster: LocalCluster, way: str) -> None:
    """Planted bug in vaultdb/client/_core/sending/executor.py: each retry uses a new idempotency key, so the sum is too
    high.
    """
    with (
        losing(cluster, way, 0.3) as (nodes, droppers),
        leader_killed(cluster) as over,
        ThreadPoolExecutor(THREADS) as pool,
        Client(nodes, timeout_s=PATIENCE_S) as client,
    ):
        if way == "native":
            know_ports(client)  # if its own attempt timed out, the client would use only HTTP for the whole test

        def count() -> int:
            return sum(1 for _ in until(over, 50) if client.increment(f"visits/{way}"))

        counted = sum(one.result() for one in [pool.submit(count) for _ in range(THREADS)])
        assert client.get(f"visits/{way}") == b"%d" % counted
        assert counted >= 50 * THREADS
        assert sum(dropper.dropped for dropper in droppers) > 20, VOID


@pytest.mark.long
@pytest.mark.parametrize("way", ["http", "native"])
@pytest.mark.parametrize(("at_least", "share"), [(500, 0.2), pytest.param(20_000, 0.05, marks=pytest.mark.release)])
@pytest.mark.timeout(1_500)
def test_increments_are_exact_while_leaders_die_one_after_the_other(
    cluster: LocalCluster, way: str, at_least: int, share: float
) -> None:
    key, over = f"many/{way}/{at_least}", threading.Event()
    with (
        losing(cluster, way, share) as (nodes, droppers),
        ThreadPoolExecutor(THREADS) as pool,
        Client(nodes, timeout_s=PATIENCE_S) as client,
    ):
        if way == "native":
            know_ports(client)  # if its own attempt timed out, the client would use only HTTP for the whole test

        sums: list[object] = []

        def count() -> None:
            while not over.is_set():
                sums.append(client.increment(key))

        counting = [pool.submit(count) for _ in range(THREADS)]
        kills = 0
        try:
            while kills < 3 or len(sums) < at_least or sum(dropper.dropped for dropper in droppers) <= 100:
                assert len(sums) < 20_000 or sum(dropper.dropped for dropper in droppers) > 100, VOID
                with leader_killed(cluster):
                    kills += 1
                if any(one.done() for one in counting):
                    break
        finally:
            over.set()
        for one in counting:
            one.result()
        assert client.get(key) == b"%d" % len(sums)
        assert set(sums) == set(range(1, len(sums) + 1))


@pytest.mark.long
def test_tasks_count_exactly_too(cluster: LocalCluster) -> None:
    async def count() -> None:
        async with AsyncClient(addresses(cluster), timeout_s=PATIENCE_S) as client:
            sums = await asyncio.gather(*(client.increment("tasks") for _ in range(1_500)))
            assert sorted(sums) == list(range(1, 1_501))

    with leader_killed(cluster):
        asyncio.run(count())


@pytest.mark.long
def test_a_watch_misses_nothing_while_the_leader_is_killed(cluster: LocalCluster) -> None:
    client = Client(addresses(cluster), timeout_s=PATIENCE_S)
    with client.watch("ticks/") as changes, client.mirror("ticks/") as mirror, leader_killed(cluster) as over:
        written = [client.put(f"ticks/{number % 7}", b"%d" % number) for number in until(over, 50)]
        assert [next(changes).revision for _ in written] == written
        wait_until(lambda: mirror.revision >= written[-1], "the mirror has the last change")
        assert mirror.snapshot().values == client.snapshot("ticks/").values
    client.close()
