"""The writes of one client to one key take effect in the order of the calls, whatever happens to their requests."""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.client.transports import AsyncNativeOnlyPool, know_no_ports, know_ports, use_transport
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client, limits
from vaultdb.client import Key
from vaultdb.client._core.requests import Batch, KeepLease, KeepSession, NodeReply, Put, Request, WriteId
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._transport.async_connections import AsyncConnectionPool
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.errors import Unavailable, Undecided, Unknown, VaultError
from vaultdb.testing import MemoryNode

KEY = "quotes/A"
LARGE = b" " * 300_000
"""A value of this size is never batched."""


def undecided() -> Undecided:
    """Return an error that ends a write as a timeout would."""
    error = Undecided("the test gives up")
    error.retry_after_s, error.is_answer = None, True
    return error


class Network(AsyncConnectionPool):
    """Passes each write to `fault` before it is sent. If that raises Unknown, the write is kept in `delayed`."""

    def __init__(self, pool: AsyncConnectionPool) -> None:
        super().__init__()
        self.fault: Callable[[Request], Awaitable[object]] = lambda _: asyncio.sleep(0)
        self.sent: list[Request] = []
        self.delayed: list[tuple[NodePort, Request, WriteId]] = []
        self._pool = pool

    async def send(self, port: NodePort, request: Request, write_id: WriteId | None, _timeout_s: float) -> NodeReply:
        if write_id is not None:
            self.sent.append(request)
            try:
                await self.fault(request)
            except (Unknown, asyncio.CancelledError):
                self.delayed.append((port, request, write_id))
                raise
        return await self._pool.send(port, request, write_id, PATIENCE_S)

    def hold_next(self, error: VaultError | None = None) -> asyncio.Event:
        """Hold the next write until the returned event is set, and then raise `error`, if there is one."""
        release, before = asyncio.Event(), self.fault

        async def hold(_: Request) -> None:
            self.fault = before
            await release.wait()
            if error is not None:
                raise error

        self.fault = hold
        return release

    async def deliver_delayed(self) -> None:
        while self.delayed:
            with contextlib.suppress(VaultError):
                await self._pool.send(*self.delayed.pop(), PATIENCE_S)

    async def sleep(self, _seconds: float) -> None:
        await asyncio.sleep(0)

    async def close(self) -> None:
        await self._pool.close()


Scenario = Callable[[AsyncClient[bytes], Network], Coroutine[Any, Any, None]]


def play(address: str, scenario: Scenario, *, is_native: bool = False, joint_puts: bool = False) -> None:
    async def main() -> None:
        async with AsyncClient(address, timeout_s=10 * PATIENCE_S) as client:
            know_no_ports(client)
            if is_native:
                know_ports(client)
            network = Network(AsyncNativeOnlyPool() if is_native else AsyncConnectionPool())
            use_transport(client, network, joint_puts=joint_puts)
            await client.put("session", b"is open")
            network.sent.clear()
            async with asyncio.timeout(PATIENCE_S):
                await scenario(client, network)
            assert not client._calls.executor.write_order()._tickets

    asyncio.run(main())


@pytest.fixture(scope="module")
def memory() -> Iterator[str]:
    with MemoryNode() as node:
        yield node.address


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0)


async def in_batch(client: AsyncClient[bytes], key: str, value: bytes) -> None:
    async with client.batch() as batch:
        batch.put(key, value)


PUTS: dict[str, Callable[[AsyncClient[bytes], str, bytes], Coroutine[Any, Any, Any]]] = {
    "put": lambda client, key, value: client.put(key, value),
    "ttl": lambda client, key, value: client.put(key, value, ttl_s=1_000),
    "timeout": lambda client, key, value: client.using(timeout_s=9 * PATIENCE_S).put(key, value),
    "large": lambda client, key, value: client.put(key, value + LARGE),
    "put_many": lambda client, key, value: client.put_many({key: value, "other": b""}),
    "txn": lambda client, key, value: client.txn(Key("never").exists, otherwise=Key(key).put(value)),
}
WRITES: dict[str, Callable[[AsyncClient[bytes], str, bytes], Coroutine[Any, Any, Any]]] = {
    **PUTS,
    "batch": in_batch,
    "delete": lambda client, key, _: client.delete(key),
    "prefix": lambda client, key, _: client.delete_range(key[:-1]),
    "range": lambda client, key, _: client.delete_range(start=key, end=key + "!"),
}
PAIRS = [*(("put", name) for name in WRITES), *((name, "put") for name in list(WRITES)[1:])]


async def expect_value(client: AsyncClient[bytes], write: str, value: bytes) -> None:
    found = await client.get(KEY)
    assert (found and found.strip()) == (None if write in ("delete", "prefix", "range") else value)


