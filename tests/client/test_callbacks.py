"""AsyncClient awaits asynchronous callbacks, and Client refuses them."""

from __future__ import annotations

import asyncio
import functools
import queue
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from vaultdb import AsyncClient, Client, errors
from vaultdb.client import Event, Lease
from vaultdb.client._core.requests import RevokeLease
from vaultdb.testing import MemoryNode

PATIENCE_S = 60
HOLDERS = [("lease", ()), ("lock", ("name",)), ("elect", ("name", "me"))]


@pytest.fixture
def memory() -> Iterator[str]:
    with MemoryNode() as node:
        yield node.address


def run(main: Any) -> None:
    asyncio.run(asyncio.wait_for(main, PATIENCE_S))


async def revoke(client: AsyncClient, lease: Lease) -> None:
    await client._run(client._calls.executor.read(RevokeLease(lease.id), PATIENCE_S))


async def asynchronous(*_: object) -> None: ...


def generator(*_: object) -> Iterator[None]:
    yield


class Handler:
    async def __call__(self, *_: object) -> None: ...


@pytest.mark.parametrize(("method", "arguments"), [("mirror", ()), *HOLDERS])
def test_a_callback_that_would_never_run_is_refused_before_anything_is_sent(
    memory: str, method: str, arguments: tuple[str, ...]
) -> None:
    option = "on_change" if method == "mirror" else "on_lost"

    async def main() -> None:
        for callback in (generator, "text"):
            with pytest.raises(errors.BadRequest, match=option):
                async with getattr(AsyncClient(memory), method)(*arguments, **{option: callback}):
                    pass

    run(main())
    with Client(memory) as client:
        for callback in (asynchronous, functools.partial(asynchronous, 1), Handler(), generator, "text"):
            with (
                pytest.raises(errors.BadRequest, match=option),
                getattr(client, method)(*arguments, **{option: callback}),
            ):
                pass
        assert client.snapshot().revision == 0


def test_a_blocking_mirror_fails_if_its_callback_returns_a_coroutine(
    memory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reported: queue.SimpleQueue[object] = queue.SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", reported.put)
    with Client(memory) as client, client.mirror(on_change=lambda _event: asynchronous()) as mirror:
        client.put("a", b"1")
        reported.get(timeout=PATIENCE_S)
        with pytest.raises(errors.Lost, match="use AsyncClient"):
            len(mirror)


def test_on_change_is_awaited_for_one_event_after_another(memory: str) -> None:
    async def main() -> None:
        seen: asyncio.Queue[object] = asyncio.Queue()

        async def on_change(event: Event[bytes]) -> None:
            await client.get("other")
            seen.put_nowait((event.changes["a"], mirror["a"]))

        async with AsyncClient(memory) as client, client.mirror("a", on_change=on_change) as mirror:
            values = [b"1", b"2", b"3"]
            for value in values:
                await client.put("a", value)
            assert [await seen.get() for _ in values] == [(value, value) for value in values]

    run(main())


def test_a_future_that_on_change_returns_is_not_awaited(memory: str) -> None:
    async def main() -> None:
        seen: asyncio.Queue[object] = asyncio.Queue()

        def on_change(event: Event[bytes]) -> asyncio.Future[None]:
            seen.put_nowait(event.changes["a"])
            return asyncio.Future()

        async with AsyncClient(memory) as client, client.mirror("a", on_change=on_change):
            for value in (b"1", b"2"):
                await client.put("a", value)
                assert await seen.get() == value

    run(main())


@pytest.mark.parametrize("failure", [ValueError(), errors.Unavailable("no"), asyncio.CancelledError()], ids=repr)
def test_an_exception_of_on_change_is_reported_and_ends_the_mirror(memory: str, failure: BaseException) -> None:
    async def on_change(_event: Event[bytes]) -> None:
        raise failure

    async def main() -> None:
        reported: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        asyncio.get_running_loop().set_exception_handler(lambda _loop, context: reported.put_nowait(context))
        async with AsyncClient(memory) as client, client.mirror(on_change=on_change) as mirror:
            await client.put("a", b"1")
            assert (await reported.get())["exception"].__cause__ is failure
            with pytest.raises(errors.Lost, match=f"its callback raised {type(failure).__name__}"):
                len(mirror)

    run(main())


def test_close_stops_an_asynchronous_mirror(memory: str) -> None:
    async def main() -> None:
        async with AsyncClient(memory) as client, client.mirror() as mirror:
            (task,) = (task for task in asyncio.all_tasks() if task.get_name() == "vaultdb follows a mirror")
            mirror.close()
            await asyncio.wait([task])
            assert task.cancelled()

    run(main())


@pytest.mark.parametrize(("method", "arguments"), HOLDERS)
def test_on_lost_is_awaited_to_its_end_although_the_block_is_left(
    memory: str, method: str, arguments: tuple[str, ...]
) -> None:
    async def main() -> None:
        lost, finished = asyncio.Event(), asyncio.Event()

        async def on_lost() -> None:
            lost.set()
            for _ in range(10):
                await asyncio.sleep(0)
            finished.set()

        async with AsyncClient(memory) as client:
            async with getattr(client, method)(*arguments, ttl_s=1, on_lost=on_lost) as lease:
                await revoke(client, lease)
                await lost.wait()
            await finished.wait()

    run(main())


def test_on_lost_can_cancel_the_holder_and_wait_for_it(memory: str) -> None:
    async def main() -> None:
        finished = asyncio.Event()
        leases: list[Lease] = []

        async def on_lost() -> None:
            leases[0].ttl_s = 10 * PATIENCE_S  # The end of the block must not wait for `on_lost`.
            holder.cancel()
            await asyncio.wait([holder])
            finished.set()

        async def hold() -> None:
            async with client.lease(ttl_s=1, on_lost=on_lost) as lease:
                leases.append(lease)
                await revoke(client, lease)
                await asyncio.Future()

        async with AsyncClient(memory) as client:
            holder = asyncio.create_task(hold())
            await finished.wait()
            assert holder.cancelled()

    run(main())
