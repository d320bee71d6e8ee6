"""Transactions that share a commit: the commands of one pipeline, and those of clients with a key in common."""

from __future__ import annotations

import asyncio
import random

import pytest

from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.wire import Request
from tests.api.served_node import ServedNode, with_ports
from vaultdb.api.auth import rate_limits
from vaultdb.errors import Unavailable, Unknown
from vaultdb.kv import commands


def commits(node: LoopNode) -> int:
    return sum(kind == "write" for kind, _ in node.messages)


def test_a_pipeline_of_hash_commands_is_one_commit() -> None:
    async def run() -> None:
        client = PatientClient()
        requests = [one for n in range(50) for one in (("HSET", n, "f", 1), ("EXPIRE", n, 99), ("HLEN", n))]
        assert await client.ask(*requests) == [1] * 150
        assert commits(client.node) == 1

    asyncio.run(run())


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(3))
def test_a_merged_pipeline_replies_as_its_commands_one_by_one(seed: int) -> None:
    rng = random.Random(seed)
    lines = ["HINCRBY K f 1", "HSET K g x", "HSET K g", "HDEL K f", "HGETALL K", "DEL K", "SET K 1", "RENAME K K",
             "RPUSH K 1 2", "LPOP K", "LRANGE K 0 -1", "GET K", "PING", "EXISTS K K"]  # fmt: skip
    keys = [*"aaabbbccc", ""]
    requests = [tuple(rng.choice(keys) if w == "K" else w for w in rng.choice(lines).split()) for _ in range(200)]

    async def run() -> None:
        single = PatientClient()
        assert await PatientClient().ask(*requests) == [(await single.ask(request))[0] for request in requests]

    asyncio.run(run())


@pytest.mark.long
def test_a_pipeline_that_is_too_large_for_one_commit_is_halved() -> None:
    async def run() -> None:
        client = PatientClient()
        await client.ask(*[("HSET", key, "large", "x" * 900_000) for key in range(8)])
        client.node.messages.clear()
        assert await client.ask(*[("HINCRBY", key, "n", 1) for key in range(8)]) == [1] * 8
        assert commits(client.node) == 2

    asyncio.run(run())


def test_a_pipeline_is_soon_split_if_plain_writes_keep_changing_some_of_its_keys() -> None:
    async def run() -> None:
        client, rng = PatientClient(), random.Random(1)
        client.node.before_write = lambda: client.node.backends.write(
            commands.put([(b"%d" % key, b'{"n":"1"}') for key in rng.sample(range(40), 2)])
        )
        assert await client.ask(*[("HINCRBY", key, "own", 1) for key in range(40)]) == [1] * 40
        assert commits(client.node) < 40

    asyncio.run(run())


def test_a_forbidden_command_fails_alone() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["own"])
        client = await ports.redis("desk", PatientClient)
        replies = await client.ask(*[("HINCRBY", "other" if n == 20 else "own", "n", 1) for n in range(65)])
        assert replies.pop(20).startswith("-NOPERM")
        assert replies == [*range(1, 65)]

    with_ports(scenario)


@pytest.mark.parametrize(("limit", "value"), [("writes", 1), ("written_bytes", 10)])
def test_a_token_is_charged_for_each_merged_command(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", **{limit: 30 * value})
        client = await ports.redis("desk", PatientClient)
        assert await client.ask(*[("HINCRBY", "position", "n", 1)] * 30) == [*range(1, 31)]
        assert "is limited to" in (await client.ask(("HINCRBY", "position", "n", 1)))[0]

    with_ports(scenario)


@pytest.mark.parametrize(("limit", "value"), [("reads", 15), ("writes", 15), ("written_bytes", 75)])
def test_a_pipeline_that_is_split_is_charged_once(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)
    pair = ("HINCRBY", "own", "n", 1), ("HLEN", "own")

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["own"])
        await ports.limit("desk", **{limit: value})
        client = await ports.redis("desk", PatientClient)
        replies = await client.ask(*pair * 7, ("HINCRBY", "not", "n", 1), pair[1], *pair * 7)
        assert replies.pop(14).startswith("-NOPERM")
        assert {type(reply) for reply in replies} == {int}
        assert "is limited to" in str(await client.ask(*pair))

    with_ports(scenario)


@pytest.mark.parametrize("error", [Unknown("lost"), Unavailable("lost")])
def test_a_pipeline_is_not_split_when_the_cluster_fails(error: Exception) -> None:
    async def run() -> None:
        client = PatientClient()
        client.node.error_after_write = error
        assert all(reply.endswith("lost") for reply in await client.ask(*[("HINCRBY", "h", "n", 1)] * 4))
        assert client.node.backends.revision == 1

    asyncio.run(run())


def increments(*keys: object) -> list[Request]:
    return [("MULTI",), *[("HINCRBY", key, "n", 1) for key in keys], ("EXEC",)]


def test_transactions_with_one_key_in_common_are_merged() -> None:
    async def run() -> None:
        port = connections_of(LoopNode(), 100)
        replies = await asyncio.gather(*(PatientClient(None, port).ask(*increments("all", n)) for n in range(80)))
        assert sorted(reply[-1] for reply in replies) == [[n, 1] for n in range(1, 81)]
        assert commits(port.node) == 2

    asyncio.run(run())


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
def test_transactions_on_random_keys_neither_deadlock_nor_fail(nodes: int) -> None:
    rng = random.Random(nodes)

    async def work(client: PatientClient) -> None:
        await client.ask(("HELLO", rng.choice((2, 3))))
        for _ in range(10):
            await client.ask(*increments(*rng.sample(range(12), 2)))

    async def run() -> None:
        node = LoopNode()
        ports = [connections_of(node, 100) for _ in range(nodes)]
        await asyncio.gather(*(work(PatientClient(node, ports[n % nodes])) for n in range(18)))
        assert sum(map(int, await PatientClient(node).ask(*[("HGET", key, "n") for key in range(12)]))) == 360

    asyncio.run(run())
