"""Batches the concurrent calls of threads automatically. batch_queue.py describes the policy.

There is no sender thread: one of the waiting threads sends a batch and hands out the results. If that thread is
interrupted, another one resumes the batch. A call from a signal handler or finalizer that interrupts another call
bypasses the queue, because the interrupted thread cannot serve it.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Sequence
from copy import copy
from functools import lru_cache, partial
from itertools import chain
from typing import Any

from vaultdb.client._batching.batch_queue import (
    IN_FLIGHT_MAX,
    QUEUES_MAX,
    BatchQueue,
    execute_one,
    execute_unqueued,
    kind_of,
)
from vaultdb.client._core.requests import SingleRequest
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.sending.order import ThreadTicket, WriteOrder
from vaultdb.client._core.steps import Steps, Transport, resume, run
from vaultdb.errors import Undecided, Unknown, VaultError
from vaultdb.runtime import clock

_GRACE_S = 1.0
"""A queued call gives up after twice its timeout plus this time. It waits that long only if the thread that was sending
its batch was interrupted, as by Ctrl-C, before it could hand the batch over.
"""


class _BlockingCall(ThreadTicket):
    """A queued call. Its thread is woken when `result` is set to a value or an error, or when it should send a
    batch.
    """

    result: Any = None


class _RunningBatch:
    """A batch of calls, and the generator of I/O operations that executes it."""

    def __init__(self, calls: Sequence[_BlockingCall], steps: Steps[Sequence[Any]]) -> None:
        self.calls = calls
        self.steps = steps
        self._is_started = False

    def execute(self, transport: Transport, order: WriteOrder) -> None:
        """Execute the batch, and give each call its result or error. After an interrupt, another thread can call this
        again to resume.
        """
        interruption = Unknown("the calling thread was interrupted") if self._is_started else None
        self._is_started = True
        try:
            results = resume(self.steps, transport, interruption)
        except VaultError as error:
            results = [_undecided(error) for _ in self.calls]
        order.finish(self.calls)
        for call, one in zip(self.calls, results, strict=True):
            call.result = one
            call.wake()


def _undecided(error: VaultError) -> VaultError:
    # a plain Unknown means that an interrupt ended the batch's generator
    return Undecided(str(error)) if type(error) is Unknown else copy(error)


class _BlockingQueue(BatchQueue[_BlockingCall]):
    """A thread-safe BatchQueue. Its lock is held only briefly, and need not be reentrant because nested calls bypass
    the queue.
    """

    def __init__(self, executor: RequestExecutor, kind: str, timeout_s: float) -> None:
        super().__init__(executor, kind, timeout_s)
        self.in_flight: dict[int, _RunningBatch | None] = {}
        """The batch that each sending thread has in flight, by thread id. The value is None for an unbatched call."""
        self._interrupted: list[_RunningBatch] = []
        self._lock = threading.Lock()

    def enqueue(self, call: _BlockingCall, thread: int) -> bool:
        """Queue a call and return True, or return False if the queue is empty and the thread may send its request
        immediately.

        A write that had to wait for an earlier write to its key is always queued, so that later writes to that key can
        join its batch.
        """
        with self._lock:
            self.in_flight.pop(thread, None)  # an interrupt may have left a stale entry
            if len(self.in_flight) < IN_FLIGHT_MAX and not self.waiting and call.deadline_ns is None:
                self.in_flight[thread] = None
                return False
            self.waiting.append(call)
            return True

    def claim_batch(self, call: _BlockingCall, thread: int, *, is_late: bool) -> _RunningBatch | None:
        """Return the batch that this thread should send now, or None. `is_late` says that the call has been queued for
        too long, so a batch is sent even if IN_FLIGHT_MAX requests are in flight.
        """
        with self._lock:
            self.in_flight.pop(thread, None)
            if not self.may_send(len(self.in_flight)) and not is_late:
                return None
            if self._interrupted:
                batch = self._interrupted.pop()
            elif call in self.waiting:
                batch = _RunningBatch(*self.next_batch())
            else:  # another thread has sent it
                return None
            self.in_flight[thread] = batch
            return batch

    def finish(self, thread: int, own: _BlockingCall) -> None:
        """Record that this thread has left its call `own`, and wake a waiting thread to send the next batch.
        If this thread's batch was interrupted, it is kept for another thread to resume.
        """
        with self._lock:
            batch = self.in_flight.pop(thread, None)
            if batch is not None:
                if any(call.result is None and not call.is_abandoned for call in batch.calls):
                    self._interrupted.append(batch)
                else:
                    batch.steps.close()
                    self.order.finish(batch.calls)
            if self.has_writes and not own.is_finished and not (own.is_batched and self._is_running(own)):
                self.order.finish([own])
            if self.waiting or self._interrupted:  # rare: most calls are not batched
                for call in chain(*(batch.calls for batch in self._interrupted), self.waiting):
                    if not call.is_abandoned:
                        call.wake()
                        return

    def _is_running(self, call: _BlockingCall) -> bool:
        """Return whether the batch of a call is still to be completed. An interrupt may have lost the batch."""
        return any(call in batch.calls for batch in (*self.in_flight.values(), *self._interrupted) if batch is not None)


class _BatcherState:
    """The batcher's state that a forked child must not share with its parent."""

    def __init__(self, executor: RequestExecutor) -> None:
        self.process = forks.process()
        self.queues = lru_cache(QUEUES_MAX)(partial(_BlockingQueue, executor))
        self.order = executor.write_order()


