"""Typical use of redis-py on a real node: connection pools, pipelines and transactions, with RESP2 and RESP3."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio

from bench.harness.cluster import LocalCluster
from tests.api.resp.without_timeouts import remove_timeouts
from tests.documentation.pages import blocks
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S

pytestmark = [pytest.mark.system, pytest.mark.long]
RARE_ELECTIONS = {"raft.election_timeout_min_ms": "3000", "raft.election_timeout_max_ms": "6000"}
"""Settings that make elections rare, for clients that do not retry a write whose outcome is unknown."""


@pytest.fixture(autouse=True)
def _no_socket_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable socket timeouts, because redis-py would resend an increment or a message after one."""
    for module in (redis.connection, redis.asyncio.connection):
        connection_class = module.AbstractConnection
        monkeypatch.setattr(connection_class, "__init__", connection_class.__init__)  # restores it after the test
        remove_timeouts(connection_class)


@pytest.fixture(params=[2, 3])
def client(node: LocalCluster, request: pytest.FixtureRequest) -> redis.Redis:
    found = redis.Redis(port=node.ports(0)["native"], protocol=request.param, decode_responses=True)
    found.flushdb()
    return found


def test_ordinary_use(client: redis.Redis) -> None:
    assert client.set("a", "1", nx=True) is True
    assert client.set("a", "2", nx=True) is None
    assert client.set("a", "2", ex=100_000, get=True) == "1"
    assert 90_000 <= client.ttl("a") <= 100_000
    assert client.incrbyfloat("a", 0.5) == 2.5
    assert client.mset({"b": "x", "c": "y"}) is True
    assert client.mget("a", "b", "none") == ["2.5", "x", None]
    assert sorted(client.scan_iter("*", count=1)) == ["a", "b", "c"]
    assert client.type("a") == "string"
    assert client.config_get("data*") == {"databases": "16"}
    assert client.info()["role"] == "master"
    with pytest.raises(redis.ResponseError, match="value is not an integer"):
        client.incr("b")


def test_pipelines_over_a_pool(client: redis.Redis) -> None:
    """Many threads send pipelines of reads and writes, and each gets its own replies."""

    def use(worker: int) -> None:
        for round_ in range(20):
            pipeline = client.pipeline(transaction=False)
            for number in range(20):
                pipeline.set(f"{worker}:{number}", round_)
                pipeline.get(f"{worker}:{number}")
            assert pipeline.execute() == [True, str(round_)] * 20

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(use, range(8)))
    assert client.dbsize() == 160


def test_no_increment_is_lost_with_watch(client: redis.Redis) -> None:
    def increment(pipeline: redis.client.Pipeline) -> None:
        value = int(pipeline.get("n") or 0)
        pipeline.multi()
        pipeline.set("n", value + 1)

    def use(_: int) -> None:
        for _ in range(10):
            client.transaction(increment, "n")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(use, range(4)))
    assert client.get("n") == "40"


def test_increments_within_transactions_of_many(client: redis.Redis) -> None:
    """All clients change the same key at the same time, and none gets TRYAGAIN."""

    def use(_: int) -> None:
        for _ in range(10):
            pipeline = client.pipeline(transaction=True)
            pipeline.incr("n")
            pipeline.incr("m")
            pipeline.execute()

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(use, range(8)))
    assert client.mget("n", "m") == ["80", "80"]


def test_messages_cross_the_cluster() -> None:
    """All messages published at one node reach the subscribers of another, in order."""
    with PatientCluster(2, settings=RARE_ELECTIONS) as cluster:
        publisher, listener = (redis.Redis(port=cluster.ports(node)["native"]) for node in range(2))
        with listener.pubsub(ignore_subscribe_messages=True) as subscription:
            subscription.subscribe("prices")
            subscription.get_message(timeout=PATIENCE_S)
            for number in range(100):
                publisher.publish("prices", number)
            found = [subscription.get_message(timeout=PATIENCE_S) for _ in range(100)]
        assert [int(message["data"]) for message in found if message] == list(range(100))
        assert publisher.dbsize() == 0


def test_asyncio(node: LocalCluster) -> None:
    async def use() -> None:
        async with redis.asyncio.Redis(port=node.ports(0)["native"]) as client:
            await client.flushdb()
            await asyncio.gather(*(client.incr("n") for _ in range(50)))
            assert await client.get("n") == b"50"

    asyncio.run(use())


def test_the_programs_of_the_documentation(node: LocalCluster, client: redis.Redis) -> None:
    """The programs run unchanged, except for the port."""
    for block in blocks("docs/developing/redis.md"):
        if block.language == "python":
            exec(block.text.replace("13000", str(node.ports(0)["native"])), {})
    assert client.mget("orders", "runs", "rebalance") == ["1", "1", None]


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="needs Debian's redis-tools")
def test_redis_cli(node: LocalCluster) -> None:
    lines = 'SET greeting "hello world"\nGET greeting\nSELECT 2\nGET greeting\nCOMMAND COUNT\n'
    line = ["redis-cli", "-p", str(node.ports(0)["native"])]
    output = subprocess.run(line, input=lines, capture_output=True, text=True, timeout=60, check=True).stdout.split(
        "\n"
    )
    assert output[:4] == ["OK", "hello world", "OK", "hello world"]
    assert int(output[4]) > 60
