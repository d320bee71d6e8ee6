"""Blocking commands. The producer uses another Redis port on the same in-memory store, as if it were another node."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.api.conversation import turns, until
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.wire import Request, Wire, encoded
from tests.api.served_node import ServedNode, with_ports
from tests.patient import PatientCluster
from tests.processes import wait_until
from vaultdb import limits
from vaultdb.api.model.watches import ChangesReply
from vaultdb.api.resp.blocking import Waiter
from vaultdb.errors import Unavailable, Unknown

POP = "BLPOP q 0"
READ_GROUP = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS q >"


class World:
    def __init__(self) -> None:
        self.node = LoopNode()
        self.port = connections_of(self.node, 100)
        self._producer = PatientClient(self.node)

    async def ask(self, *lines: str) -> Any:
        return (await self._producer.ask(*map(str.split, lines)))[-1]

    async def block(self, *lines: str) -> PatientClient:
        client = PatientClient(self.node, self.port)
        client.send(*map(str.split, lines))
        await until(lambda: client.session.is_blocked)
        await client.settle()
        return client

    async def hold_pop(self, client: PatientClient, action: Callable[[], object]) -> None:
        """Push an element, and call `action` when the client's pop has been proposed but not yet applied."""
        actions = [action, lambda: None]
        self.node.before_write = lambda: actions and actions.pop()()
        await self.ask("RPUSH q a b")
        await until(lambda: not client.session.is_blocked)


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    return wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


@pytest.mark.parametrize(
    ("command", "write", "reply"),
    [
        ("BRPOP other q 0", "RPUSH q a b", [b"q", b"b"]),
        ("BLMOVE q to LEFT RIGHT 0", "RPUSH q a", b"a"),
        ("BLMPOP 0 2 other q LEFT COUNT 2", "RPUSH q a b c", [b"q", [b"a", b"b"]]),
        ("BZPOPMIN other q 0", "ZADD q 1 a", [b"q", b"a", b"1"]),
        ("XREAD BLOCK 0 STREAMS other q $ $", "XADD q 1-1 f v", [[b"q", [[b"1-1", [b"f", b"v"]]]]]),
    ],
)
@in_loop
async def test_only_a_key_of_the_right_type_wakes_a_waiter(command: str, write: str, reply: Any) -> None:
    world = World()
    client = await world.block(command)
    for line in ("SET other text", "SET q text", "DEL q", "SADD q member", "DEL q", write):
        await client.settle()
        await world.ask(line)
    assert await client.replies() == [reply]


@in_loop
async def test_a_push_at_any_moment_of_the_first_try_is_noticed() -> None:
    world = World()
    for delay in range(-25, 25):
        client = PatientClient(world.node, world.port if delay % 2 else None)
        first, second = (client.ask(POP.split()), world.ask("RPUSH q a"))[:: 1 if delay > 0 else -1]
        begun = asyncio.ensure_future(first)
        for _ in range(abs(delay)):
            await asyncio.sleep(0)
        assert [[b"q", b"a"]] in await asyncio.gather(begun, second)


