"""Feeds, which write the latest value of each key in the background. This module does no I/O.

A feed has one batch in flight at a time, as an ordinary write of the client's session. If the batch fails, its values
go back to the front of the queue, unless newer ones have replaced them. Before the feed sends anything else, it fences
the failed batch (_core/sending/sessions.py), so that batch cannot overwrite a later value. It also waits until the
cluster is available, because a node without a leader would hold the next batch while its values grow old.
"""

from __future__ import annotations

import atexit
import threading
from collections import ChainMap
from collections.abc import Callable
from copy import copy
from itertools import islice
from math import inf
from typing import Any, Generic
from weakref import WeakSet

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import CheckHealth, Delete, Duration, PutMany, Txn, key_of, seconds_of
from vaultdb.client._core.runtime import blocks, forks, retry_log
from vaultdb.client._core.sending.executor import BACKOFF_S_MIN
from vaultdb.client._core.steps import SleepStep, Steps, WaitStep
from vaultdb.client._core.transactions import scopes
from vaultdb.client._core.transactions.turns import Waiter
from vaultdb.client.base import V
from vaultdb.client.expressions import ttl_ms_of
from vaultdb.errors import Lost, TooLarge, Unavailable, Undecided, Unknown, Untrusted, VaultError
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

_BATCH_KEYS_MAX = 1_000
_BATCH_BYTES_MAX = limits.VALUE_BYTES_MAX
_RETRY_NS = 3 * NS_PER_S
"""How long a batch is retried although there are newer values for its keys."""
_MARGIN_NS = 5 * NS_PER_MS
"""A value that is this close to its deadline is dropped, because it would make its whole batch overdue."""
_IDLE_S = 1.0
"""How often an idle feed checks its queue, because an interrupt in `put` may have lost its wake-up."""
_CLOSED = "the feed is closed; use it only inside its `with` block"

_Update = tuple[int, int, bytes | None, bool]
"""The number of puts that preceded the key's entry into the queue, the time and the value of its latest put, and
whether that put has replaced a deletion. A deletion is a put of None.
"""


def _replace(earlier: _Update, later: _Update) -> _Update:
    place, _, earlier_data, was_deleted = earlier
    _, put_ns, data, is_deleted = later
    return place, put_ns, data, earlier_data is None or was_deleted or is_deleted


