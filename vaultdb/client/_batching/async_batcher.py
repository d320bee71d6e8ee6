"""Batches the concurrent calls of asyncio tasks automatically. batch_queue.py describes the policy."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from functools import lru_cache, partial
from typing import Any, TypeVar

from vaultdb.client._batching.batch_queue import (
    IN_FLIGHT_MAX,
    QUEUES_MAX,
    BatchQueue,
    execute_one,
    execute_unqueued,
    kind_of,
)
from vaultdb.client._batching.task_order import TaskOrder
from vaultdb.client._core.requests import Request, SingleRequest
from vaultdb.client._core.runtime import tracing
from vaultdb.client._core.runtime.event_loops import LoopLocal, fail, wait_for
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.sending.order import Ticket, WriteOrder, waited_too_long, written_keys
from vaultdb.client._core.steps import Steps, WaitStep, run_async
from vaultdb.errors import Undecided, VaultError

T = TypeVar("T")


class _TaskTicket(Ticket):
    """The place of an unbatched write in the queues of its keys, where its task waits for earlier writes."""

    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self._wakeup = asyncio.Event()

    def wake(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._wakeup.set()

    async def wait(self, timeout_s: float) -> None:
        self._wakeup.clear()
        await wait_for(self._wakeup, timeout_s)


class AsyncWriteOrder(WriteOrder):
    """The unfinished writes of a client's tasks in one event loop."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        super().__init__(now_ns)
        self.tasks = TaskOrder()

    def run(self, request: Request, timeout_s: float, execute: Callable[[float], Steps[T]]) -> Steps[T]:
        yield WaitStep(lambda _: self.tasks.wait(written_keys(request)), 0)
        return (yield from self._run(_TaskTicket(request), timeout_s, execute))


class _AsyncCall(Ticket):
    """A call that is sent in a batch. If it has to wait for earlier writes, `on_wake` adds it to the batch queue once
    they have ended.
    """

    on_wake: Callable[[_AsyncQueue, _AsyncCall], None] | None = None
    queue: _AsyncQueue

    def __init__(self, request: SingleRequest) -> None:
        self.request, self.spans = request, tracing.current.get()
        self.future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    @property
    def is_abandoned(self) -> bool:  # type: ignore[override]
        return self.future.done()

    def wake(self) -> None:
        if self.on_wake is None or self.is_batched or self.future.get_loop().is_closed():
            return
        if self.queue.order.is_next(self):
            on_wake, self.on_wake = self.on_wake, None
            on_wake(self.queue, self)

    def leave(self, queue: _AsyncQueue, timer: asyncio.TimerHandle | None) -> None:
        """Give up the call's place, unless a batch has taken it. It is then never sent."""
        self.future.cancel()
        if timer is not None:
            timer.cancel()
        if not self.is_batched:
            queue.order.finish([self])

    def time_out(self) -> None:
        if not self.is_batched:
            fail(self.future, waited_too_long())