class BlockingBatcher:
    """Executes the calls of a Client, batching those that are concurrent."""

    def __init__(self, executor: RequestExecutor, transport: Transport, *, joint_puts: bool = False) -> None:
        """Create a batcher. With `joint_puts`, concurrent puts that have no ttl, lease or condition may be merged into
        one transaction.
        """
        self._executor = executor
        executor.batcher = weakref.ref(self)
        self._transport = transport
        self._joint_puts = joint_puts
        self._state = _BatcherState(executor)

    def submit(self, request: SingleRequest, timeout_s: float) -> Any:
        """Execute a request, possibly batched with others, and return its result."""
        state = self._state
        if state.process != forks.process():
            state = self._state = _BatcherState(self._executor)
        thread, order = threading.get_ident(), state.order
        kind = kind_of(request, self._executor, self._joint_puts)
        if kind is None or thread in order.calling_threads:
            return run(execute_unqueued(self._executor, request, timeout_s), self._transport)
        queue, call = state.queues(kind, timeout_s), _BlockingCall(request)
        try:
            order.calling_threads.add(thread)
            if queue.has_writes and not queue.add_write(call):
                run(order.wait(call), self._transport)
            if call.is_batched or queue.enqueue(call, thread):
                return self._wait(call.queue or queue, call, thread)
            return run(execute_one(self._executor, request, timeout_s), self._transport)
        finally:
            call.is_abandoned = True
            try:
                if call.deadline_ns is not None:  # A batch of another queue may have taken it along.
                    with order.lock:
                        queue = call.queue
                if thread in queue.in_flight or call.result is None:
                    queue.finish(thread, call)
            finally:
                order.calling_threads.discard(thread)

    def _wait(self, queue: _BlockingQueue, call: _BlockingCall, thread: int) -> Any:
        deadline_ns = clock.deadline_after_ms(1000 * (2 * queue.timeout_s + _GRACE_S))
        is_late = False
        while call.result is None:
            if clock.ms_until(deadline_ns) < 0:
                raise Undecided(
                    "the outcome of this call is unknown, because the thread that was sending it was interrupted"
                )
            if batch := queue.claim_batch(call, thread, is_late=is_late):
                batch.execute(self._transport, queue.order)
            else:
                is_late = not call.wakeup.acquire(timeout=queue.delay_s_max)
        if isinstance(call.result, VaultError):
            raise call.result
        return call.result
