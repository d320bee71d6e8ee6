"""The object through which the function of `client.transact` reads and writes (docs/developing/transactions.md)."""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable
from decimal import Decimal
from typing import Any, Generic, TypeVar

from vaultdb.client._batching.task_order import starts_when_called, until_awaited
from vaultdb.client._core.calls import ClientCalls, range_of
from vaultdb.client._core.decoder import ValueDecoder
from vaultdb.client._core.requests import UNBOUNDED, Delete, Duration, SingleWrite, given_keys, integer_of, key_of
from vaultdb.client._core.runtime import callbacks, forks, tracing
from vaultdb.client._core.runtime.blocks import Uncopyable
from vaultdb.client._core.runtime.threads import ThreadEvent
from vaultdb.client._core.steps import AwaitStep, Steps, WaitStep
from vaultdb.client._core.transactions import scopes, unfinished
from vaultdb.client._core.transactions.scopes import Scope
from vaultdb.client._core.transactions.transact import Advance, Attempt, TransactCall
from vaultdb.client._core.transactions.turns import TurnQueues, Waiter, private_queues, queues_of
from vaultdb.client.base import V
from vaultdb.client.codecs import Codec
from vaultdb.client.consumers import BaseConsumer, number_in
from vaultdb.client.locks import Lock
from vaultdb.client.values import ExistingEntry, TapeEntry
from vaultdb.errors import BadRequest, Contended
from vaultdb.runtime.interrupts import is_inside_call, raise_if_foreign

W = TypeVar("W")
_FUNCTION = "the callback passed to transact()"
_NESTED = "a nested transact()"
_LOOP_ITERATIONS = 8
"""How many iterations of the event loop pass before the commit if something still refers to the transaction. A new task
starts in the first, and each wrapper around it, such as `wait_for`, may take another.
"""
_FORKED = "a transaction cannot be used after a fork; call transact() in the child process"
_Ending = tuple[Any, BaseException | None]
"""The result or the exception of a function. A generator cannot raise every exception, such as StopIteration."""
_Call = Callable[[Attempt], Steps[_Ending]]


class BaseTransaction(unfinished.ScopeHolder, Uncopyable, Generic[V]):
    """What Transaction and AsyncTransaction share. Writes are buffered until the function returns."""

    def __init__(self, client: Any, attempt: Attempt) -> None:
        self._client = client
        self._calls: ClientCalls[V] = client._calls
        self._attempt = attempt
        self._scope = Scope(self._calls.executor, attempt)
        self._original: BaseTransaction[Any] | None = None
        """The transaction whose `using` returned this one. The reference shows that it is still in use."""

    def put(self, key: str, value: V, *, ttl_s: Duration | None = None, lease: Any = None) -> None:
        """Set a key. It is deleted after `ttl_s`, or when its lease ends."""
        self._add("tx.put()", self._calls.put(key, value, ttl_s, lease, None))

    def delete(self, key: str) -> None:
        """Delete a key, if it exists."""
        self._add("tx.delete()", Delete(key_of(key)))

    def increment(
        self,
        key: str,
        by: int | Decimal = 1,
        *,
        min: int | Decimal | None = UNBOUNDED,
        max: int | Decimal | None = UNBOUNDED,
    ) -> None:
        """Add `by` to a number without reading it, which causes no conflict. If the sum is outside `min` to `max`,
        `transact` raises OutOfRange and writes nothing.
        """
        self._add("tx.increment()", self._calls.increment(key, by, min, max))

    def append(self, prefix: str, value: V, *, ttl_s: Duration | None = None) -> None:
        """Append a value to a tape. The commit assigns its number, so this transaction cannot read the entry."""
        self._add("tx.append()", self._calls.append(prefix, value, ttl_s))

    def require(self, lock: Lock) -> None:
        """Make `transact` raise Lost, and write nothing, unless `lock` is still held at the commit."""
        if not isinstance(lock, Lock):
            raise BadRequest(
                f"require() expects a lock from `with client.lock(name) as lock`, not {type(lock).__name__}"
            )
        self._use("tx.require()").locks.append(lock)

    def advance(self, consumer: BaseConsumer[Any], through: TapeEntry[Any] | int) -> None:
        """Commit the consumer's position, up to and including the entry `through`, together with this transaction.
        `transact` raises Lost, and writes nothing, if another process has taken over.
        """
        attempt = self._use("tx.advance()")
        if not isinstance(consumer, BaseConsumer):
            raise BadRequest(f"advance() expects a consumer from client.consume(), not {type(consumer).__name__}")
        number = None if through is None else number_in(consumer.prefix, through)
        for previous in attempt.advances[-1:]:
            if previous.consumer is not consumer:
                raise BadRequest("a transaction can advance only one consumer")
            if number is None or previous.through is None or number <= previous.through:
                raise BadRequest("advance() can be called again in a transaction only with a later entry")
        self._add("tx.advance()", Advance(consumer, number))

    def _with_codec(self, codec: Codec[Any]) -> Any:
        other = object.__new__(type(self))
        other.__dict__ |= self.__dict__
        other._client, other._original = self._client.using(codec=codec), self
        other._calls = other._client._calls
        return other

    def _running(self) -> Attempt:
        if self._scope.process != forks.process():
            raise BadRequest(_FORKED)
        if self._scope.is_over or self._attempt.is_over:
            raise BadRequest("this transaction has ended; use it only inside the function that received it")
        return self._attempt

    def _use(self, name: str) -> Attempt:
        """Return the attempt for a call of the program. A refusal is also logged, because the caller may be a thread,
        task or process whose result nobody looks at.
        """
        try:
            return self._running()
        except BadRequest as error:
            self._scope.refuse_late_call(name)
            self._calls.executor.retry_log.warn_once(str(error))
            raise

    def _add(self, name: str, action: SingleWrite | Advance) -> None:
        caller = scopes.running(self._calls.executor)  # A nested function may use the outer one's transaction.
        self._use(name).add(caller if caller and caller.is_within(self._scope) else self._scope, action)

    def _read(self, name: str, steps: Steps[Any]) -> Any:
        """Execute a read that has been added to the unfinished calls. For AsyncClient, the result is awaitable."""

        def read() -> Steps[Any]:
            try:
                return (yield from steps)
            finally:
                self._scope.unfinished.remove(name)

        return self._client._execute(read())

    def _begin(self, name: str) -> str:
        self._use(name)
        self._scope.unfinished.append(name)
        return name

    def _get(self, key: str) -> Steps[V | None]:
        (value,) = yield from self._running().get_many([key_of(key)])
        self._running()
        return None if value is None else self._calls.decode(key, value)

    def _get_many(self, keys: Iterable[str]) -> Steps[dict[str, V]]:
        given = given_keys(keys)
        found = yield from self._running().get_many([*given])
        self._running()
        return self._calls.values(given, found)

    def _scan(
        self, prefix: str | None, start: str, end: str, limit: int | None, reverse: bool
    ) -> Steps[list[ExistingEntry[V]]]:
        if limit is not None:
            limit = integer_of("limit must be a positive integer", limit, least=1)
        rows = yield from self._running().scan(range_of(prefix, start, end), limit, bool(reverse))
        self._running()
        decoder = ValueDecoder(self._calls.codec)
        return decoder.checked(
            [ExistingEntry(key, decoder.decode(key, value), revision) for key, value, revision in rows]
        )


