"""The order of writes from different tasks, and the moment at which their values are encoded."""

from __future__ import annotations

import asyncio
import inspect
import itertools
from collections.abc import Callable, Coroutine
from typing import Any
from unittest.mock import create_autospec

import pytest
import uvloop

from tests.client.test_order import KEY, PUTS, WRITES, expect_value
from vaultdb import AsyncClient
from vaultdb.client import JSON, Key
from vaultdb.errors import BadRequest
from vaultdb.testing import MemoryNode

in_both_loops = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
Run = Callable[[Coroutine[Any, Any, None]], None]


async def wrapped(name: str, client: AsyncClient[bytes], value: bytes) -> None:
    await WRITES[name](client, KEY, value)


@in_both_loops
def test_first_writes_keep_the_order_of_their_tasks(memory_node: MemoryNode, run: Run) -> None:
    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            for first, second in itertools.product(["put", "txn", "large", "batch", "prefix"], repeat=2):
                await asyncio.gather(wrapped(first, client, b"1"), WRITES[second](client, KEY, b"2"))
                await expect_value(client, second, b"2")
                await asyncio.gather(WRITES[first](client, KEY, b"3"), wrapped(second, client, b"4"))
                await expect_value(client, second, b"4")

    run(main())


@in_both_loops
def test_even_a_first_write_follows_one_that_its_task_has_spawned(memory_node: MemoryNode, run: Run) -> None:
    async def both(client: AsyncClient[bytes], first: str, second: str) -> None:
        spawned = asyncio.create_task(WRITES[first](client, KEY, b"1"))
        await WRITES[second](client, KEY, b"2")
        await spawned
        await expect_value(client, second, b"2")

    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            for first, second in itertools.product([*PUTS, "delete", "prefix"], ["put", "batch", "prefix"]):
                await asyncio.create_task(both(client, first, second))

    run(main())


def test_a_task_that_has_opened_the_client_follows_wrapped_writes_too(memory_node: MemoryNode) -> None:
    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            spawned = asyncio.create_task(wrapped("put", client, b"1"))
            await client.put(KEY, b"2")
            await spawned
            assert await client.get(KEY) == b"2"

    asyncio.run(main())


@in_both_loops
def test_a_first_write_follows_one_that_another_task_has_just_awaited(memory_node: MemoryNode, run: Run) -> None:
    async def write_when(event: asyncio.Event, name: str, client: AsyncClient[bytes]) -> None:
        await event.wait()
        await WRITES[name](client, KEY, b"2")

    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            for first, second in itertools.product(["put", "txn", "batch", "prefix"], repeat=2):
                event = asyncio.Event()
                later = asyncio.create_task(write_when(event, second, client))
                await client.put(KEY, b"0")
                event.set()
                await WRITES[first](client, KEY, b"1")
                await later
                await expect_value(client, second, b"2")

    run(main())


def test_tasks_keep_their_order_while_another_write_to_the_key_waits(memory_node: MemoryNode) -> None:
    async def spawn(client: AsyncClient[bytes]) -> list[int]:
        async def increment() -> int:
            return await client.increment(KEY)

        spawned = asyncio.gather(increment(), client.increment(KEY))
        last = await client.increment(KEY)
        return [*await spawned, last]

    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            other = asyncio.create_task(spawn(client))
            await asyncio.sleep(0)
            total = await client.increment(KEY)
            assert [*await other, total] == [1, 2, 3, 4]

    asyncio.run(main())


def test_a_write_has_the_value_of_the_moment_of_its_call(memory_node: MemoryNode) -> None:
    async def main() -> None:
        async with AsyncClient(memory_node.address, codec=JSON) as client:
            order = {"fills": [100]}
            operations, unchanged = [Key("a").put(order), Key("b/").append(order)], Key("c").value == order
            calls = asyncio.gather(client.put("c", order), client.append("d/", order), client.put_many({"e": order}))
            order["fills"].append(50)
            await calls
            last = client.txn(unchanged, then=operations)
            operations.clear()
            await last
            assert [entry.value async for entry in client.scan()] == [{"fills": [100]}] * 5

    asyncio.run(main())


def test_write_methods_behave_like_other_coroutine_functions(memory_node: MemoryNode) -> None:
    client = AsyncClient(memory_node.address)
    assert inspect.iscoroutinefunction(client.put)
    asyncio.run(create_autospec(AsyncClient, instance=True).put("k", b""))
    invalid = client.put("", b"")
    with pytest.raises(BadRequest):
        asyncio.run(invalid)
    with pytest.warns(RuntimeWarning, match="AsyncClient.put' was never awaited"):
        client.put("k", b"")  # type: ignore[unused-coroutine]
    assert asyncio.run(client.get("k")) is None