class _AsyncQueue(BatchQueue[_AsyncCall]):
    order: AsyncWriteOrder
    in_flight = 0
    started = 0
    """The number of requests started so far. The timer uses it to detect a stalled queue."""
    recent_batch_size = 1
    """An estimate of the number of calls in recent batches. While the estimate is 1, the load is low, so a call is sent
    without waiting for other calls to join it.
    """
    is_flush_scheduled = False
    """Whether the queued calls are scheduled to be sent in the next iteration of the event loop."""
    timer: asyncio.TimerHandle | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the load is so low that a new call is sent immediately instead of being queued for a batch."""
        return self.recent_batch_size == 1 and self.in_flight < IN_FLIGHT_MAX


class AsyncBatcher:
    """Executes the calls of an AsyncClient, batching those that are concurrent."""

    def __init__(self, executor: RequestExecutor, transport: Any, *, joint_puts: bool = False) -> None:
        """Create a batcher. With `joint_puts`, concurrent puts that have no ttl, lease or condition may be merged into
        one transaction.
        """
        self._executor = executor
        executor.write_order = LoopLocal(partial(AsyncWriteOrder, executor.now_ns)).get
        executor.batcher = weakref.ref(self)
        self._transport = transport
        self._joint_puts = joint_puts
        self._queues = LoopLocal(lambda: lru_cache(QUEUES_MAX)(partial(_AsyncQueue, executor)))
        self._tasks: set[asyncio.Task[None]] = set()

    def submit(self, request: SingleRequest, timeout_s: float) -> Awaitable[Any]:
        """Execute a request, possibly batched with others, and return an awaitable of its result."""
        kind = kind_of(request, self._executor, self._joint_puts)
        if kind is None:
            return run_async(execute_unqueued(self._executor, request, timeout_s), self._transport)
        queue = self._queues.get()(kind, timeout_s)
        if queue.has_writes:
            return self._write(queue, request)
        if queue.is_idle:
            return self._execute_unbatched(queue, request)
        call = _AsyncCall(request)
        self._enqueue(queue, call)
        return call.future

    async def _write(self, queue: _AsyncQueue, request: SingleRequest) -> Any:
        """Execute a write after the earlier writes of its keys."""
        await queue.order.tasks.wait(written_keys(request))
        call, timer = _AsyncCall(request), None
        try:
            if not queue.add_write(call):
                call.on_wake = self._enqueue
                timer = call.future.get_loop().call_later(queue.timeout_s, call.time_out)
            elif queue.is_idle:
                return await self._execute_unbatched(queue, request)
            else:
                self._enqueue(queue, call)
            return await call.future
        finally:
            try:
                call.leave(queue, timer)
            except BaseException:
                call.leave(queue, timer)
                raise

    def _enqueue(self, queue: _AsyncQueue, call: _AsyncCall) -> None:
        queue.waiting.append(call)
        if queue.may_send(queue.in_flight) and not queue.is_flush_scheduled:
            asyncio.get_running_loop().call_soon(self._flush, queue)
            queue.is_flush_scheduled = True  # more calls may arrive in this iteration of the loop
        if queue.timer is None:
            self._start_timer(queue)

    async def _execute_unbatched(self, queue: _AsyncQueue, request: SingleRequest) -> Any:
        """Send a call directly from the caller's task. This is the fast path under low load."""
        queue.in_flight += 1
        queue.started += 1
        try:
            return await run_async(execute_one(self._executor, request, queue.timeout_s), self._transport)
        finally:
            queue.in_flight -= 1
            self._flush(queue)

    def _flush(self, queue: _AsyncQueue) -> None:
        """Send queued calls until the queue is empty or IN_FLIGHT_MAX is reached."""
        queue.is_flush_scheduled = False
        while queue.waiting and queue.may_send(queue.in_flight):
            self._start_batch(queue)

    def _start_batch(self, queue: _AsyncQueue) -> None:
        calls: list[_AsyncCall] = []
        try:
            with queue.order.lock:
                queue.take(calls)
            if calls:
                queue.started += 1
                queue.recent_batch_size = max(len(calls), queue.recent_batch_size // 2)
                task = asyncio.create_task(self._execute_batch(queue, calls))
                queue.in_flight += 1
                task.add_done_callback(partial(self._on_batch_done, queue, calls))
                self._tasks.add(task)
        except BaseException:
            _give_up(queue, calls)
            raise

    def _start_timer(self, queue: _AsyncQueue) -> None:
        loop = asyncio.get_running_loop()
        queue.timer = loop.call_later(queue.delay_s_max, self._on_timer, queue, queue.started)

    def _on_timer(self, queue: _AsyncQueue, started: int) -> None:
        """Send a batch despite IN_FLIGHT_MAX if no request has started since the timer was set."""
        queue.timer = None
        if queue.waiting:
            if queue.started == started:
                self._start_batch(queue)
            self._start_timer(queue)

    async def _execute_batch(self, queue: _AsyncQueue, calls: list[_AsyncCall]) -> None:
        try:
            results = await run_async(queue.steps_of(calls), self._transport) if calls else ()
            for call, result in zip(calls, results, strict=True):
                if isinstance(result, VaultError):
                    fail(call.future, result)
                elif not call.future.done():  # its caller was not cancelled
                    call.future.set_result(result)
        except VaultError as error:
            for call in calls:
                fail(call.future, copy(error))
        if queue.has_writes:
            queue.order.finish(calls)
        queue.in_flight -= 1
        calls.clear()
        self._flush(queue)

    def _on_batch_done(self, queue: _AsyncQueue, calls: list[_AsyncCall], task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if calls:  # The task was interrupted or cancelled, perhaps before it started.
            queue.in_flight -= 1
            _give_up(queue, calls)
            self._flush(queue)


def _give_up(queue: _AsyncQueue, calls: list[_AsyncCall]) -> None:
    for call in calls:
        fail(
            call.future,
            Undecided("the outcome of this call is unknown, because the event loop stopped before it finished"),
        )
    queue.order.finish(calls)
    calls.clear()