@pytest.mark.repeats("second")
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_a_retry_is_not_overtaken(memory: str, first: str, second: str) -> None:
    """Catches: after the leader was killed, a retried write overwrote a newer value of the same key."""

    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next(Unknown("the leader is dead"))
        earlier = asyncio.create_task(WRITES[first](client, KEY, b"1"))
        await until(lambda: network.sent)
        later = asyncio.create_task(WRITES[second](client, KEY, b"2"))
        for _ in range(3):
            await client.put("unrelated", b"does not wait")
        assert not later.done()
        release.set()
        await asyncio.gather(earlier, later)
        await network.deliver_delayed()
        await expect_value(client, second, b"2")

    play(memory, scenario)


async def abandon_behind_a_slow_write(
    client: AsyncClient[bytes], network: Network, first: str, second: str, *, cancel: bool = False
) -> None:
    """Abandon a write while a slow one is in flight, and check that it cannot overwrite a later write.

    The slow write holds back the session's lowest open sequence number, so the later write alone does not fence off the
    abandoned one.
    """
    release = network.hold_next()
    slow = asyncio.create_task(client.put("slow", LARGE))
    await until(lambda: network.sent)
    give_up = network.hold_next(undecided())
    earlier = asyncio.create_task(WRITES[first](client, KEY, b"1"))
    await until(lambda: len(network.sent) == 2)
    _ = earlier.cancel() if cancel else give_up.set()
    with pytest.raises(asyncio.CancelledError if cancel else Undecided):
        await earlier
    later = asyncio.create_task(WRITES[second](client, KEY, b"2"))
    for _ in range(3):
        await client.get("unrelated")
    if not later.done():
        release.set()
    await later
    await network.deliver_delayed()
    release.set()
    await slow
    await expect_value(client, second, b"2")


@pytest.mark.repeats("second")
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_an_undecided_write_never_follows_a_later_one(memory: str, first: str, second: str) -> None:
    play(memory, lambda client, network: abandon_behind_a_slow_write(client, network, first, second))


def test_a_cancelled_write_never_follows_a_later_one(memory: str) -> None:
    play(memory, lambda client, network: abandon_behind_a_slow_write(client, network, "put", "put", cancel=True))


@pytest.mark.system
@pytest.mark.parametrize("is_native", [False, True])
def test_a_real_node_refuses_the_delayed_write_on_both_ports(address: str, is_native: bool) -> None:
    play(address, lambda *both: abandon_behind_a_slow_write(*both, "put", "put"), is_native=is_native)


def test_the_next_write_usually_needs_no_fence(memory: str) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        network.hold_next(undecided()).set()
        with pytest.raises(Undecided):
            await client.put(KEY, b"1")
        await client.put(KEY, b"2")
        await network.deliver_delayed()
        assert await client.get(KEY) == b"2"
        assert [type(request) for request in network.sent] == [Put, Put]
        assert not client._calls.executor._process_state().sessions._abandoned

    play(memory, scenario)


def test_a_write_without_an_id_is_fenced_first_and_is_not_sent_if_that_fails(memory: str) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        network.hold_next(undecided()).set()
        with pytest.raises(Undecided):
            await client.put(KEY, b"1")
        network.hold_next(undecided()).set()
        with pytest.raises(Unavailable, match="was not sent"):
            await client.txn(then=Key(KEY).put(b"2"), once=False)
        network.delayed.pop()
        await client.txn(then=Key(KEY).put(b"3"), once=False)
        await network.deliver_delayed()
        assert await client.get(KEY) == b"3"
        assert [type(request) for request in network.sent] == [Put, KeepSession, KeepSession]

    play(memory, scenario)


@pytest.mark.parametrize("second", WRITES)
def test_an_awaited_write_follows_the_tasks_that_were_created_before_it(memory: str, second: str) -> None:
    """These tasks have not started yet when the write is called."""

    async def scenario(client: AsyncClient[bytes], _: Network) -> None:
        tasks = [asyncio.create_task(write(client, KEY, b"1")) for write in PUTS.values()]
        await WRITES[second](client, KEY, b"2")
        await asyncio.gather(*tasks)
        await expect_value(client, second, b"2")

    play(memory, scenario)


@pytest.mark.parametrize("joint_puts", [False, True])
def test_a_burst_on_one_key_shares_requests(memory: str, joint_puts: bool) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        revisions = await asyncio.gather(*(client.put(KEY, b"%d" % number) for number in range(1_001)))
        assert revisions == sorted(set(revisions))
        assert len(network.sent) == 3

    play(memory, scenario, joint_puts=joint_puts)


