"""Batches the concurrent calls of asyncio tasks automatically. batch_queue.py describes the policy."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from copy import copy
from functools import lru_cache, partial
from typing import Any, NamedTuple

from vaultdb.client._batching.batch_queue import IN_FLIGHT_MAX, QUEUES_MAX, BatchQueue, execute_one, kind_of
from vaultdb.client._core.event_loops import LoopLocal, fail
from vaultdb.client._core.executor import RequestExecutor
from vaultdb.client._core.requests import SingleRequest
from vaultdb.client._core.steps import Steps, run_async
from vaultdb.errors import Undecided, VaultError


class _AsyncCall(NamedTuple):
    request: SingleRequest
    future: asyncio.Future[Any]

    @property
    def is_abandoned(self) -> bool:
        return self.future.done()


class _AsyncQueue(BatchQueue[_AsyncCall]):
    in_flight = 0
    started = 0
    """The number of requests started so far. The timer uses it to detect a stalled queue."""
    recent_batch_size = 1
    """An estimate of the number of calls in recent batches. While it is 1, a call is sent without waiting for
    others.
    """
    is_flush_scheduled = False
    """Whether the queued calls are scheduled to be sent in the next iteration of the event loop."""
    timer: asyncio.TimerHandle | None = None


class AsyncBatcher:
    """Executes the calls of an AsyncClient, batching those that are concurrent."""

    def __init__(self, executor: RequestExecutor, transport: Any, *, joint_puts: bool = False) -> None:
        """With `joint_puts`, concurrent plain puts may be merged into one transaction."""
        self._executor = executor
        self._transport = transport
        self._queues = LoopLocal(lambda: lru_cache(QUEUES_MAX)(partial(_AsyncQueue, executor, joint_puts=joint_puts)))
        self._tasks: set[asyncio.Task[None]] = set()

    def submit(self, request: SingleRequest, timeout_s: float) -> Awaitable[Any]:
        """Execute a request, possibly batched with others, and return an awaitable of its result."""
        kind = kind_of(request, self._executor.nodes)
        if kind is None:
            return self._execute_one(request, timeout_s)
        queue = self._queues.get()(kind, timeout_s)
        loop = asyncio.get_running_loop()
        if queue.in_flight < IN_FLIGHT_MAX:
            if queue.recent_batch_size == 1:
                return self._execute_unbatched(queue, request)
            if not queue.is_flush_scheduled:  # more calls may arrive in this iteration of the loop
                queue.is_flush_scheduled = True
                loop.call_soon(self._flush, queue)
        future: asyncio.Future[Any] = loop.create_future()
        queue.waiting.append(_AsyncCall(request, future))
        if queue.timer is None:
            self._start_timer(queue)
        return future

    async def _execute_one(self, request: SingleRequest, timeout_s: float) -> Any:
        return (await run_async(execute_one(self._executor, request, timeout_s), self._transport)).result

    async def _execute_unbatched(self, queue: _AsyncQueue, request: SingleRequest) -> Any:
        """Send a call directly from the caller's task. This is the fast path under low load."""
        queue.in_flight += 1
        queue.started += 1
        try:
            return await self._execute_one(request, queue.timeout_s)
        finally:
            queue.in_flight -= 1
            self._flush(queue)

    def _flush(self, queue: _AsyncQueue) -> None:
        """Send queued calls until the queue is empty or IN_FLIGHT_MAX is reached."""
        queue.is_flush_scheduled = False
        while queue.waiting and queue.in_flight < IN_FLIGHT_MAX:
            self._start_batch(queue)

    def _start_batch(self, queue: _AsyncQueue) -> None:
        calls, steps = queue.next_batch()
        if calls:
            queue.in_flight += 1
            queue.started += 1
            queue.recent_batch_size = max(len(calls), queue.recent_batch_size // 2)
            task = asyncio.create_task(self._execute_batch(queue, calls, steps))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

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

    async def _execute_batch(
        self, queue: _AsyncQueue, calls: Sequence[_AsyncCall], steps: Steps[Sequence[Any]]
    ) -> None:
        try:
            results = await run_async(steps, self._transport)
            for (_, future), result in zip(calls, results, strict=True):
                if isinstance(result, VaultError):
                    fail(future, result)
                elif not future.done():  # its caller was not cancelled
                    future.set_result(result)
        except VaultError as error:
            for _, future in calls:
                fail(future, copy(error))
        except BaseException:
            for _, future in calls:
                fail(future, Undecided("the event loop was stopped"))
            raise
        finally:
            queue.in_flight -= 1
            self._flush(queue)