class BaseFeed(blocks.Uncopyable, Generic[V]):
    """The logic that Feed and AsyncFeed share. Each put or deletion is counted in exactly one of `pending`, `written`,
    `replaced` and `dropped`.
    """

    def __init__(
        self, client: Any, ttl_s: Duration | None, max_delay_s: Duration | None, new_waiter: Callable[[], Waiter]
    ) -> None:
        self.written = 0
        """The number of values that are known to be committed."""
        self.replaced = 0
        """The number of values that a newer value of the same key has replaced."""
        self.dropped = 0
        """The number of values that were given up because they were older than `max_delay_s` or `ttl_s`."""
        self._client = client
        self._calls: ClientCalls[V] = client._calls
        self._executor = self._calls.executor
        self._ttl_ms = ttl_ms_of(ttl_s)
        self._max_delay_ns = inf if max_delay_s is None else seconds_of("max_delay_s", max_delay_s) * NS_PER_S
        self._max_delay_ns = min(self._max_delay_ns, (self._ttl_ms or inf) * NS_PER_MS)
        self._batch_keys_max = _BATCH_KEYS_MAX
        self._now_ns = self._executor.proofs.now_ns  # In tests, this clock follows `MemoryNode.advance`.
        self._new_waiter = new_waiter
        self._process = forks.process()
        self._lock = threading.RLock()
        self._queue: dict[str, _Update] = {}
        """The unsent values. A key keeps its place when its value is replaced, so that no key starves."""
        self._batch: dict[str, _Update] = {}
        """The values that are being sent."""
        self._puts = 0
        self._settled = 0
        """The number of initial puts that are committed, or can no longer take effect."""
        self._revision = 0
        self._idle_sender: Waiter | None = None
        self._flushes: dict[Waiter, int] = {}
        """For each waiting call of `flush`, the number of puts that preceded it."""
        self._failure: VaultError | None = None
        """The latest temporary error since the last commit."""
        self._error: VaultError | None = None
        """The error that has stopped the feed."""
        self._is_closed = self._has_warned = False
        _feeds.add(self)

    def __repr__(self) -> str:
        counts = ", ".join(f"{getattr(self, name):,} {name}" for name in ("pending", "written", "replaced", "dropped"))
        return f"<Feed: {counts}>"

    @property
    def pending(self) -> int:
        """The number of values that are unsent or in flight."""
        with self._lock:
            return self._puts - self.written - self.replaced - self.dropped

    def put(self, key: str, value: V) -> None:
        """Encode a value and queue it, in place of the key's unsent value. This never waits for the cluster, and may be
        called from any thread.

        Raises BadRequest or TooLarge for an invalid key or value, which does not affect the feed. Raises the permanent
        error that has stopped the feed, if there is one, and Lost after the end of the `with` or after a fork.
        """
        self._enqueue(key_of(key), self._calls.encode(value))

    def delete(self, key: str) -> None:
        """Queue the deletion of a key, in place of its unsent value. This works like `put`, except that a deletion is
        never dropped because of its age.
        """
        self._enqueue(key_of(key), None)

    def _enqueue(self, key: str, data: bytes | None) -> None:
        scopes.warn_if_inside(self._executor)
        self._check()
        with self._lock:
            if self._is_closed:
                raise Lost(_CLOSED)
            earlier = self._queue.get(key)
            update = self._puts, self._now_ns(), data, False
            update = _replace(earlier, update) if earlier else update
            self.replaced += key in self._queue  # A signal handler may just have added it.
            self._queue[key] = update
            self._puts += 1
            if self._idle_sender is not None:
                self._wake_sender()

    def _check(self) -> None:
        if self._process != forks.process():
            raise Lost("a feed cannot be used after a fork; create a new one in the child process")
        if self._error is not None:
            raise copy(self._error) from self._error

    def _wake_sender(self) -> None:
        sender, self._idle_sender = self._idle_sender, None
        if sender is not None:
            sender.set()

    def _flush(self, timeout_s: Duration | None) -> Steps[int]:
        timeout_s = self._calls.timeout_s if timeout_s is None else seconds_of("timeout_s", timeout_s)
        self._check()
        if self._settled < self._puts:
            self._executor.check_may_wait("flush()", self._lock, ChainMap(self._queue, self._batch))
        waiter, puts = self._new_waiter(), self._puts
        self._flushes[waiter] = puts
        try:
            self._wake_flushes()
            yield WaitStep(waiter.wait, min(timeout_s, threading.TIMEOUT_MAX))
        finally:
            del self._flushes[waiter]
        if self._settled < puts:
            self._check()
            reason = f" ({self._failure})" if self._failure else ""
            raise Undecided(
                f"the feed's pending writes were not confirmed within {timeout_s:g} s, but may still be applied{reason}"
            )
        return self._revision

    def _wake_flushes(self) -> None:
        for waiter, puts in self._flushes.copy().items():
            if puts <= self._settled or self._error is not None:
                waiter.set()

    def _leave(self, error: BaseException | None, stop_sender: Callable[[], object]) -> Steps[None]:
        """Refuse further puts, flush unless `error` is an interruption, and end `_send_all`. In a forked child, this
        does nothing.
        """
        if self._process != forks.process():
            return
        with self._lock:
            self._is_closed = True
        try:
            if not blocks.is_interrupted(error):
                yield from self._flush(None)
        finally:
            self._close(stop_sender)

    def _close(self, stop_sender: Callable[[], object]) -> None:
        """Discard what has not been sent. This can be interrupted and repeated."""
        if self._process == forks.process():
            self._stop(Lost(_CLOSED))
            self._warn_of_loss("a feed was closed")
            stop_sender()

    def _warn_of_loss(self, cause: str) -> None:
        if self._process == forks.process() and not self._has_warned and (pending := self.pending):
            retry_log.warn("%s, and has discarded its unconfirmed values (%d)", cause, pending)
            self._has_warned = True

    def _stop(self, error: VaultError) -> None:
        self._error = self._error or error
        self._wake_sender()
        self._wake_flushes()

    # The background thread or task.

    def _send_all(self) -> Steps[None]:
        """Send batches until the feed is closed or a permanent error occurs."""
        self._executor.prefer_leader()
        try:
            while self._error is None:
                with self._lock:
                    batch = self._batch = self._take_batch()
                    self._settled = next(iter(batch.values()))[0] if batch else self._puts
                    self._idle_sender = idle = None if batch else self._new_waiter()
                self._wake_flushes()
                if idle is None:
                    yield from self._send(batch)
                else:
                    self._batch_keys_max = _BATCH_KEYS_MAX
                    yield WaitStep(idle.wait, _IDLE_S)
        except VaultError as error:
            self._stop(error)
        finally:
            if self._process == forks.process():
                self._stop(Lost("the feed has stopped, because its background thread or task has ended"))

    def _take_batch(self) -> dict[str, _Update]:
        batch: dict[str, _Update] = {}
        size = 0
        for key in [*islice(self._queue, self._batch_keys_max)]:
            size += len(key.encode()) + len(self._queue[key][2] or b"")
            if batch and size > _BATCH_BYTES_MAX:
                break
            batch[key] = self._queue.pop(key)
        return batch

    def _send(self, batch: dict[str, _Update]) -> Steps[None]:
        """Write a batch after the client's earlier writes to its keys, or else put it back into the queue. When this
        returns, no attempt can take effect any more.
        """
        keys, order = PutMany([*batch], ()), self._executor.write_order()
        try:
            yield from order.run(keys, self._calls.timeout_s, lambda timeout_s: self._write(batch, timeout_s))
        except VaultError as error:
            if isinstance(error, TooLarge) and len(batch) > 1:  # Deleted values count towards a node's read limit.
                self._batch_keys_max = len(batch) // 2
            else:
                self._record_failure(error)
            with self._lock:
                for key in batch.keys() & self._queue.keys():
                    batch[key] = _replace(batch[key], self._queue.pop(key))
                    self.replaced += 1
                self._queue = batch | self._queue
            yield from self._recover(keys)

    def _write(self, batch: dict[str, _Update], timeout_s: float) -> Steps[None]:
        """Remove the overdue values from `batch`, and write the others."""
        started_ns = self._now_ns()
        oldest_ns = started_ns - self._max_delay_ns + min(_MARGIN_NS, self._max_delay_ns / 10)
        for key in [key for key, (_, put_ns, data, _) in batch.items() if put_ns < oldest_ns and data is not None]:
            place, put_ns, _, has_replaced_deletion = batch[key]
            with self._lock:
                self.dropped += 1
                if has_replaced_deletion:  # The key must not keep a value that was withdrawn.
                    batch[key] = place, put_ns, None, False
                    self.replaced -= 1
                else:
                    del batch[key]
            if self.dropped == 1:
                reason = self._failure or "they could not be sent in time"
                retry_log.warn(
                    "a feed has begun to drop values that are older than its max_delay_s or ttl_s: %s", reason
                )
        if not batch:
            return
        values = {key: data for key, (_, _, data, _) in batch.items() if data is not None}
        deadline_ns = min((batch[key][1] for key in values), default=inf) + self._max_delay_ns
        puts = PutMany([*values], [*values.values()], self._ttl_ms)
        deletes = [Delete(key) for key in batch if key not in values]
        request = Txn((), [*puts.txn().then, *deletes]) if deletes else puts

        def is_wanted() -> bool:
            now_ns = self._now_ns()
            is_outdated = now_ns - started_ns > _RETRY_NS and any(key in self._queue for key in batch)
            return now_ns <= deadline_ns and not is_outdated

        reply = yield from self._executor.write(request, timeout_s, is_wanted=is_wanted)
        self._revision, self._failure = reply.revision, None
        self.written += len(batch)

    def _recover(self, keys: PutMany) -> Steps[None]:
        """Wait until a failed write of `keys` can no longer take effect, and the cluster is available."""
        while True:
            yield SleepStep(BACKOFF_S_MIN)
            try:
                yield from self._executor.fence(keys, self._calls.timeout_s)
                if isinstance(self._failure, Unavailable):
                    yield from self._wait_until_ready()
                return
            except VaultError as error:
                self._record_failure(error)

    def _wait_until_ready(self) -> Steps[None]:
        try:
            yield from self._calls.read(CheckHealth("ready"))
        except VaultError as error:
            if error.retry_after_s is not None:  # A proxy may refuse this route, which must not stop the feed.
                raise

    def _record_failure(self, error: VaultError) -> None:
        """Raise `error` if it is permanent, and otherwise keep it for messages."""
        if isinstance(error, Untrusted) or (error.retry_after_s is None and not isinstance(error, Unknown)):
            raise error
        self._failure = error


_feeds: WeakSet[BaseFeed[Any]] = WeakSet()


@atexit.register
def _warn_at_exit() -> None:
    for feed in [*_feeds]:
        feed._warn_of_loss("a feed was still open when the program ended")


class Feed(BaseFeed[V]):
    """Writes the latest value of each key in the background. `Client.feed` provides it."""

    def flush(self, *, timeout_s: Duration | None = None) -> int:
        """Wait until each value that was put before this call, or a newer value of its key, is committed or dropped.
        Return the revision of the feed's last commit, or 0 if there is none.

        Raises the permanent error that has stopped the feed. Raises Undecided after `timeout_s`, which defaults to that
        of the client; the feed then keeps trying.
        """
        revision: int = self._client._call(self._flush(timeout_s), "flush")
        return revision


class AsyncFeed(BaseFeed[V]):
    """The asyncio version of Feed. Only `flush` is awaited."""

    async def flush(self, *, timeout_s: Duration | None = None) -> int:
        """Wait until the values that were put so far are committed or dropped, and return the last revision."""
        revision: int = await self._client._call(self._flush(timeout_s), "flush")
        return revision
