"""Transports that use the Python client, from an event loop or from threads (docs/developing/client.md)."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, asynccontextmanager
from typing import Any, TypeVar

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.base import REQUEST_TIMEOUT_S, OpResult, OpTransport, SendableOp, to_text
from bench.harness.cluster import TIMEOUT_MS
from vaultdb.client import AsyncClient, Client, Codec, Event, Lock, Mirror
from vaultdb.client.batches import BatchBuilder
from vaultdb.client.blocking import WatchIterator

T = TypeVar("T")
_CODEC = Codec("text or base64", str.encode, to_text)


class AsyncClientTransport(OpTransport):
    """Uses AsyncClient, which chooses nodes and retries by itself."""

    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        super().__init__(addresses, rng)
        self.client = self._make_client(_nodes(addresses), addresses[0].token)

    def _make_client(self, nodes: str, token: str) -> AsyncClient[str]:
        return _client(nodes, token)

    async def execute(self, request: SendableOp) -> OpResult:
        return await request.via_client(self.client)

    async def close(self) -> None:
        await self.client.close()


class PatientClientTransport(AsyncClientTransport):
    """Has an AsyncClient of its own, which gives up only if the cluster hangs."""

    def _make_client(self, nodes: str, token: str) -> AsyncClient[str]:
        return AsyncClient(nodes, codec=_CODEC, timeout_s=TIMEOUT_MS / 1000, token=token)


class ThreadedClientTransport(AsyncClientTransport):
    """Uses Client, called from threads."""

    def _make_client(self, nodes: str, token: str) -> AsyncClient[str]:
        return _ThreadedClient(_blocking_client(nodes, token))  # type: ignore[return-value]


@functools.cache
def _client(nodes: str, token: str) -> AsyncClient[str]:
    """Returns the client that all tasks of the process share, as they would in an application."""
    return AsyncClient(nodes, codec=_CODEC, timeout_s=REQUEST_TIMEOUT_S, token=token)


@functools.cache
def _blocking_client(nodes: str, token: str) -> Client[str]:
    return Client(nodes, codec=_CODEC, timeout_s=REQUEST_TIMEOUT_S, token=token)


class _ThreadedClient:
    """Gives a Client the interface of an AsyncClient."""

    def __init__(self, client: Any) -> None:
        """`client` is a Client, a Consumer, or the view of an earlier revision that `Client.at` returns."""
        self._client = client

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._client, name)
        if not callable(method):
            return method
        return lambda *arguments, **options: asyncio.to_thread(method, *arguments, **options)

    def scan(self, *arguments: Any, **options: Any) -> _ThreadedScan:
        return _ThreadedScan(self._client.scan(*arguments, **options))

    def changes(self, *arguments: Any, **options: Any) -> _ThreadedScan:
        return _ThreadedScan(self._client.changes(*arguments, **options))

    def using(self, **options: Any) -> _ThreadedClient:
        return _ThreadedClient(self._client.using(**options))

    def at(self, revision: int) -> _ThreadedClient:
        return _ThreadedClient(self._client.at(revision))

    @asynccontextmanager
    async def watch(self, *arguments: Any, **options: Any) -> AsyncIterator[_ThreadedWatch]:
        with await asyncio.to_thread(self._client.watch, *arguments, **options) as changes:
            yield _ThreadedWatch(changes)

    @asynccontextmanager
    async def mirror(self, *arguments: Any, **options: Any) -> AsyncIterator[Mirror[str]]:
        with await asyncio.to_thread(self._client.mirror, *arguments, **options) as mirror:
            yield mirror

    @asynccontextmanager
    async def consume(self, *arguments: Any, **options: Any) -> AsyncIterator[_ThreadedClient]:
        consumer = await asyncio.to_thread(self._client.consume, *arguments, **options)
        try:
            yield _ThreadedClient(consumer)
        finally:
            await asyncio.to_thread(consumer.close)

    async def transact(self, function: Any) -> Any:
        """Runs an asynchronous transaction function with the blocking client."""

        def run(tx: Any) -> Any:
            try:
                function(_AwaitableReads(tx)).send(None)
            except StopIteration as end:
                return end.value
            raise AssertionError("a transaction function may await only its reads")

        return await asyncio.to_thread(self._client.transact, run)

    def batch(self) -> AbstractAsyncContextManager[BatchBuilder[str]]:
        return _enter_in_thread(self._client.batch())

    def lock(self, *arguments: Any, **options: Any) -> AbstractAsyncContextManager[Lock]:
        return _enter_in_thread(self._client.lock(*arguments, **options))

    def elect(self, *arguments: Any, **options: Any) -> AbstractAsyncContextManager[Lock]:
        return _enter_in_thread(self._client.elect(*arguments, **options))


@asynccontextmanager
async def _enter_in_thread(context: AbstractContextManager[T]) -> AsyncIterator[T]:
    with ExitStack() as stack:
        yield await asyncio.to_thread(stack.enter_context, context)
        await asyncio.to_thread(stack.close)


class _AwaitableReads:
    """Gives a Transaction the interface of an AsyncTransaction. Its reads still block."""

    def __init__(self, tx: Any) -> None:
        self._tx = tx

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._tx, name)

        async def read(*arguments: Any) -> Any:
            return method(*arguments)

        return read if name in ("get", "get_many", "scan") else method


class _ThreadedScan:
    """Makes the iterator of a scan or of a list of changes asynchronous."""

    def __init__(self, scan: Iterable[Any]) -> None:
        self._scan = scan

    def __getattr__(self, name: str) -> Any:
        return getattr(self._scan, name)

    async def __aiter__(self) -> AsyncIterator[Any]:
        for entry in await asyncio.to_thread(list, self._scan):
            yield entry


class _ThreadedWatch:
    def __init__(self, changes: WatchIterator[str]) -> None:
        self._changes = changes
        self.close = changes.close

    async def __anext__(self) -> Event[str]:
        event = await asyncio.to_thread(next, self._changes, None)
        if event is None:
            raise StopAsyncIteration
        return event


def _nodes(addresses: Sequence[MachineAddress]) -> str:
    return ",".join(f"{address.host}:{address.http}" for address in addresses)