class Transaction(BaseTransaction[V]):
    """The first argument of a function that `Client.transact` runs. It reads its own puts, deletes and increments."""

    def using(self, *, codec: Codec[W]) -> Transaction[W]:
        """Return the same transaction with another codec."""
        other: Transaction[W] = self._with_codec(codec)
        return other

    def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        value: V | None = self._read(self._begin("tx.get()"), self._get(key))
        return value

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that exist, by key."""
        values: dict[str, V] = self._read(self._begin("tx.get_many()"), self._get_many(keys))
        return values

    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[ExistingEntry[V]]:
        """Return the entries of a range in key order. Those that this transaction has written have revision 0."""
        entries: list[ExistingEntry[V]] = self._read(
            self._begin("tx.scan()"), self._scan(prefix, start, end, limit, reverse)
        )
        return entries


class AsyncTransaction(BaseTransaction[V]):
    """The asyncio version of Transaction. Reads are awaited, and writes are not."""

    def using(self, *, codec: Codec[W]) -> AsyncTransaction[W]:
        """Return the same transaction with another codec."""
        other: AsyncTransaction[W] = self._with_codec(codec)
        return other

    @starts_when_called
    async def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        name = self._begin("tx.get()")
        await until_awaited()
        value: V | None = await self._read(name, self._get(key))
        return value

    @starts_when_called
    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that exist, by key."""
        name = self._begin("tx.get_many()")
        await until_awaited()
        values: dict[str, V] = await self._read(name, self._get_many(keys))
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
        unread = [self._begin("tx.scan()")]

        def read() -> Any:
            name = unread.pop() if unread else self._begin("tx.scan()")
            return self._read(name, self._scan(prefix, start, end, limit, reverse))

        return AsyncEntries(read)


class AsyncEntries(Generic[V]):
    """The result of `AsyncTransaction.scan`."""

    def __init__(self, read: Callable[[], Awaitable[list[ExistingEntry[V]]]]) -> None:
        self._read = read

    def __bool__(self) -> bool:
        raise BadRequest("the result of tx.scan() must be awaited before it is tested")

    def __await__(self) -> Generator[Any, None, list[ExistingEntry[V]]]:
        return self._read().__await__()

    async def __aiter__(self) -> AsyncIterator[ExistingEntry[V]]:
        for entry in await self:
            yield entry


