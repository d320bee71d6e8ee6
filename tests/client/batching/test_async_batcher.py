"""Batching of calls from asyncio tasks. Each call gets its own result, and the node treats it like an unbatched
call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.client.transports import know_no_ports, use_transport
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client, errors
from vaultdb.client._batching.batch_queue import QUEUES_MAX
from vaultdb.client._core.requests import (
    STALE,
    Batch,
    Delete,
    Get,
    GetMany,
    Increment,
    NodeReply,
    OpenSession,
    Operation,
    Put,
    PutMany,
    Request,
    TxnReply,
    WriteId,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client._transport.async_connections import AsyncConnectionPool

pytestmark = pytest.mark.system


class RecordingPool(AsyncConnectionPool):
    """A connection pool that records every request in `sent`."""

    def __init__(self) -> None:
        super().__init__()
        self.sent: list[Request] = []

    async def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        self.sent.append(request)
        return await super().send(port, request, write_id, timeout_s)


def run_concurrently(
    address: str, calls: Callable[[AsyncClient[bytes]], list[Awaitable[Any]]]
) -> tuple[list[Any], int]:
    """Run the calls concurrently. Return the result or error of each, and the total number of requests sent."""

    async def main() -> tuple[list[Any], int]:
        async with AsyncClient(address) as client:
            know_no_ports(client)
            counting = RecordingPool()
            use_transport(client, counting)
            return await asyncio.gather(*calls(client), return_exceptions=True), len(counting.sent)

    return asyncio.run(main())


def test_each_call_has_its_own_outcome(address: str) -> None:
    with Client(address) as client:
        client.put_many({f"k{number}": b"%d" % number for number in range(100)} | {"text": b"no number", "old": b""})

    def calls(client: AsyncClient[bytes]) -> list[Awaitable[Any]]:
        return [
            *(client.get(f"k{number}") for number in range(100)),
            client.get("none"),
            *(client.increment("n") for _ in range(100)),
            client.increment("text"),
            client.increment("bound", 2, max=1),
            *(client.put(f"p{number}", b"x") for number in range(100)),
            client.delete("old"),
            client.delete("none"),
            client.put("k1", b"", if_revision=0),
            client.put("large", b"x" * 500_000),
        ]

    result, requests = run_concurrently(address, calls)
    assert result[:101] == [*(b"%d" % number for number in range(100)), None]
    assert sorted(result[101:201]) == list(range(1, 101))
    assert [type(error) for error in result[201:203]] == [errors.NotANumber, errors.OutOfRange]
    revisions = result[203:303]
    assert len(set(revisions)) == 100
    assert result[303:305] == [True, False]
    assert isinstance(result[305], errors.PreconditionFailed)
    assert requests < 40, "of some 310 calls"
    with Client(address) as client:
        assert [entry.revision for entry in client.scan("p")] == [
            revision for _, revision in sorted((f"p{number}", revision) for number, revision in enumerate(revisions))
        ]


@pytest.mark.long
def test_large_values_that_do_not_fit_together_are_read_all_the_same(address: str) -> None:
    values = {f"large/{number}": b"%d" % number * 1_000_000 for number in range(9)}
    with Client(address) as client:
        for key, value in values.items():
            client.put(key, value)
    result, _ = run_concurrently(address, lambda client: [client.get(key) for key in values])
    assert result == list(values.values())


def test_a_write_has_the_same_id_in_a_batch_and_alone(address: str) -> None:
    """A write keeps its WriteId, so the client can retry it either in a batch or as a single request."""
    host, port = address.split(":")
    http = NodeEndpoint(host, int(port), 0).http
    with Client(address) as client:
        client.put("gone", b"")
        client.increment("n")
        session = client._calls.executor._process_state().sessions._sessions.pop()  # This keeps it open.

    async def main() -> None:
        transport = AsyncConnectionPool()
        writes: list[Operation] = [
            Put("a", b"\xff"),
            Put("t", b"1", ttl_ms=86_400_000),
            Increment("n", 5, max=9),
            Delete("gone"),
        ]
        batch = await transport.send(http, Batch(writes), WriteId(session.id, 100, 100), PATIENCE_S)
        result: Any = batch.result
        assert result[2:] == [6, True]
        for place, write in enumerate(writes):
            again = await transport.send(http, write, WriteId(session.id, 100 + place, 100), PATIENCE_S)
            assert again.result == result[place]
        assert (await transport.send(http, Get("n"), None, PATIENCE_S)).result == (b"6", batch.revision - 1)
        await transport.close()

    asyncio.run(main())


class AsyncGatedPool(AsyncConnectionPool):
    """A fake connection pool that withholds its replies until `go` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.requests: list[Request] = []
        self.go = asyncio.Event()

    async def send(self, _port: NodePort, request: Request, _write_id: WriteId | None, _timeout_s: float) -> NodeReply:
        if isinstance(request, OpenSession):
            return NodeReply("s", 0)
        self.requests.append(request)
        await self.go.wait()
        if isinstance(request, Batch):
            return NodeReply([0] * len(request.operations), 7)
        return NodeReply(TxnReply(True, ()) if isinstance(request, PutMany) else 0, 7)


