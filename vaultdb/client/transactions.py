"""The object through which the function of `client.transact` reads and writes (docs/developing/transactions.md)."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable
from decimal import Decimal
from typing import Any, Generic, TypeVar

from vaultdb.client._core import callbacks
from vaultdb.client._core.calls import ClientCalls, range_of
from vaultdb.client._core.decoder import ValueDecoder
from vaultdb.client._core.requests import Delete, GetMany, integer_of, key_of, keys_of
from vaultdb.client._core.steps import AwaitStep, Steps
from vaultdb.client._core.transact import Attempt, TransactCall
from vaultdb.client.base import V
from vaultdb.client.codecs import Codec
from vaultdb.client.consumers import BaseConsumer
from vaultdb.client.locks import Lock
from vaultdb.client.values import Entry, TapeEntry
from vaultdb.errors import BadRequest

W = TypeVar("W")
_FUNCTION = "the callback passed to transact()"


class BaseTransaction(Generic[V]):
    """What Transaction and AsyncTransaction share. Writes are buffered until the function returns."""

    def __init__(self, client: Any, attempt: Attempt) -> None:
        self._client = client
        self._calls: ClientCalls[V] = client._calls
        self._attempt = attempt

    def put(self, key: str, value: V, *, ttl_s: float | None = None, lease: Any = None) -> None:
        """Set a key. It is deleted after `ttl_s`, or when its lease ends."""
        self._running().write(self._calls.put(key, value, ttl_s, lease, None))

    def delete(self, key: str) -> None:
        """Delete a key, if it exists."""
        self._running().write(Delete(key_of(key)))

    def increment(
        self, key: str, by: int | Decimal = 1, *, min: int | Decimal | None = None, max: int | Decimal | None = None
    ) -> None:
        """Add `by` to a number without reading it, which causes no conflict. If the sum is outside `min` to `max`,
        `transact` raises OutOfRange and writes nothing.
        """
        self._running().write(self._calls.increment(key, by, min, max))

    def append(self, prefix: str, value: V, *, ttl_s: float | None = None) -> None:
        """Append a value to a tape. The commit assigns its number, so this transaction cannot read the entry."""
        self._running().write(self._calls.append(prefix, value, ttl_s))

    def require(self, lock: Lock) -> None:
        """Make `transact` raise Lost, and write nothing, unless `lock` is still held at the commit."""
        if not isinstance(lock, Lock):
            raise BadRequest(
                f"require() expects a lock from `with client.lock(name) as lock`, not {type(lock).__name__}"
            )
        self._running().locks.append(lock)

    def advance(self, consumer: BaseConsumer[Any], through: TapeEntry[Any] | int) -> None:
        """Commit the consumer's position, up to and including the entry `through`, together with this transaction.
        `transact` raises Lost, and writes nothing, if another process has taken over.
        """
        attempt = self._running()
        if not isinstance(consumer, BaseConsumer):
            raise BadRequest(f"advance() expects a consumer from client.consume(), not {type(consumer).__name__}")
        if attempt.position is not None:
            raise BadRequest(
                "advance() can be called only once in a transaction; pass it the last entry that you processed"
            )
        attempt.position = consumer, through

    def _running(self) -> Attempt:
        if self._attempt.is_over:
            raise BadRequest("this transaction has ended; use it only inside the function that received it")
        return self._attempt

    def _get(self, key: str) -> Steps[V | None]:
        (value,) = yield from self._running().get_many([key_of(key)])
        self._running()
        return None if value is None else self._calls.decode(key, value)

    def _get_many(self, keys: Iterable[str]) -> Steps[dict[str, V]]:
        request = GetMany(keys_of(keys))
        found = yield from self._running().get_many(request.keys)
        self._running()
        return self._calls.values(request, found)

    def _scan(
        self, prefix: str | None, start: str, end: str, limit: int | None, reverse: bool
    ) -> Steps[list[Entry[V]]]:
        if limit is not None:
            limit = integer_of("limit must be a positive integer", limit, least=1)
        rows = yield from self._running().scan(range_of(prefix, start, end), limit, reverse)
        self._running()
        decoder = ValueDecoder(self._calls.codec)
        return decoder.checked([Entry(key, decoder.decode(key, value), revision) for key, value, revision in rows])


class Transaction(BaseTransaction[V]):
    """The first argument of a function that `Client.transact` runs. It reads its own puts, deletes and increments."""

    def using(self, *, codec: Codec[W]) -> Transaction[W]:
        """Return the same transaction with another codec."""
        return Transaction(self._client.using(codec=codec), self._attempt)

    def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        value: V | None = self._client._run(self._get(key))
        return value

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that exist, by key."""
        values: dict[str, V] = self._client._run(self._get_many(keys))
        return values

    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Entry[V]]:
        """Return the entries of a range in key order. Those that this transaction has written have revision 0."""
        entries: list[Entry[V]] = self._client._run(self._scan(prefix, start, end, limit, reverse))
        return entries


class AsyncTransaction(BaseTransaction[V]):
    """The asyncio version of Transaction. Reads are awaited, and writes are not."""

    def using(self, *, codec: Codec[W]) -> AsyncTransaction[W]:
        """Return the same transaction with another codec."""
        return AsyncTransaction(self._client.using(codec=codec), self._attempt)

    async def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        value: V | None = await self._client._run(self._get(key))
        return value

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that exist, by key."""
        values: dict[str, V] = await self._client._run(self._get_many(keys))
        return values

    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncEntries[V]:
        """Read the entries of a range in key order, either with `async for`, or as a list with `await`."""
        return AsyncEntries(lambda: self._client._run(self._scan(prefix, start, end, limit, reverse)))


class AsyncEntries(Generic[V]):
    """The result of `AsyncTransaction.scan`."""

    def __init__(self, read: Callable[[], Awaitable[list[Entry[V]]]]) -> None:
        self._read = read

    def __await__(self) -> Generator[Any, None, list[Entry[V]]]:
        return self._read().__await__()

    async def __aiter__(self) -> AsyncIterator[Entry[V]]:
        for entry in await self:
            yield entry


def transact(client: Any, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Implement `Client.transact`."""
    if callbacks.for_blocking(_FUNCTION, function) is None:
        raise BadRequest(f"{_FUNCTION} must be a function, not None")

    def call(attempt: Attempt) -> Steps[None]:
        try:
            attempt.result = function(Transaction(client, attempt), *args, **kwargs)
        except Exception as error:  # noqa: BLE001 - It is raised again if the reads were consistent.
            attempt.error = error
        if isinstance(attempt.result, Coroutine):
            attempt.result.close()
            raise BadRequest(f"{_FUNCTION} returned a coroutine, which Client cannot await; use AsyncClient")
        yield from ()

    return client._run(TransactCall(client._calls, threading.Event).run(call)).unwrap()


async def transact_async(
    client: Any, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Implement `AsyncClient.transact`."""
    from vaultdb.client._core.event_loops import LoopEvent  # Programs with a blocking client do not load asyncio.

    if callbacks.for_async(_FUNCTION, function) is None:
        raise BadRequest(f"{_FUNCTION} must be a function, not None")

    async def store_result(attempt: Attempt) -> None:
        result = function(AsyncTransaction(client, attempt), *args, **kwargs)
        attempt.result = await result if isinstance(result, Awaitable) else result

    def call(attempt: Attempt) -> Steps[None]:
        attempt.error = yield AwaitStep(store_result(attempt))

    return (await client._run(TransactCall(client._calls, LoopEvent).run(call))).unwrap()