@pytest.fixture
def unregistered(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps waiters from registering, however slow the machine is. test_progress.py covers those that do."""
    monkeypatch.setattr("vaultdb.api.resp.blocking._REGISTER_S", 3_600)


@pytest.mark.usefixtures("unregistered")
@in_loop
async def test_waiters_are_woken_in_order_and_only_as_many_as_there_are_elements() -> None:
    world = World()
    clients = [await world.block(POP) for _ in range(10)]
    woken = []
    for client in clients[3:]:
        client.session.waiter.wake = lambda: woken.append(1)
    await world.ask("RPUSH q a b c")
    assert [(await client.replies())[0][1] for client in clients[:3]] == [b"a", b"b", b"c"]
    await clients[3].settle()
    assert len(woken) <= 1
    info, listed = await PatientClient(None, world.port).ask(("INFO", "clients"), ("CLIENT", "LIST"))
    assert b"blocked_clients:7\r" in info
    assert listed.count(b"flags=b") == 7


@pytest.mark.usefixtures("unregistered")
@pytest.mark.parametrize(
    ("command", "writes", "served"),
    [
        ("BLMPOP 0 1 list LEFT COUNT 2", ["RPUSH list a b c d"], 2),
        (READ_GROUP, ["XADD q * f v"], 1),
        (READ_GROUP, ["XADD q * f v"] * 5, 5),
        (READ_GROUP.replace("COUNT 1", "COUNT 2"), ["XADD q * f v"] * 5, 3),
        (READ_GROUP, ["XGROUP DESTROY q g"], 20),
        ("XREAD BLOCK 0 STREAMS q $", ["XGROUP CREATE q other $"], 0),
        ("XREAD BLOCK 0 STREAMS q $", ["XADD q * f v"], 20),
    ],
)
@in_loop
async def test_a_change_wakes_only_the_waiters_that_can_use_it(command: str, writes: list[str], served: int) -> None:
    """One more waiter may try, to find out whether the change concerns it."""
    world = World()
    await world.ask("XGROUP CREATE q g $ MKSTREAM")
    clients = [await world.block(command) for _ in range(20)]
    woken = []
    for client in clients[served + 1 :]:
        client.session.waiter.wake = lambda: woken.append(1)
    await world.ask("MULTI", *writes, "EXEC")
    for client in clients[:served]:
        assert await client.replies() != [None]
    await clients[-1].settle()
    assert (woken, [client.session.is_blocked for client in clients[served:]]) == ([], [True] * (20 - served))


@in_loop
async def test_the_readers_of_a_stream_do_not_wake_each_other_again(monkeypatch: pytest.MonkeyPatch) -> None:
    world, woken, wake = World(), [], Waiter.wake
    clients = [await world.block("XREAD BLOCK 0 STREAMS q other $ $") for _ in range(30)]
    monkeypatch.setattr(Waiter, "wake", lambda waiter: (woken.append(waiter), wake(waiter)))
    await world.ask("XADD q * f v")
    assert all([await client.replies() != [None] for client in clients])
    assert len(woken) <= 2 * len(clients)


@in_loop
async def test_a_reader_that_leaves_a_stream_passes_its_wake_up_on() -> None:
    world = World()
    await world.ask("XGROUP CREATE q g $ MKSTREAM")
    first, second = [await world.block(READ_GROUP) for _ in range(2)]
    wake = first.session.waiter.wake
    first.session.waiter.wake = lambda: (wake(), first.protocol.connection_lost(None))
    await world.ask("XADD q 1-1 f v")
    assert await second.replies() == [[[b"q", [[b"1-1", [b"f", b"v"]]]]]]


@pytest.mark.parametrize("first", ["BLPOP other q 0", "BLMOVE q text LEFT LEFT 0"])
@in_loop
async def test_a_waiter_that_leaves_the_element_passes_its_wake_up_on(first: str) -> None:
    world = World()
    await world.block(first)
    second = await world.block(POP)
    await world.ask("MULTI", "SET text 1", "RPUSH other x", "RPUSH q a", "EXEC")
    assert await second.replies() == [[b"q", b"a"]]


@in_loop
async def test_a_pipeline_continues_after_each_blocking_command() -> None:
    world = World()
    client = await world.block("RPUSH own x", POP, POP, "BLPOP q 0.01", "LPOP own")
    assert client.client.received == b":1\r\n"
    await world.ask("RPUSH q a b")
    assert await client.replies() == [1, [b"q", b"a"], [b"q", b"b"], None, b"x"]


@in_loop
async def test_nothing_blocks_in_a_transaction_or_script() -> None:
    client = PatientClient()
    assert (await client.ask(("MULTI",), POP.split(), ("EXEC",)))[-1] == [None]
    assert "not supported" in (await client.ask(("VAULT.IDEMPOTENT", "a", *POP.split())))[0]
    try:
        assert await client.ask(("EVAL", "return redis.call('BLPOP', 'q', 0)", 0)) == [None]
    finally:
        client.connections.transactions.script_process.close()


@pytest.mark.parametrize("ending", ["eof_received", "connection_lost", "begin_shutdown", "disconnect"])
@pytest.mark.parametrize("is_woken", [False, True])
@in_loop
async def test_a_waiter_whose_connection_ends_takes_nothing(ending: str, is_woken: bool) -> None:
    world = World()
    dead, alive = await world.block(POP, POP), await world.block(POP)
    if is_woken:
        await world.ask("RPUSH q a")
        world.node.is_paused = True
        await turns()
    getattr(dead.protocol, ending)(*[None] * (ending == "connection_lost"))
    world.node.is_paused = False
    world.node.release()
    if not is_woken:
        await world.ask("RPUSH q a")
    assert await alive.replies() == [[b"q", b"a"]]
    assert await dead.replies() == []
    assert dead.client.is_closed or dead.protocol not in world.port.open


def test_a_disconnection_is_noticed_while_reading_is_paused(node: LocalCluster) -> None:
    dead, producer = (Wire(node.ports(0)["native"]) for _ in range(2))
    dead.socket.sendall(encoded("BLPOP", "paused", 0) + encoded("ECHO", "x" * limits.REDIS_READ_AHEAD_BYTES))
    wait_until(lambda: b"blocked_clients:1" in producer.ask("INFO", "clients"), "the client is blocked")
    dead.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    dead.close()
    producer.ask("RPUSH", "paused", "a")
    wait_until(lambda: b"blocked_clients:0" in producer.ask("INFO", "clients"), "the client is gone")
    assert producer.ask("LPOP", "paused") == b"a"
    producer.close()


@in_loop
async def test_a_timeout_waits_for_a_proposed_pop() -> None:
    world = World()
    client = await world.block(POP)
    await world.hold_pop(client, client.session.waiter.end)
    assert await client.replies() == [[b"q", b"a"]]


@in_loop
async def test_a_pop_with_an_unknown_outcome_is_not_repeated() -> None:
    world = World()
    client = await world.block(POP)
    await world.hold_pop(client, lambda: setattr(world.node, "error_after_write", Unknown("lost")))
    assert await client.replies() == ["-UNKNOWN lost"]
    assert await world.ask("LLEN q") == 1


@in_loop
async def test_a_waiter_outlasts_a_time_without_a_leader() -> None:
    world = World()
    client = await world.block(POP)
    await world.ask("RPUSH q a")
    world.node.refusal, reads = Unavailable("no leader"), len(world.node.levels)
    await until(lambda: len(world.node.levels) > reads)
    world.node.refusal = None
    assert await client.replies() == [[b"q", b"a"]]


@in_loop
async def test_waiters_try_again_after_a_gap_in_the_history() -> None:
    world = World()
    replies: asyncio.Queue[ChangesReply] = asyncio.Queue()
    world.node.changes = lambda _: replies.get()
    client = await world.block(POP)
    await world.ask("RPUSH q a")
    replies.put_nowait(ChangesReply(1, 2, []))
    assert await client.replies() == [[b"q", b"a"]]


@in_loop
async def test_readers_of_a_group_get_different_entries_up_to_their_count() -> None:
    world = World()
    await world.ask("XGROUP CREATE q g $ MKSTREAM")
    clients = [await world.block(READ_GROUP) for _ in range(2)]
    await world.ask(*[f"XADD q {number}-0 f v" for number in (1, 2, 3)])
    entries = [(await client.replies())[0][0][1] for client in clients]
    assert entries == [[[b"1-0", [b"f", b"v"]]], [[b"2-0", [b"f", b"v"]]]]


@pytest.mark.parametrize(
    ("write", "error"), [("DEL q", "-UNBLOCKED"), ("SET q 1", "-UNBLOCKED"), ("XGROUP DESTROY q g", "-NOGROUP")]
)
@in_loop
async def test_the_readers_of_a_removed_group_get_an_error(write: str, error: str) -> None:
    world = World()
    await world.ask("XGROUP CREATE q g $ MKSTREAM")
    client = await world.block(READ_GROUP)
    await world.ask(write)
    assert (await client.replies())[0].startswith(error)


@in_loop
async def test_client_unblock() -> None:
    world = World()
    first, second = await world.block(POP), await world.block(POP)
    requests: list[Request] = [("CLIENT", "UNBLOCK", *rest) for rest in ([1], [2, "ERROR"], [3])]
    assert await PatientClient(None, world.port).ask(*requests) == [1, 1, 0]
    assert await first.replies() + await second.replies() == [None, "-UNBLOCKED client unblocked via CLIENT UNBLOCK"]


@pytest.mark.parametrize("pushes", [0, 1])
def test_a_waiter_with_a_revoked_token_takes_nothing(pushes: int) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        client, root = [await ports.redis(name, PatientClient) for name in ("desk", "root")]
        client.send(POP.split())
        await until(lambda: client.session.is_blocked)
        await client.settle()
        await ports.root.revoke_token("desk")
        await root.ask(("PING",), *[("RPUSH", "q", "a")] * pushes)
        assert (await client.replies())[0].startswith("-NOAUTH")
        assert await root.ask(("LLEN", "q")) == [pushes]

    with_ports(scenario)


@pytest.mark.long
@pytest.mark.system
def test_a_waiter_is_woken_through_another_node_after_a_failover() -> None:
    with PatientCluster(3) as cluster:
        leader = cluster.leader()
        others = [node for node in range(3) if node != leader]
        worker, observer, producer = (Wire(cluster.ports(others[at])["native"]) for at in (0, 0, 1))
        worker.send(*POP.split())
        wait_until(lambda: b"blocked_clients:1" in observer.ask("INFO", "clients"), "the worker is blocked")
        cluster.kill(leader)
        wait_until(lambda: producer.ask("SET", "serves", 1) == b"OK", "there is a new leader")
        assert producer.ask("RPUSH", "q", "a") == 1
        assert worker.receive() == [b"q", b"a"]
        for wire in (worker, observer, producer):
            wire.close()