def transact(client: Any, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Implement `Client.transact`."""
    if callbacks.for_blocking(_FUNCTION, function) is None:
        raise BadRequest(f"{_FUNCTION} must be a function, not None")

    def call(attempt: Attempt) -> Steps[_Ending]:
        yield from ()
        tx: Transaction[Any] = Transaction(client, attempt)
        scope, reference = tx._scope, weakref.ref(tx)
        try:
            with scope.entered():
                result = function(tx, *args, **kwargs)
                del tx
                if isinstance(result, Coroutine):
                    result.close()
                    raise BadRequest(f"{_FUNCTION} returned a coroutine, which Client cannot await; use AsyncClient")
                _check_finished(scope, [] if reference() is None else unfinished.in_result(scope, result))
        except Exception as error:  # noqa: BLE001 - It is raised again if the reads were consistent.
            raise_if_foreign(error)
            return None, error
        return result, None

    outer, queues = scopes.innermost.get(), private_queues.get()
    try:
        if is_inside_call():  # The transaction is independent of any that it has interrupted.
            scopes.innermost.set(None)
            private_queues.set(TurnQueues())
        return _unwrap(client._execute(_start(client._calls, call, ThreadEvent)))
    finally:
        try:
            scopes.innermost.set(outer)
        finally:
            private_queues.set(queues)


async def transact_async(
    client: Any, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Implement `AsyncClient.transact`, which must be decorated with `starts_when_called`."""
    import asyncio  # Programs with a blocking client do not load it.

    from vaultdb.client._core.runtime.event_loops import LoopEvent

    if callbacks.for_async(_FUNCTION, function) is None:
        raise BadRequest(f"{_FUNCTION} must be a function, not None")

    async def run(attempt: Attempt, results: list[Any]) -> None:
        tx: AsyncTransaction[Any] = AsyncTransaction(client, attempt)
        scope, reference = tx._scope, weakref.ref(tx)
        with scope.entered():
            result = function(tx, *args, **kwargs)
            del tx  # No work can be left unless something else still refers to the transaction.
            result = await result if isinstance(result, Awaitable) else result
            scope.is_over = True
            for _ in range(_LOOP_ITERATIONS):  # A task that was not awaited gives itself away by calling `tx`.
                if reference() is None or scope.unfinished:
                    break
                await asyncio.sleep(0)
            helpers = [] if reference() is None else unfinished.in_result(scope, result) + unfinished.in_tasks(scope)
            _check_finished(scope, helpers)
        results.append(result)

    def call(attempt: Attempt) -> Steps[_Ending]:
        results: list[Any] = [None]
        error = yield AwaitStep(run(attempt, results))
        return results[-1], error

    if scopes.running(client._calls.executor) and is_inside_call():
        raise BadRequest("a signal handler cannot call transact() while it interrupts one; use loop.add_signal_handler")
    steps = _start(client._calls, call, LoopEvent)
    await until_awaited()
    return _unwrap(await client._execute(steps))


def _check_finished(scope: Scope, helpers: list[str]) -> None:
    if scope.process != forks.process():
        raise BadRequest(_FORKED)
    if names := scope.unfinished or helpers:
        raise BadRequest(
            f"the transaction function returned before {names[0]} had finished, so nothing was written; await every"
            " read, helper and task, and exhaust every iterator, that uses the transaction"
        )


def _start(calls: ClientCalls[Any], call: _Call, new_waiter: Callable[[], Waiter]) -> Steps[_Ending]:
    """Return the steps that run a function as a part of the client's running transaction, or else as a new one."""
    unfinished.track_dropped_coroutines()
    if (outer := scopes.running(calls.executor)) is None:
        scopes.warn_if_inside(calls.executor)
        return calls.executor.observer.call("transact", _run_new(calls, call, new_waiter))
    if (innermost := scopes.innermost.get()) and innermost.executor is not calls.executor:
        calls.executor.retry_log.warn_once(
            "this transaction is nested in another client's, so its writes are repeated whenever that one is retried"
        )
    outer.unfinished.append(_NESTED)
    return _run_nested(calls, call, new_waiter, outer)


def _run_new(calls: ClientCalls[Any], call: _Call, new_waiter: Callable[[], Waiter]) -> Steps[_Ending]:
    attempt = yield from TransactCall(calls, new_waiter).run(call)
    if attempt.error is not None and calls.executor.observer.is_tracing:
        tracing.current.get()[0].failed(attempt.error)
    return attempt.result, attempt.error


def _run_nested(calls: ClientCalls[Any], call: _Call, new_waiter: Callable[[], Waiter], outer: Scope) -> Steps[_Ending]:
    """Concurrent nested functions take turns, because nothing else would isolate them from each other."""
    queues, waiter = queues_of(calls.executor), new_waiter()
    try:
        if not queues.join(waiter, [outer]):
            yield WaitStep(waiter.wait, calls.timeout_s)
            if not queues.join(waiter, [outer]):
                raise Contended("a nested transaction timed out while it waited for another one; it wrote nothing")
        if outer.is_over:
            raise BadRequest("the enclosing transaction function has returned without waiting for this nested one")
        return (yield from call(outer.attempt))
    finally:
        try:
            queues.leave(waiter)
        finally:
            queues.leave(waiter)
        outer.unfinished.remove(_NESTED)


def _unwrap(ending: _Ending) -> Any:
    result, error = ending
    if error is not None:
        raise error
    return result