async def sent(
    calls: Callable[[AsyncClient[bytes]], list[Awaitable[Any]]], held: int = 2, *, joint_puts: bool = False
) -> list[Request]:
    """Run the calls concurrently, and return the requests that they send. Replies are withheld until `held` requests
    are in flight.
    """
    async with AsyncClient("127.0.0.1") as client:
        slow = AsyncGatedPool()
        use_transport(client, slow, joint_puts=joint_puts)
        calling = asyncio.gather(*calls(client))
        while len(slow.requests) < held:
            await asyncio.sleep(0)
        slow.go.set()
        await calling
        return [*slow.requests]


def test_joint_puts_of_different_keys_are_one_transaction() -> None:
    """Planted bug: puts of the same key are merged too, so two callers get the same revision for different values."""

    def calls(client: AsyncClient[bytes]) -> list[Awaitable[Any]]:
        return [client.put(f"k{number % 20}", b"%d" % number) for number in range(25)]

    requests = asyncio.run(sent(calls, joint_puts=True))
    groups = [request.keys for request in requests if isinstance(request, PutMany)]
    assert [len(set(keys)) for keys in groups] == [len(keys) for keys in groups]
    assert len(groups[0]) >= 18
    assert {type(request) for request in requests} == {Put, PutMany}


def test_joint_puts_of_the_same_key_are_a_batch() -> None:
    """If they were sent one at a time, each would need its own round trip."""
    requests = asyncio.run(sent(lambda client: [client.put("k", b"%d" % n) for n in range(25)], 1, joint_puts=True))
    assert [type(request) for request in requests] == [Put, Batch]


def test_an_unresponsive_node_does_not_block_other_calls() -> None:
    """Planted bug: queued calls wait for the requests in flight to finish, which can use up their whole timeout."""
    requests = asyncio.run(sent(lambda client: [client.increment(f"k{number}") for number in range(10)], 3))
    assert [type(request) for request in requests] == [Increment, Increment, Batch]


def test_cancelling_a_call_does_not_cancel_others(address: str) -> None:
    async def main() -> None:
        async with AsyncClient(address) as client:
            calls = [asyncio.create_task(client.increment("n")) for _ in range(300)]
            await asyncio.sleep(0.005)
            for call in calls[::3]:
                call.cancel()
            result = await asyncio.gather(*calls, return_exceptions=True)
            sums = [one for one in result if isinstance(one, int)]
            assert len(sums) >= 200
            assert len(set(sums)) == len(sums) <= int(await client.get("n") or 0) <= 300

    asyncio.run(main())


def test_calls_with_individual_timeouts_use_bounded_memory(address: str) -> None:
    async def main() -> None:
        async with AsyncClient(address) as client:
            for number in range(2 * QUEUES_MAX):
                await client.using(timeout_s=30 + number).get("k")
            assert client._batcher._queues.get().cache_info().currsize <= QUEUES_MAX

    asyncio.run(main())


@pytest.mark.parametrize("is_open", [True, False])
def test_stale_reads_are_batched_only_where_multi_key_requests_exist(is_open: bool) -> None:
    """Over HTTP, each key needs its own request, so a batch of stale reads would take one round trip per key."""

    class Echo(AsyncConnectionPool):
        def __init__(self) -> None:
            super().__init__()
            self.requests = 0

        async def send(
            self, _port: NodePort, request: Request, _write_id: WriteId | None, _timeout_s: float
        ) -> NodeReply:
            assert isinstance(request, GetMany)
            assert request.level == STALE
            self.requests += 1
            await asyncio.sleep(0)
            return NodeReply([key.encode() for key in request.keys], 1)

    async def main() -> int:
        async with AsyncClient("127.0.0.1", read="stale") as client:
            (node,) = client._calls.executor.nodes.all
            node.native = NodePort(node, 1, "c1")
            node.native.is_open = is_open
            echo = Echo()
            know_no_ports(client)
            use_transport(client, echo)
            assert await asyncio.gather(*(client.get(f"k{n}") for n in range(50))) == [b"k%d" % n for n in range(50)]
            assert await client.get_many(["a", "b"]) == {"a": b"a", "b": b"b"}
            return echo.requests

    assert asyncio.run(main()) == (4 if is_open else 51)
