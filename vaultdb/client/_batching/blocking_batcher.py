"""Sends calls that threads make at the same time together. Programs need not ask for it (batch_queue.py).

This needs no thread of its own: the thread of one waiting call sends all calls that can go together, and gives the
others their answers. If it is interrupted, the thread of another call continues. A call from a signal handler or
finalizer that interrupts a call goes by itself, because the interrupted thread cannot do anything for it.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Sequence
from copy import copy
from functools import lru_cache, partial
from itertools import chain
from typing import Any

from vaultdb.client._batching.batch_queue import IN_FLIGHT_MAX, QUEUES_MAX, BatchQueue, execute_one, kind_of
from vaultdb.client._core import forks
from vaultdb.client._core.executor import RequestExecutor
from vaultdb.client._core.requests import SingleRequest
from vaultdb.client._core.steps import Steps, Transport, resume, run
from vaultdb.errors import Undecided, Unknown, VaultError
from vaultdb.runtime import clock

_GRACE_S = 1.0
"""A call gets its answer within its timeout. Only if an interruption came at the worst moment does its thread wait for
twice as long and this time, and then give up.
"""


class _BlockingCall:
    """A call that waits until it is `result` its result or error. Its thread is woken for that, and to send
    requests.
    """

    __slots__ = ("is_over", "request", "result", "wakeup")

    def __init__(self, request: SingleRequest) -> None:
        self.request = request
        self.result: Any = None
        self.is_over = False
        """Set when nobody waits for the answer any more."""
        self.wakeup = threading.Lock()
        self.wakeup.acquire()

    def wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # it has been woken
            self.wakeup.release()


class _RunningBatch:
    """Calls that are sent together, and the progress of their steps."""

    def __init__(self, calls: Sequence[_BlockingCall], steps: Steps[Sequence[Any]]) -> None:
        self.calls = calls
        self.steps = steps
        self._is_started = False

    def execute(self, transport: Transport) -> None:
        """Tell each call its result or error. After an interruption, another thread can call this again."""
        interruption = Unknown("the thread that asked was interrupted") if self._is_started else None
        self._is_started = True
        try:
            results = resume(self.steps, transport, interruption)
        except VaultError as error:
            results = [_undecided(error) for _ in self.calls]
        for call, one in zip(self.calls, results, strict=True):
            call.result = one
            call.wake()


def _undecided(error: VaultError) -> VaultError:
    return Undecided(str(error)) if type(error) is Unknown else copy(error)  # an interruption has ended the steps


class _BlockingQueue(BatchQueue[_BlockingCall]):
    """Its lock is held only for moments. No thread needs it twice, because a call that interrupts its own thread does
    not use the place.
    """

    def __init__(self, core: RequestExecutor, kind: str, timeout_s: float, *, joint_puts: bool) -> None:
        super().__init__(core, kind, timeout_s, joint_puts=joint_puts)
        self.in_flight: dict[int, _RunningBatch | None] = {}
        """The threads that have a request under way. The value is None for a call that is sent by itself."""
        self._interrupted: list[_RunningBatch] = []
        self._lock = threading.Lock()

    def enqueue(self, request: SingleRequest, thread: int) -> _BlockingCall | None:
        """Add a call to those that wait. None if there are no others, and room for a request of this thread."""
        with self._lock:
            self.in_flight.pop(thread, None)  # an interrupt may have left it there
            if len(self.in_flight) < IN_FLIGHT_MAX and not self.waiting:
                self.in_flight[thread] = None
                return None
            call = _BlockingCall(request)
            self.waiting.append(call)
            return call

    def claim_batch(self, call: _BlockingCall, thread: int, *, is_late: bool) -> _RunningBatch | None:
        """The calls that the thread of `call` is to send now, if there is room or it has waited for long."""
        with self._lock:
            self.in_flight.pop(thread, None)
            if len(self.in_flight) >= IN_FLIGHT_MAX and not is_late:
                return None
            if self._interrupted:
                batch = self._interrupted.pop()
            elif call in self.waiting:
                batch = _RunningBatch(*self.next_batch())
            else:  # another thread has sent it
                return None
            self.in_flight[thread] = batch
            return batch

    def finish(self, thread: int) -> None:
        """End a request of this thread, and wake one that can take its room."""
        with self._lock:
            batch = self.in_flight.pop(thread, None)
            if batch is not None:
                if any(call.result is None and not call.is_over for call in batch.calls):
                    self._interrupted.append(batch)
                else:
                    batch.steps.close()
            if self.waiting or self._interrupted:  # rarely: most calls are alone
                for call in chain(*(batch.calls for batch in self._interrupted), self.waiting):
                    if not call.is_over:
                        call.wake()
                        return


class _BatcherState:
    """The part that a forked child must not share with its parent."""

    def __init__(self, make: Callable[[str, float], _BlockingQueue]) -> None:
        self.generation = forks.generation
        self.queues = lru_cache(QUEUES_MAX)(make)
        self.calling_threads: set[int] = set()
        """The threads that are making a call."""


class BlockingBatcher:
    """Carries out calls over a transport."""

    def __init__(self, core: RequestExecutor, transport: Transport, *, joint_puts: bool = False) -> None:
        """With `joint_puts`, plain puts that are made at the same time may share one revision."""
        self._core = core
        self._transport = transport
        self._new_queue = partial(_BlockingQueue, core, joint_puts=joint_puts)
        self._state = _BatcherState(self._new_queue)

    def join(self, request: SingleRequest, timeout_s: float) -> Any:
        """Carry out one call, alone or together with others, and return its result."""
        state = self._state
        if state.generation != forks.generation:
            state = self._state = _BatcherState(self._new_queue)
        thread = threading.get_ident()
        kind = kind_of(request, self._core.nodes)
        if kind is None or thread in state.calling_threads:
            return self._execute_one(request, timeout_s)
        queue = state.queues(kind, timeout_s)
        state.calling_threads.add(thread)
        call = None
        try:
            call = queue.enqueue(request, thread)
            return self._execute_one(request, timeout_s) if call is None else self._wait(queue, call, thread)
        finally:
            if call is not None:
                call.is_over = True
            if thread in queue.in_flight or (call is not None and call.result is None):
                queue.finish(thread)
            state.calling_threads.discard(thread)

    def _execute_one(self, request: SingleRequest, timeout_s: float) -> Any:
        return run(execute_one(self._core, request, timeout_s), self._transport).result

    def _wait(self, queue: _BlockingQueue, call: _BlockingCall, thread: int) -> Any:
        deadline_ns = clock.deadline_after_ms(1000 * (2 * queue.timeout_s + _GRACE_S))
        is_late = False
        while call.result is None:
            if clock.ms_until(deadline_ns) < 0:
                raise Undecided("an interrupted thread has taken it along")
            if batch := queue.claim_batch(call, thread, is_late=is_late):
                batch.execute(self._transport)
            else:
                is_late = not call.wakeup.acquire(timeout=queue.delay_s_max)
        if isinstance(call.result, VaultError):
            raise call.result
        return call.result
