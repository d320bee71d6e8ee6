"""Several Redis ports compete for a key. They share an in-memory store, whose clock moves only if the test moves it."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from tests.api.conversation import until
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient
from tests.api.resp.wire import Request
from tests.api.served_node import ServedNode, with_ports
from vaultdb.api.resp.txn import tickets
from vaultdb.kv import commands
from vaultdb.versions import COMMANDS_WITH_COLLECTIONS, NEWEST

INCREMENT = ("HINCRBY", "h", "n", 1)
SCRIPT = ("EVAL", "return redis.call('HINCRBY', 'h', 'n', 1)", 0)


def give_turn_to_a_dead_node(node: LoopNode, key: bytes) -> None:
    node.backends.write(commands.unchecked_txn([tickets.turn_comparison([key], (77, 1))], [], []))


@pytest.mark.parametrize("third", [INCREMENT, SCRIPT], ids=["command", "script with an undeclared key"])
def test_nodes_take_turns_without_polling(monkeypatch: pytest.MonkeyPatch, third: Request) -> None:
    monkeypatch.setattr(tickets, "_PROBE_S", 3_600)
    order: dict[int, int] = {}

    async def work(number: int, client: PatientClient) -> None:
        while Counter(order.values())[2] < 20:
            (total,) = await client.ask(third if number == 2 else INCREMENT)
            assert type(total) is int
            assert total not in order
            order[total] = number

    async def run() -> None:
        node = LoopNode()
        clients = [PatientClient(node) for _ in range(3)]
        try:
            await clients[2].ask(third)
            await asyncio.gather(*map(work, range(3), clients))
        finally:
            clients[2].connections.transactions.script_process.close()
        shares = Counter(order[total] for total in sorted(order)[-33:-3])
        assert shares == {0: 10, 1: 10, 2: 10}
        await until(lambda: not node.gate.turn_listeners)

    asyncio.run(run())


@pytest.mark.parametrize("prefix", [(), ("VAULT.IDEMPOTENT", "once")])
def test_a_dead_node_holds_up_only_its_keys_and_only_for_its_turn(prefix: Request) -> None:
    async def run() -> None:
        node = LoopNode()
        give_turn_to_a_dead_node(node, b"h")
        waiting = asyncio.ensure_future(PatientClient(node).ask((*prefix, *INCREMENT)))
        await until(lambda: len(node.authors) >= 2)
        assert node.backends.revision == 0
        assert await PatientClient(node).ask(("HLEN", "h"), ("PING",), ("HSET", "other", "f", 1)) == [0, b"PONG", 1]
        assert not waiting.done()
        node.backends.clock_ms += tickets.TURN_MS
        assert await waiting == [1]
        assert await PatientClient(node).ask((*prefix, *INCREMENT)) == [1 if prefix else 2]

    asyncio.run(run())


def test_a_token_takes_no_turn_at_a_key_that_it_may_only_read() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["own"])
        give_turn_to_a_dead_node(ports, b"h")
        client = await ports.redis("desk", PatientClient)
        assert (await client.ask(("MULTI",), ("HLEN", "h"), ("HSET", "own", "f", 1), ("EXEC",)))[-1] == [0, 1]

    with_ports(scenario)


def test_conflicts_are_retried_before_the_upgrade() -> None:
    async def run() -> None:
        node = LoopNode()
        node.backends.in_use = NEWEST._replace(commands=COMMANDS_WITH_COLLECTIONS - 1)
        assert sorted(await asyncio.gather(*(PatientClient(node).ask(INCREMENT) for _ in range(3)))) == [[1], [2], [3]]

    asyncio.run(run())
