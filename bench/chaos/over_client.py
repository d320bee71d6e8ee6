"""Reaches the cluster with the Python client, from an event loop or from threads (docs/client.md)."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, asynccontextmanager
from typing import Any, TypeVar

from bench.chaos.asking import PATIENCE_S, Request, Told, Way, text_of
from bench.chaos.site import MemberAddress
from vaultdb.client import AsyncClient, Client, Codec, Entry, Event, Lock
from vaultdb.client.batches import BatchBuilder
from vaultdb.client.blocking import ScanIterator, WatchIterator

T = TypeVar("T")
_VALUES = Codec("text or base64", str.encode, text_of)


class Program(Way):
    """Uses AsyncClient, which chooses nodes and retries by itself."""

    def __init__(self, addresses: Sequence[MemberAddress], generator: random.Random) -> None:
        super().__init__(addresses, generator)
        self.client = self._connected(_nodes(addresses))

    def _connected(self, nodes: str) -> AsyncClient[str]:
        return _client(nodes)

    async def ask(self, request: Request) -> Told:
        return await request.program(self.client)

    async def close(self) -> None:
        await self.client.close()


class Threads(Program):
    """Uses Client, called from threads."""

    def _connected(self, nodes: str) -> AsyncClient[str]:
        return _InThreads(_blocking_client(nodes))  # type: ignore[return-value]


@functools.cache
def _client(nodes: str) -> AsyncClient[str]:
    """Returns the client that all tasks of the process share, as those of a program do."""
    return AsyncClient(nodes, codec=_VALUES, timeout_s=PATIENCE_S)


@functools.cache
def _blocking_client(nodes: str) -> Client[str]:
    return Client(nodes, codec=_VALUES, timeout_s=PATIENCE_S)


class _InThreads:
    """Gives a Client the interface of an AsyncClient."""

    def __init__(self, client: Any) -> None:
        """A Client, or its state at an earlier revision."""
        self._client = client

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._client, name)
        return lambda *arguments, **options: asyncio.to_thread(method, *arguments, **options)

    def scan(self, *arguments: Any, **options: Any) -> _ScanInThreads:
        return _ScanInThreads(self._client.scan(*arguments, **options))

    def at(self, revision: int) -> _InThreads:
        return _InThreads(self._client.at(revision))

    @asynccontextmanager
    async def watch(self, *arguments: Any, **options: Any) -> AsyncIterator[_ChangesInThreads]:
        with await asyncio.to_thread(self._client.watch, *arguments, **options) as changes:
            yield _ChangesInThreads(changes)

    def batch(self) -> AbstractAsyncContextManager[BatchBuilder[str]]:
        return _entered(self._client.batch())

    def lock(self, *arguments: Any, **options: Any) -> AbstractAsyncContextManager[Lock]:
        return _entered(self._client.lock(*arguments, **options))

    def elect(self, *arguments: Any, **options: Any) -> AbstractAsyncContextManager[Lock]:
        return _entered(self._client.elect(*arguments, **options))


@asynccontextmanager
async def _entered(context: AbstractContextManager[T]) -> AsyncIterator[T]:
    with ExitStack() as owned:
        yield await asyncio.to_thread(owned.enter_context, context)
        await asyncio.to_thread(owned.close)


class _ScanInThreads:
    def __init__(self, scan: ScanIterator[str]) -> None:
        self._scan = scan

    @property
    def revision(self) -> int:
        return self._scan.revision

    async def __aiter__(self) -> AsyncIterator[Entry[str]]:
        for entry in await asyncio.to_thread(list, self._scan):
            yield entry


class _ChangesInThreads:
    def __init__(self, changes: WatchIterator[str]) -> None:
        self._changes = changes
        self.close = changes.close

    async def __anext__(self) -> Event[str]:
        event = await asyncio.to_thread(next, self._changes, None)
        if event is None:
            raise StopAsyncIteration
        return event


def _nodes(addresses: Sequence[MemberAddress]) -> str:
    return ",".join(f"{address.host}:{address.http}" for address in addresses)
