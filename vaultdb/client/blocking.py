"""Client, the blocking and thread-safe client."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from decimal import Decimal
from functools import partial
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Self, TypeVar, overload

from vaultdb.client._batching.blocking_batcher import BlockingBatcher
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
from vaultdb.client._core.runtime import callbacks
from vaultdb.client._core.runtime.background import BackgroundRunner
from vaultdb.client._core.runtime.blocks import entered_once
from vaultdb.client._core.runtime.threads import ThreadEvent
from vaultdb.client._core.steps import Steps, run
from vaultdb.client._core.transactions import scopes
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.client.base import BaseClient, BaseScanIterator, BaseWatchIterator, V, exclusive, take_first
from vaultdb.client.batches import BatchBuilder
from vaultdb.client.changes import ChangeIterator
from vaultdb.client.codecs import Codec
from vaultdb.client.consumers import Consumer, Through, list_consumers, trim
from vaultdb.client.environment import whoami
from vaultdb.client.feeds import Feed
from vaultdb.client.locks import Lease, Lock, OnLost, acquire_lock
from vaultdb.client.mirrors import Mirror, MirrorState
from vaultdb.client.times import resolved
from vaultdb.client.transactions import Transaction, transact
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
L = TypeVar("L", bound=Lease)


class Client(BaseClient[V]):
    """A blocking client for a cluster. Threads can share one instance.

    Every write happens at most once: it is retried under the same id, on any node, until its outcome is known. All
    errors are from vaultdb.errors. After Undecided, a write may have happened, and after its subclass Incomplete, a
    part of it has. After Unreadable, it has happened, but a result cannot be decoded. After any other error, it has
    not happened. The operations of a batch fail independently, so check the `error` of each. A transaction with
    `once=False` is not retried if it may have happened.
    """

    _Pool = BlockingConnectionPool
    _Batcher = BlockingBatcher
    _current = staticmethod(threading.current_thread)

    @overload
    def using(self, *, read: Read | None = None, timeout_s: Duration | None = None) -> Client[V]: ...
    @overload
    def using(self, *, codec: Codec[W], read: Read | None = None, timeout_s: Duration | None = None) -> Client[W]: ...
    def using(
        self, *, codec: Codec[Any] | None = None, read: Read | None = None, timeout_s: Duration | None = None
    ) -> Client[Any]:
        """Return a client with different options that shares this client's connections:
        `client.using(codec=JSON).get(key)`.
        """
        return self._with_options(codec, read, timeout_s)

    def close(self) -> None:
        """Close the idle sessions and connections. Later calls open new ones."""
        try:
            self._run(self._calls.executor.close_sessions())
        finally:
            self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _call(self, steps: Steps[T], name: str) -> T:
        """Execute a call like `_run`, in a span with this name if the client is tracing."""
        observer = self._calls.executor.observer
        return self._run(observer.call(name, steps) if observer.is_tracing else steps)

    def _run(self, steps: Steps[T]) -> T:
        """Execute a call that is not part of a transaction function."""
        scopes.warn_if_inside(self._calls.executor)
        return self._execute(steps)

    def _execute(self, steps: Steps[T]) -> T:
        return run(steps, self._transport)

    # Reading.

    def ping(self) -> bool:
        """Return True once a node has accepted the token and has a quorum. Otherwise raise, as a read would."""
        return self._call(self._calls.ping(), "ping")

    def get(self, key: str, *, read: Read | None = None) -> V | None:
        """Return the value of a key, or None if the key does not exist."""
        request = self._calls.get(key, read)
        return self._calls.value(request, self._submit(request))

    def entry(self, key: str, *, read: Read | None = None) -> Entry[V]:
        """Return the value of a key together with its revision, which can be passed to a later write as
        `if_revision`.
        """
        request = self._calls.get(key, read, with_revision=True)
        return self._calls.entry(key, self._submit(request)[0])

    def get_many(self, keys: Iterable[str], *, read: Read | None = None) -> dict[str, V]:
        """Return the values of those keys that exist, by key. The keys are read independently; use `txn` to read
        several at one revision. Over HTTP, stale and bounded reads take one request per key.
        """
        request = self._calls.get_many(given := given_keys(keys), read)
        if not request.keys:
            return {}
        return self._calls.values(given, self._submit(request))

    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        reverse: bool = False, keys_only: Literal[False] = False, read: Read | None = None,
    ) -> ScanIterator[V]: ...  # fmt: skip
    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        reverse: bool = False, keys_only: bool, read: Read | None = None,
    ) -> ScanIterator[V | None]: ...  # fmt: skip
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
    ) -> ScanIterator[Any]:
        """Iterate over the entries of a range in key order, all as of one revision. The default range is all keys.

        Only one page is held in memory at a time. `end` is not included in the range. Together with a prefix, `start`
        and `end` must begin with it.
        """
        return ScanIterator(self, self._calls.pages(range_of(prefix, start, end), limit, reverse, keys_only, read))

    def snapshot(self, prefix: str | None = None, *, start: str = "", end: str = "") -> Snapshot[V]:
        """Read a whole range at one revision."""
        return self._call(self._calls.snapshot(range_of(prefix, start, end)), "snapshot")

    def watch(
        self,
        prefix: str | None = None,
        *,
        key: str | None = None,
        start: str = "",
        end: str = "",
        from_revision: int | None = None,
        conflate: bool = False,
    ) -> WatchIterator[V]:
        """Iterate over every change in a range, starting now or at `from_revision`. Events arrive in order and without
        duplicates or gaps, until the watch is closed.

        The watch is active when this returns, and resumes on another node if one fails. With `conflate`, a reader that
        falls behind gets only the latest state of each key. Raises Compacted if the next changes are no longer kept.

        A node also counts as failed if it lags or is silent for a second.
        """
        watcher = self._calls.follower(range_of(prefix, start, end), key, from_revision, conflate)
        self._call(watcher.open(), "watch")
        return WatchIterator(self, watcher)

    def mirror(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        on_change: Callable[[Event[V]], object] | None = None,
        max_staleness_s: Duration | None = None,
    ) -> Mirror[V]:
        """Return a read-only dictionary of a range that is kept up to date until it is closed or garbage-collected.

        `on_change` is called in another thread with each event, after the dictionary has been updated. With
        `max_staleness_s`, reading raises TooStale if the data may be older than that. A healthy cluster keeps a bound
        as low as 0.05 s.

        The client verifies that the mirror is fresh five times per `max_staleness_s`, and at least once a second. Each
        check takes a single read for all of the client's mirrors. With a bound below 5 s, the mirror watches the leader
        if the client has its address, because the leader applies each write first.
        """
        copy = MirrorState(self._calls, range_of(prefix, start, end), callbacks.for_blocking("on_change", on_change))
        self._call(copy.start(max_staleness_s), "mirror")
        runners = [BackgroundRunner(steps, self._transport, name) for name, steps in copy.background_work().items()]

        def stop() -> None:
            for runner in runners:
                runner.stop()

        try:
            for runner in runners:
                runner.start()
            return Mirror(copy, stop, max_staleness_s)
        except BaseException:
            stop()
            raise

    # History.

    def at(self, moment: Moment) -> HistoricalView[V]:
        """Return a read-only view of the store at an earlier revision or time: a datetime, or text such as "10:32".

        A naive datetime is in local time. One with a ZoneInfo is never ambiguous, because `fold` selects between the
        two occurrences of a time that a daylight saving change repeats.
        """
        return HistoricalView(self, moment)

    def history(self, key: str, *, limit: int | None = None, read: Read | None = None) -> History[V]:
        """Return the retained changes of a key, newest first."""
        return self._call(HistoryCalls(self._calls, read).history(key, limit), "history")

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
    ) -> ChangeIterator[V]:
        """Iterate over the changes in a range between two revisions or times, both inclusive, oldest first.

        The default is from the oldest change that is kept until now. If some are no longer kept, the iterator's
        `missing_before` says so. Its `write_csv` exports the changes.
        """
        pages = HistoryCalls(self._calls, read).changes(range_of(prefix, start, end), from_revision, to_revision, limit)
        return ChangeIterator(self, pages)

    def diff(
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
        return self._call(HistoryCalls(self._calls, read).diff(span, from_revision, to_revision), "diff")

    def preview_revert(self, prefix: str, *, to: Moment) -> RevertPreview[V]:
        """Return what `revert` would change, including the keys that had a ttl or a lease and would lose it."""
        return self._call(revert.preview(self._calls, prefix, to), "preview_revert")

    def revert(self, prefix: str | RevertPreview[Any], *, to: Moment | None = None) -> int | None:
        """Atomically restore the keys that begin with `prefix` to an earlier revision or time, or execute a preview.
        Return the new revision, or None if no key differs.

        Restored keys never expire. Raises Compacted if an old value is no longer kept, Conflict if a key has a ttl or a
        lease now, and PreconditionFailed if a key has changed since it was compared.
        """
        return self._call(revert.revert(self._calls, prefix, to), "revert")

    # Retention of history.

    def retention(self) -> list[RetentionRule]:
        """Return the rules that decide how much history is kept."""
        return self._call(retention.rules(self._calls), "retention")

    def set_retention(self, prefix: str, *, age_s: Duration | None = None, count: int | None = None) -> None:
        """From now on, keep the history of all keys that begin with `prefix`. `age_s` limits the age of the kept
        changes, and `count` their number per key. Without either, all are kept.
        """
        self._call(retention.set_rule(self._calls, prefix, age_s, count), "set_retention")

    def remove_retention(self, prefix: str) -> None:
        """Remove the rule for `prefix`. Raises NotFound if there is none."""
        self._call(retention.remove_rule(self._calls, prefix), "remove_retention")

    def purge(self, key: str) -> None:
        """Erase all earlier values of a key from its history. The current value stays."""
        self._call(retention.purge(self._calls, key), "purge")

    # Space.

    def usage(self, prefix: str = "", *, separator: str = "/", limit: int = 100, read: Read | None = None) -> Usage:
        """Count the keys under `prefix` and their bytes, and list the `limit` largest folders and keys directly below
        it. A folder consists of the keys that are equal up to the next `separator`.
        """
        return self._call(read_usage(self._calls, prefix, separator, limit, read), "usage")

    def disk_usage(self) -> DiskUsage:
        """Return the disk usage of whichever node answers, broken down by kind of data. The token needs the "metrics"
        permission.
        """
        return self._call(read_disk_usage(self._calls), "disk_usage")

    # Writing.

    def put(
        self, key: str, value: V, *, ttl_s: Duration | None = None, lease: Any = None, if_revision: int | None = None
    ) -> int:
        """Set a key, and return the revision. The key is deleted after `ttl_s`, or when its lease ends.

        With `if_revision`, the key is only set if its value has this revision (0: if the key does not exist). Otherwise
        raises PreconditionFailed, which has the current revision.
        """
        request = self._calls.put(key, value, ttl_s, lease, if_revision)
        revision: int = self._submit(request)
        return revision

    def put_many(self, values: Mapping[str, V], *, ttl_s: Duration | None = None, lease: Any = None) -> int:
        """Set all keys atomically, and return the revision."""
        return self._call(self._calls.put_many(values, ttl_s, lease), "put_many")

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Delete a key, and return whether it existed. `if_revision` works as for `put`."""
        request = Delete(key_of(key), revision_of(if_revision))
        return bool(self._submit(request))

    def delete_range(
        self, prefix: str | None = None, *, start: str = "", end: str = "", everything: bool = False
    ) -> int:
        """Delete a range, and return the number of keys deleted. Up to 10,000 keys are deleted per revision. Deleting
        all keys of the cluster requires `everything=True`. Raises Incomplete if it fails after deleting some keys.
        """
        return self._call(self._calls.delete_range(range_of(prefix, start, end), everything), "delete_range")

    @overload
    def increment(  # type: ignore[overload-overlap]
        self: Client[Decimal],
        key: str,
        by: int = 1,
        *,
        min: int | Decimal | None = UNBOUNDED,
        max: int | Decimal | None = UNBOUNDED,
    ) -> int | Decimal: ...
    @overload
    def increment(self, key: str, by: int = 1, *, min: int | None = UNBOUNDED, max: int | None = UNBOUNDED) -> int: ...
    @overload
    def increment(
        self, key: str, by: Decimal, *, min: int | Decimal | None = UNBOUNDED, max: int | Decimal | None = UNBOUNDED
    ) -> Decimal: ...
    def increment(self, key: str, by: Any = 1, *, min: Any = UNBOUNDED, max: Any = UNBOUNDED) -> int | Decimal:
        """Add `by` to a number, and return the sum. A missing key counts as 0. Raises OutOfRange if the sum would be
        outside `min` to `max`. With a decimal codec, an int can be added to a fraction, and the sum is a Decimal.
        """
        total: int | Decimal = self._submit(self._calls.increment(key, by, min, max))
        return total

    def txn(
        self,
        *compare: Comparison,
        then: Iterable[Operation] | Operation = (),
        otherwise: Iterable[Operation] | Operation = (),
        once: bool = True,
    ) -> Outcome:
        """Atomically execute `then` if every comparison holds, and `otherwise` if not.

        Example: `txn(Key("a").revision == 7, then=[Key("a").put(b"x"), Key("n").increment()])`.

        The values that the transaction reads may total 64 KiB. With `once=False` the limit is 4 MiB, but the
        transaction is then not retried if it may have happened.
        """
        return self._call(self._calls.txn(compare, then, otherwise, once), "txn")

    def transact(
        self, function: Callable[Concatenate[Transaction[V], P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run `function(tx, *args, **kwargs)` as one strictly serializable transaction, and return its result.

        The writes of `tx` are committed exactly once, or not at all if the function raises. If something that it has
        read changes meanwhile, the function runs again, so it should have no other side effects. Raises Contended if
        that continues until the timeout. A call from inside another function of this client joins that transaction.
        """
        result: T = transact(self, function, args, kwargs)
        return result

    @entered_once
    @contextmanager
    def feed(self, *, ttl_s: Duration | None = None, max_delay_s: Duration | None = None) -> Iterator[Feed[V]]:
        """Provide a feed for values of which only the latest matters, such as quotes. Its `put` returns at once, and
        another thread writes the values in batches. A key never goes back to an older value.

        A key is deleted `ttl_s` after its last write. A value that is older than `max_delay_s` or `ttl_s` is dropped
        instead of being sent or retried. The end of the `with` calls `flush`, except after Ctrl-C.
        """
        feed: Feed[V] = Feed(self, ttl_s, max_delay_s, ThreadEvent)
        sender = BackgroundRunner(feed._send_all(), self._transport, "vaultdb sends a feed")
        ending: BaseException | None = None
        try:
            sender.start()
            yield feed
        except BaseException as error:
            ending = error
            raise
        finally:
            try:
                self._execute(feed._leave(ending, sender.stop))
            finally:
                feed._close(sender.stop)

    # Tapes.

    def append(self, prefix: str, value: V, *, ttl_s: Duration | None = None) -> int:
        """Append a value to the tape (a sequence of numbered keys) under `prefix`, and return the new entry's number.
        The entry's key is the prefix followed by that number in 20 digits. The entry is deleted after `ttl_s`.
        """
        number: int = self._submit(self._calls.append(prefix, value, ttl_s))
        return number

    def last_number(self, prefix: str) -> int:
        """Return the number of the last entry that `append` added under `prefix`, even if it has been deleted, or 0 if
        nothing was ever appended.
        """
        return self._call(self._calls.last_number(prefix), "last_number")[0]

    def consume(
        self,
        prefix: str,
        name: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        owner: str | None = None,
    ) -> Consumer[V]:
        """Iterate over the entries of a tape (the numbered keys that `append` writes under `prefix`), starting after
        the stored position of the consumer `name`: first the stored entries, and then new ones as they are appended.

        Only `consumer.commit` stores the position. Only one process at a time reads under a name, so this waits until
        the active process closes its consumer, or for `ttl_s` after it dies. Raises Taken after `wait_s`. `consumers`
        reports the active process as `owner`.
        """
        return Consumer(self, prefix, name, ttl_s, wait_s, owner)

    def consumers(self, prefix: str | None = None) -> list[ConsumerStatus]:
        """Return the position and the lag of each consumer of the tape (a sequence of numbered keys) under `prefix`, or
        of all tapes.
        """
        return self._call(list_consumers(self._calls, prefix), "consumers")

    def trim(self, prefix: str, *, through: Through = None, force: bool = False) -> int:
        """Delete the entries of a tape that all its consumers have committed, and return how many were deleted. The
        newest entry is kept, and so are those after `through`. Raises Conflict if the tape has no consumers.

        With `force`, all entries up to and including `through` are deleted, regardless of consumers. Up to 1,000
        entries are deleted per revision. Raises Incomplete if it fails after deleting some.
        """
        return self._call(trim(self._calls, prefix, through, force), "trim")

    # Leases, locks and elections.

    @entered_once
    @contextmanager
    def batch(self) -> Iterator[BatchBuilder[V]]:
        """Collect operations, and send them together at the end of the `with`. Each succeeds or fails independently.

        Once every operation has its result, the first error is raised. If the `with` ends with an exception, nothing is
        sent. Use a transaction for operations that must be atomic.
        """
        operations = BatchBuilder(self._calls, partial(self._call, name="batch"))
        try:
            yield operations
        except BaseException as error:
            self._run(operations._leave(error))
            raise
        self._call(operations._leave(None), "batch")

    @entered_once
    @contextmanager
    def lease(self, ttl_s: Duration = 10.0, *, on_lost: OnLost | None = None) -> Iterator[Lease]:
        """Create a lease, and keep it alive until the end of the `with`. Keys that were put with it are deleted then,
        or about `ttl_s` after this process dies, and later if the cluster has no leader. `on_lost` is called in
        another thread if the lease is lost.
        """
        lease = self._new_lease(Lease, ttl_s, callbacks.for_blocking("on_lost", on_lost))
        return self._keep_alive(lease, lease._acquire(self._calls), "lease")

    @entered_once
    @contextmanager
    def lock(
        self,
        name: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        owner: str | None = None,
        on_lost: OnLost | None = None,
    ) -> Iterator[Lock]:
        """Acquire an exclusive lock for the duration of the `with`. Raises Taken if it is not free within `wait_s`.

        Others can acquire the lock `ttl_s` after this process dies or is cut off, so compare `lock.held` in each
        transaction that the lock protects. `owner` is stored in the key `lock/<name>`, where others can read it.
        """
        lock = self._new_lease(Lock, ttl_s, callbacks.for_blocking("on_lost", on_lost))
        return self._keep_alive(lock, acquire_lock(lock, self._calls, name, owner or whoami(), wait_s), "lock")

    @entered_once
    @contextmanager
    def elect(
        self,
        name: str,
        candidate: str,
        *,
        ttl_s: Duration = 10.0,
        wait_s: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Iterator[Lock]:
        """Wait until `candidate` is elected leader, and step down at the end of the `with`. The lock's token serves as
        the leader's term.

        The key `lock/election/<name>` contains the name of the leader. Others can read or watch it.
        """
        lock = self._new_lease(Lock, ttl_s, callbacks.for_blocking("on_lost", on_lost))
        steps = acquire_lock(lock, self._calls, f"election/{formatted(name)}", candidate, wait_s)
        return self._keep_alive(lock, steps, "elect")

    def _keep_alive(self, lease: L, acquisition: Steps[None], name: str) -> Iterator[L]:
        """Acquire a lease, and renew it for as long as this generator is suspended."""
        keeper = None
        try:
            self._call(acquisition, name)
            keeper = BackgroundRunner(lease._keep_renewing(), self._transport, f"vaultdb keeps {lease}")
            keeper.start()
            ending: BaseException | None = None
            try:
                yield lease
            except BaseException as error:
                ending = error
                raise
            finally:
                keeper.stop()
                self._execute(self._calls.executor.observer.call("release", lease._leave(ending)))
        except BaseException as error:
            lease._abandon(error)
            if keeper is not None:
                keeper.stop()
            raise

    def _release(self, lease: Lease, steps: Steps[None]) -> None:
        try:
            self._call(steps, "release")
        except BaseException as error:
            lease._abandon(error)
            raise


class HistoricalView(Generic[V]):
    """Reads keys as they were at an earlier revision. Raises Compacted if that state is no longer kept; the error's
    `about["oldest_revision"]` is the oldest one available.
    """

    def __init__(self, client: Client[V], moment: Moment) -> None:
        self._client = client
        self._moment = resolved(moment)

    def get(self, key: str) -> V | None:
        """Return the value of a key, or None if the key did not exist."""
        return self.entry(key).value

    def entry(self, key: str) -> Entry[V]:
        """Return the value of a key together with its revision."""
        return self._client._call(HistoryCalls(self._client._calls).entry(key, self._moment), "entry")

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the values of those keys that existed, all at one revision. This takes one request per key."""
        return self._client._call(HistoryCalls(self._client._calls).values(keys, self._moment), "get_many")

    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        keys_only: Literal[False] = False,
    ) -> ScanIterator[V]: ...  # fmt: skip
    @overload
    def scan(
        self, prefix: str | None = None, *, start: str = "", end: str = "", limit: int | None = None,
        keys_only: bool,
    ) -> ScanIterator[V | None]: ...  # fmt: skip
    def scan(
        self,
        prefix: str | None = None,
        *,
        start: str = "",
        end: str = "",
        limit: int | None = None,
        keys_only: bool = False,
    ) -> ScanIterator[Any]:
        """Iterate over the entries of a range in key order. The scan survives the failure of a node."""
        span = range_of(prefix, start, end)
        return ScanIterator(self._client, HistoryCalls(self._client._calls).pages(span, self._moment, limit, keys_only))


class ScanIterator(BaseScanIterator[V]):
    """The iterator that `scan` returns."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ExistingEntry[V]:
        while not self._rows:
            if self._pages.is_exhausted:
                raise StopIteration
            self._client._call(self._fetch(), "scan")
        return take_first(self._rows, self._decode)


class WatchIterator(BaseWatchIterator[V]):
    """The iterator and context manager that `watch` returns."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[V]:
        with exclusive(self._reading):
            while self._needs_events():
                self._client._run(self._watcher.read_into(self._received))
        return self._next(StopIteration)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
