"""AsyncClient, the client for asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from functools import partial
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Self, TypeVar, overload

from vaultdb.client._batching.async_batcher import AsyncBatcher
from vaultdb.client._batching.task_order import count_call, starts_when_called, until_awaited
from vaultdb.client._core.calls import range_of, revision_of
from vaultdb.client._core.requests import (
    UNBOUNDED,
    Comparison,
    Delete,
    Duration,
    Operation,
    Read,
    formatted,
    given_keys,
    key_of,
)
from vaultdb.client._core.revisions import retention, revert
from vaultdb.client._core.revisions.history import HistoryCalls, Moment
from vaultdb.client._core.runtime import callbacks, event_loops
from vaultdb.client._core.runtime.blocks import entered_once, is_interrupted
from vaultdb.client._core.steps import Steps, run_async
from vaultdb.client._core.transactions import scopes
from vaultdb.client._transport.async_connections import AsyncConnectionPool
from vaultdb.client.base import BaseClient, BaseScanIterator, BaseWatchIterator, V, exclusive, take_first
from vaultdb.client.batches import BatchBuilder
from vaultdb.client.changes import AsyncChangeIterator
from vaultdb.client.codecs import Codec
from vaultdb.client.consumers import AsyncConsumer, Through, list_consumers, trim
from vaultdb.client.environment import whoami
from vaultdb.client.feeds import AsyncFeed
from vaultdb.client.locks import Lease, Lock, OnLost, acquire_lock
from vaultdb.client.mirrors import AsyncMirror, MirrorState
from vaultdb.client.times import resolved
from vaultdb.client.transactions import AsyncTransaction, transact_async
from vaultdb.client.usage import DiskUsage, Usage, read_disk_usage, read_usage
from vaultdb.client.values import (
    ConsumerStatus,
    Difference,
    Entry,
    Event,
    ExistingEntry,
    History,
    Outcome,
    RetentionRule,
    RevertPreview,
    Snapshot,
)

W = TypeVar("W")
T = TypeVar("T")
P = ParamSpec("P")


class AsyncClient(BaseClient[V]):
    """The asyncio version of Client, whose methods are documented in more detail.

    Concurrent calls are batched automatically. An instance can be used in several event loops one after another, as in
    notebooks.

    Exceptions in callbacks go to the event loop's exception handler, whereas Client uses `threading.excepthook`.
    """

    _Pool = AsyncConnectionPool
    _Batcher = AsyncBatcher
    _current = staticmethod(asyncio.current_task)

    @overload
    def using(self, *, read: Read | None = None, timeout_s: Duration | None = None) -> AsyncClient[V]: ...
    @overload
    def using(
        self, *, codec: Codec[W], read: Read | None = None, timeout_s: Duration | None = None
    ) -> AsyncClient[W]: ...
    def using(
        self, *, codec: Codec[Any] | None = None, read: Read | None = None, timeout_s: Duration | None = None
    ) -> AsyncClient[Any]:
        """Return a client with different options that shares this client's connections."""
        return self._with_options(codec, read, timeout_s)

    async def close(self) -> None:
        """Close the idle sessions and connections. Later calls open new ones."""
        try:
            await self._run(self._calls.executor.close_sessions())
        finally:
            await self._transport.close()

    async def __aenter__(self) -> Self:
        count_call()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _call(self, steps: Steps[T], name: str) -> Awaitable[T]:
        """Execute a call like `_run`, in a span with this name if the client is tracing."""
        observer = self._calls.executor.observer
        return self._run(observer.call(name, steps) if observer.is_tracing else steps)

    async def _run(self, steps: Steps[T]) -> T:
        """Execute a call that is not part of a transaction function."""
        scopes.warn_if_inside(self._calls.executor)
        return await self._execute(steps)

    async def _execute(self, steps: Steps[T]) -> T:
        return await run_async(steps, self._transport)

    # Reading.

    async def ping(self) -> bool:
        """Return True once a node has accepted the token and has a quorum. Otherwise raise, as a read would."""
        return await self._call(self._calls.ping(), "ping")

    async def get(self, key: str, *, read: Read | None = None) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        request = self._calls.get(key, read)
        return self._calls.value(request, await self._submit(request))

    async def entry(self, key: str, *, read: Read | None = None) -> Entry[V]:
        """Return the value of a key together with its revision."""
        request = self._calls.get(key, read, with_revision=True)
        (found,) = await self._submit(request)
        return self._calls.entry(key, found)

    async def get_many(self, keys: Iterable[str], *, read: Read | None = None) -> dict[str, V]:
        """Return the values of those keys that exist, by key."""
        request = self._calls.get_many(given := given_keys(keys), read)
        if not request.keys:
            return {}
        return self._calls.values(given, await self._submit(request))

    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        reverse: bool = False, keys_only: Literal[False] = False, read: Read | None = None,
    ) -> AsyncScanIterator[V]: ...  # fmt: skip
    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        reverse: bool = False, keys_only: bool, read: Read | None = None,
    ) -> AsyncScanIterator[V | None]: ...  # fmt: skip
    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        read: Read | None = None,
    ) -> AsyncScanIterator[Any]:
        """Iterate over the entries of a range in key order, all as of one revision."""
        return AsyncScanIterator(self, self._calls.pages(range_of(prefix, start, end), limit, reverse, keys_only, read))

    async def snapshot(self, prefix: str | None = None, *, start: str = "", end: str = "") -> Snapshot[V]:
        """Read a whole range at one revision."""
        return await self._call(self._calls.snapshot(range_of(prefix, start, end)), "snapshot")

    def watch(
        self,
        prefix: str | None = None,
        *,
        key: str | None = None,
        start: str = "",
        end: str = "",
        from_revision: int | None = None,
        conflate: bool = False,
    ) -> AsyncWatchIterator[V]:
        """Iterate over every change in a range, in order and without duplicates or gaps, until the watch is closed.

        The watch starts on entering `async with`, or else when the first event is requested. With `conflate`, a reader
        that falls behind gets only the latest state of each key.
        """
        watcher = self._calls.follower(range_of(prefix, start, end), key, from_revision, conflate)
        return AsyncWatchIterator(self, watcher)

    @entered_once
    @asynccontextmanager
    async def mirror(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        on_change: Callable[[Event[V]], object] | None = None,
        max_staleness_s: Duration | None = None,
    ) -> AsyncIterator[AsyncMirror[V]]:
        """Provide a read-only dictionary of a range that is kept up to date.

        `on_change` is called in the event loop. If it is asynchronous, it is awaited before the next change is applied,
        and cancelled at the end of the `with`.
        """
        on_change = callbacks.for_async("on_change", on_change)
        copy = MirrorState(self._calls, range_of(prefix, start, end), on_change, self._current)
        await self._call(copy.start(max_staleness_s), "mirror")
        tasks = [event_loops.start(self._execute(steps), name) for name, steps in copy.background_work().items()]
        tasks[0].add_done_callback(lambda _: copy.end())  # It may be cancelled before it starts.

        def cancel() -> None:
            for task in tasks:
                task.cancel()

        def stop() -> None:
            with suppress(RuntimeError):  # The loop is closed.
                tasks[0].get_loop().call_soon_threadsafe(cancel)

        mirror = AsyncMirror(copy, stop, max_staleness_s)  # Without this reference it could be collected, and stop.
        try:
            yield mirror
        finally:
            cancel()
            mirror.close()

    # History.

    def at(self, moment: Moment) -> AsyncHistoricalView[V]:
        """Return a read-only view of the store at an earlier revision or time: a datetime, or text such as "10:32"."""
        return AsyncHistoricalView(self, moment)

    async def history(self, key: str, *, limit: int | None = None, read: Read | None = None) -> History[V]:
        """Return the retained changes of a key, newest first."""
        return await self._call(HistoryCalls(self._calls, read).history(key, limit), "history")

    def changes(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        from_revision: Moment | None = None,
        to_revision: Moment | None = None,
        limit: int | None = None,
        read: Read | None = None,
    ) -> AsyncChangeIterator[V]:
        """Iterate over the changes in a range between two revisions or times, both inclusive, oldest first."""
        pages = HistoryCalls(self._calls, read).changes(range_of(prefix, start, end), from_revision, to_revision, limit)
        return AsyncChangeIterator(self, pages)

    async def diff(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        from_revision: Moment,
        to_revision: Moment | None = None,
        read: Read | None = None,
    ) -> list[Difference[V]]:
        """Return the keys of a range that differ between two revisions or times, in key order. `to_revision` defaults
        to the current revision.
        """
        span = range_of(prefix, start, end)
        return await self._call(HistoryCalls(self._calls, read).diff(span, from_revision, to_revision), "diff")

    async def preview_revert(self, prefix: str, *, to: Moment) -> RevertPreview[V]:
        """Return what `revert` would change, including the keys that had a ttl or a lease and would lose it."""
        return await self._call(revert.preview(self._calls, prefix, to), "preview_revert")

    @starts_when_called
    async def revert(self, prefix: str | RevertPreview[Any], *, to: Moment | None = None) -> int | None:
        """Atomically restore the keys that begin with `prefix` to an earlier revision or time, or execute a preview.
        Return the new revision, or None if no key differs.
        """
        await until_awaited()
        return await self._call(revert.revert(self._calls, prefix, to), "revert")

    # Retention of history.

    async def retention(self) -> list[RetentionRule]:
        """Return the rules that decide how much history is kept."""
        return await self._call(retention.rules(self._calls), "retention")

    async def set_retention(self, prefix: str, *, age_s: Duration | None = None, count: int | None = None) -> None:
        """From now on, keep the history of all keys that begin with `prefix`. `age_s` limits the age of the kept
        changes, and `count` their number per key. Without either, all are kept.
        """
        await self._call(retention.set_rule(self._calls, prefix, age_s, count), "set_retention")

    async def remove_retention(self, prefix: str) -> None:
        """Remove the rule for `prefix`. Raises NotFound if there is none."""
        await self._call(retention.remove_rule(self._calls, prefix), "remove_retention")

    async def purge(self, key: str) -> None:
        """Erase all earlier values of a key from its history. The current value stays."""
        await self._call(retention.purge(self._calls, key), "purge")

    # Space.

    async def usage(
        self, prefix: str = "", *, separator: str = "/", limit: int = 100, read: Read | None = None
    ) -> Usage:
        """Count the keys under `prefix` and their bytes, and list the `limit` largest folders and keys directly below
        it. A folder consists of the keys that are equal up to the next `separator`.
        """
        return await self._call(read_usage(self._calls, prefix, separator, limit, read), "usage")

    async def disk_usage(self) -> DiskUsage:
        """Return the disk usage of whichever node answers, broken down by kind of data. The token needs the "metrics"
        permission.
        """
        return await self._call(read_disk_usage(self._calls), "disk_usage")

    # Writing.

    @starts_when_called
    async def put(
        self, key: str, value: V, *, ttl_s: Duration | None = None, lease: Any = None, if_revision: int | None = None
    ) -> int:
        """Set a key, and return the revision."""
        request = self._calls.put(key, value, ttl_s, lease, if_revision)
        await until_awaited()
        revision: int = await self._submit(request)
        return revision

    @starts_when_called
    async def put_many(self, values: Mapping[str, V], *, ttl_s: Duration | None = None, lease: Any = None) -> int:
        """Set all keys or none, and return their common revision."""
        steps = self._calls.put_many(values, ttl_s, lease)
        await until_awaited()
        return await self._call(steps, "put_many")

    @starts_when_called
    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Delete a key, and return whether it existed."""
        request = Delete(key_of(key), revision_of(if_revision))
        await until_awaited()
        return bool(await self._submit(request))

    @starts_when_called
    async def delete_range(
        self, prefix: str | None = None, *, start: str = "", end: str = "", everything: bool = False
    ) -> int:
        """Delete a range, and return the number of keys deleted."""
        await until_awaited()
        return await self._call(self._calls.delete_range(range_of(prefix, start, end), everything), "delete_range")

    @overload
    async def increment(  # type: ignore[overload-overlap]
        self: AsyncClient[Decimal],
        key: str,
        by: int = 1,
        *,
        min: int | Decimal | None = UNBOUNDED,
        max: int | Decimal | None = UNBOUNDED,
    ) -> int | Decimal: ...
    @overload
    async def increment(
        self, key: str, by: int = 1, *, min: int | None = UNBOUNDED, max: int | None = UNBOUNDED
    ) -> int: ...
    @overload
    async def increment(
        self, key: str, by: Decimal, *, min: int | Decimal | None = UNBOUNDED, max: int | Decimal | None = UNBOUNDED
    ) -> Decimal: ...
    @starts_when_called
    async def increment(self, key: str, by: Any = 1, *, min: Any = UNBOUNDED, max: Any = UNBOUNDED) -> int | Decimal:
        """Add `by` to a number, and return the sum. A missing key counts as 0."""
        await until_awaited()
        total: int | Decimal = await self._submit(self._calls.increment(key, by, min, max))
        return total

    @starts_when_called
    async def txn(
        self,
        *compare: Comparison,
        then: Iterable[Operation] | Operation = (),
        otherwise: Iterable[Operation] | Operation = (),
        once: bool = True,
    ) -> Outcome:
        """Atomically execute `then` if every comparison holds, and `otherwise` if not."""
        steps = self._calls.txn(compare, then, otherwise, once)
        await until_awaited()
        return await self._call(steps, "txn")

    @overload
    async def transact(
        self,
        function: Callable[Concatenate[AsyncTransaction[V], P], Awaitable[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T: ...
    @overload
    async def transact(
        self, function: Callable[Concatenate[AsyncTransaction[V], P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @starts_when_called
    async def transact(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Run `function(tx, *args, **kwargs)`, which may be asynchronous, as one transaction, and return its result."""
        return await transact_async(self, function, args, kwargs)

    @entered_once
    @asynccontextmanager
    async def feed(
        self, *, ttl_s: Duration | None = None, max_delay_s: Duration | None = None
    ) -> AsyncIterator[AsyncFeed[V]]:
        """Provide a feed for values of which only the latest matters. Its `put` is not awaited, and another task writes
        the values in batches. The end of the `with` awaits `flush`, unless the task is cancelled.
        """
        feed: AsyncFeed[V] = AsyncFeed(self, ttl_s, max_delay_s, event_loops.LoopEvent)
        sender = event_loops.start(self._execute(feed._send_all()), "vaultdb sends a feed")
        try:
            yield feed
        except BaseException as error:
            await self._execute(feed._leave(error, sender.cancel))
            raise
        await self._execute(feed._leave(None, sender.cancel))

    # Tapes.

    @starts_when_called
    async def append(self, prefix: str, value: V, *, ttl_s: Duration | None = None) -> int:
        """Append a value to the tape (a sequence of numbered keys) under `prefix`, and return the new entry's
        number.
        """
        request = self._calls.append(prefix, value, ttl_s)
        await until_awaited()
        number: int = await self._submit(request)
        return number

    async def last_number(self, prefix: str) -> int:
        """Return the number of the last entry that `append` added under `prefix`, even if it has been deleted, or 0 if
        nothing was ever appended.
        """
        return (await self._call(self._calls.last_number(prefix), "last_number"))[0]

    def consume(
        self,
        prefix: str,
        name: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        owner: str | None = None,
    ) -> AsyncConsumer[V]:
        """Iterate over the entries of a tape (the numbered keys that `append` writes under `prefix`), starting after
        the stored position of the consumer `name`.

        Only one process at a time reads under that name. Only `consumer.commit` stores the position.
        """
        return AsyncConsumer(self, prefix, name, ttl_s, wait_s, owner)

    async def consumers(self, prefix: str | None = None) -> list[ConsumerStatus]:
        """Return the position and the lag of each consumer of the tape (a sequence of numbered keys) under `prefix`, or
        of all tapes.
        """
        return await self._call(list_consumers(self._calls, prefix), "consumers")

    async def trim(self, prefix: str, *, through: Through = None, force: bool = False) -> int:
        """Delete the entries of a tape that all its consumers have committed, and return how many were deleted."""
        return await self._call(trim(self._calls, prefix, through, force), "trim")

    # Leases, locks and elections.

    @entered_once
    @asynccontextmanager
    async def batch(self) -> AsyncIterator[BatchBuilder[V]]:
        """Collect operations, and send them together at the end of the `with`. Each succeeds or fails independently."""
        operations = BatchBuilder(self._calls, partial(self._call, name="batch"))
        try:
            yield operations
        except BaseException as error:
            await self._run(operations._leave(error))
            raise
        await self._call(operations._leave(None), "batch")

    @entered_once
    @asynccontextmanager
    async def lease(self, ttl_s: Duration = 10.0, *, on_lost: OnLost | None = None) -> AsyncIterator[Lease]:
        """Create a lease, and keep it alive until the end of the `with`.

        `on_lost` is called in the event loop, and awaited if it is asynchronous. The end of the `with` does not cancel
        it, but waits for it for up to `ttl_s` unless the task is cancelled.
        """
        lease = self._new_lease(Lease, ttl_s, callbacks.for_async("on_lost", on_lost))
        async with self._keep_alive(lease, lease._acquire(self._calls), "lease"):
            yield lease

    @entered_once
    @asynccontextmanager
    async def lock(
        self,
        name: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        owner: str | None = None,
        on_lost: OnLost | None = None,
    ) -> AsyncIterator[Lock]:
        """Acquire an exclusive lock for the duration of the `with`. Raises Taken if it is not free within `wait_s`."""
        lock = self._new_lease(Lock, ttl_s, callbacks.for_async("on_lost", on_lost))
        steps = acquire_lock(lock, self._calls, name, owner or whoami(), wait_s, self._current)
        async with self._keep_alive(lock, steps, "lock"):
            yield lock

    @entered_once
    @asynccontextmanager
    async def elect(
        self,
        name: str,
        candidate: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> AsyncIterator[Lock]:
        """Wait until `candidate` is elected leader, and step down at the end of the `with`."""
        lock = self._new_lease(Lock, ttl_s, callbacks.for_async("on_lost", on_lost))
        steps = acquire_lock(lock, self._calls, f"election/{formatted(name)}", candidate, wait_s, self._current)
        async with self._keep_alive(lock, steps, "elect"):
            yield lock

    @asynccontextmanager
    async def _keep_alive(self, lease: Lease, acquisition: Steps[None], name: str) -> AsyncIterator[None]:
        """Acquire a lease, and renew it until the end of the `with`."""
        try:
            await self._call(acquisition, name)
            keeper = event_loops.start(self._execute(lease._keep_renewing()), f"vaultdb keeps {lease}")
            ending: BaseException | None = None
            try:
                yield
            except BaseException as error:
                ending = error
                raise
            finally:
                if not lease._is_lost:
                    keeper.cancel()
                    await self._execute(self._calls.executor.observer.call("release", lease._leave(ending)))
                elif not is_interrupted(ending):  # `on_lost` may have cancelled this task, and now be waiting for it.
                    await asyncio.wait([keeper], timeout=lease.ttl_s)
        except BaseException as error:
            lease._abandon(error)
            raise

    async def _release(self, lease: Lease, steps: Steps[None]) -> None:
        try:
            await self._call(steps, "release")
        except BaseException as error:
            lease._abandon(error)
            raise


class AsyncHistoricalView(Generic[V]):
    """Reads keys as they were at an earlier revision. Raises Compacted if that state is no longer kept; the error's
    `about["oldest_revision"]` is the oldest one available.
    """

    def __init__(self, client: AsyncClient[V], moment: Moment) -> None:
        self._client = client
        self._moment = resolved(moment)

    async def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key did not exist."""
        return (await self.entry(key)).value

    async def entry(self, key: str) -> Entry[V]:
        """Return the value of a key together with its revision."""
        return await self._client._call(HistoryCalls(self._client._calls).entry(key, self._moment), "entry")

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that existed, all at one revision. This takes one request per key."""
        return await self._client._call(HistoryCalls(self._client._calls).values(keys, self._moment), "get_many")

    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        keys_only: Literal[False] = False,
    ) -> AsyncScanIterator[V]: ...  # fmt: skip
    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        keys_only: bool,
    ) -> AsyncScanIterator[V | None]: ...  # fmt: skip
    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        keys_only: bool = False,
    ) -> AsyncScanIterator[Any]:
        """Iterate over the entries of a range in key order. The scan survives the failure of a node."""
        span = range_of(prefix, start, end)
        return AsyncScanIterator(
            self._client, HistoryCalls(self._client._calls).pages(span, self._moment, limit, keys_only)
        )


class AsyncScanIterator(BaseScanIterator[V]):
    """The asynchronous iterator that `scan` returns."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ExistingEntry[V]:
        while not self._rows:
            if self._pages.is_exhausted:
                raise StopAsyncIteration
            await self._client._call(self._fetch(), "scan")
        return take_first(self._rows, self._decode)


class AsyncWatchIterator(BaseWatchIterator[V]):
    """The asynchronous iterator and context manager that `watch` returns. No event is lost if `anext` times out."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event[V]:
        with exclusive(self._reading):
            while self._needs_events():
                await self._client._run(self._watcher.read_into(self._received))
        return self._next(StopAsyncIteration)

    async def __aenter__(self) -> Self:
        await self._client._call(self._watcher.open(), "watch")
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