@pytest.mark.parametrize("stuck", ["put", "txn", "prefix"])
def test_a_stuck_write_holds_up_no_lock_or_keepalive_of_other_keys(memory: str, stuck: str) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next()
        writes = [asyncio.create_task(WRITES[name](client, KEY, b"1")) for name in (stuck, "put", "txn")]
        await until(lambda: network.sent)
        async with client.lock("l", ttl_s=1_000) as lock:
            await client._run(client._calls.executor.read(KeepLease(lock.id), PATIENCE_S))
            assert await client.txn(lock.held, then=Key("report").put(b""))
        assert not any(write.done() for write in writes)
        release.set()
        await asyncio.gather(*writes)

    play(memory, scenario)


@pytest.mark.parametrize("waiting", ["put", "txn"])
def test_a_write_that_times_out_or_is_cancelled_while_it_waits_is_never_sent(memory: str, waiting: str) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next()
        first, cancelled, last = (
            asyncio.create_task(WRITES[name](client, KEY, value))
            for name, value in (("put", b"1"), (waiting, b"never"), ("put", b"2"))
        )
        with pytest.raises(Unavailable, match="earlier write"):
            await WRITES[waiting](client.using(timeout_s=0.01), KEY, b"never")
        cancelled.cancel()
        await client.get("unrelated")
        assert len(network.sent) == 1
        release.set()
        await asyncio.gather(first, last)
        assert network.sent == [Put(KEY, b"1"), Put(KEY, b"2")]

    play(memory, scenario)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_a_feed_keeps_its_order_on_a_bad_network(memory: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Small windows make the client use several sessions."""
    monkeypatch.setattr(limits, "SESSION_WINDOW", 8)
    monkeypatch.setattr("vaultdb.client._batching.batch_queue._BATCH_CALLS_MAX", 6)
    rng, keys = random.Random(seed), [f"feed/{seed}/{number}" for number in range(5)]

    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def fault(_: Request) -> None:
            if rng.random() < 0.3:
                await network.deliver_delayed()
            if rng.random() < 0.5:
                raise rng.choice([Unavailable("refused"), Unknown("delayed"), undecided()])

        network.fault = fault
        calls = []
        for number in range(150):
            key, write = rng.choice(keys), PUTS[rng.choice([*["put"] * 12, "ttl", "timeout", "put_many", "txn"])]
            calls.append((key, number, asyncio.create_task(write(client, key, b"%d" % number))))
            if rng.random() < 0.2:
                await asyncio.sleep(0)
        await asyncio.gather(*(task for _, _, task in calls), return_exceptions=True)
        await network.deliver_delayed()
        stored = {key: [int(one.value or b"") for one in reversed(await client.history(key))] for key in keys}
        assert all(numbers == sorted(set(numbers)) for numbers in stored.values()), stored
        for key, number, task in calls:
            assert isinstance(task.exception(), Undecided) or (number in stored[key]) == (task.exception() is None)

    play(memory, scenario, joint_puts=seed % 2 == 1)


# Threads.


class BlockingNetwork(BlockingConnectionPool):
    """Holds the first write until `release` is set, and then raises `error`."""

    def __init__(self, client: Client[bytes], error: BaseException) -> None:
        super().__init__()
        self.sent: list[tuple[NodePort, Request, WriteId]] = []
        self.release = threading.Event()
        self._error = error
        know_no_ports(client)
        use_transport(client, self)

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, _timeout_s: float) -> NodeReply:
        if write_id is not None:
            self.sent.append((port, request, write_id))
            if len(self.sent) == 1:
                self.release.wait(PATIENCE_S)
                raise self._error
        return super().send(port, request, write_id, PATIENCE_S)


@pytest.mark.parametrize("error", [Unknown("the leader is dead"), undecided(), KeyboardInterrupt()], ids=repr)
def test_threads_keep_the_order_of_their_calls(error: BaseException) -> None:
    with MemoryNode() as node, Client(node.address, timeout_s=PATIENCE_S) as client, ThreadPoolExecutor(9) as threads:
        network, tickets = BlockingNetwork(client, error), client._calls.executor.write_order()._tickets
        writes: list[Any] = [PUTS[name] for name in ("put", "put", "ttl", "put", "txn", "large", "put", "put")]
        calls = []
        for number, write in enumerate(writes):
            calls.append(threads.submit(write, client, KEY, b"%d" % number))
            wait_until(lambda: network.sent and len(tickets[KEY]) == len(calls), "the call waits")
        with pytest.raises(Unavailable, match="earlier write"):
            client.using(timeout_s=0.01).put(KEY, b"-1")
        network.release.set()
        is_retried = type(error) is Unknown
        assert [call.exception() is None for call in calls] == [is_retried, *[True] * 7]
        sizes = [len(request.operations) for _, request, _ in network.sent if isinstance(request, Batch)]
        with contextlib.suppress(VaultError):
            network.send(*network.sent[0], PATIENCE_S)
        assert [int(one.value or b"") for one in reversed(client.history(KEY))] == [*range(not is_retried, 8)]
        assert (sizes, tickets) == ([4, 2], {})
