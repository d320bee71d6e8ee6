"""Combines concurrent calls into one request, and splits its reply. This module does no I/O.

While few requests of a kind are in flight, each call is sent immediately. Further calls queue until one of those
requests finishes, and are then sent together. So batches grow with the load.

Writes are sent as a Batch, in which each has its own outcome and revision. With `joint_puts`, plain puts of different
keys become one transaction instead. That costs the cluster a sixth as much, because they share one WriteId, one stored
result and one revision.

A queue holds at most one write per key. Later writes of that key wait in the WriteOrder, and the batch that takes the
first one takes them along if it has room. A burst on one key therefore needs only a few requests.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Generic, TypeVar

from vaultdb import limits
from vaultdb.client._core.executor import RequestExecutor
from vaultdb.client._core.nodes import NodeSelector
from vaultdb.client._core.order import Ticket
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    STALE,
    Append,
    Batch,
    GetMany,
    NodeReply,
    Put,
    PutMany,
    SingleRequest,
)
from vaultdb.client._core.steps import Steps
from vaultdb.errors import Forbidden

IN_FLIGHT_MAX = 2
"""While this many requests of a kind are in flight, further calls are queued."""
DELAY_S_MAX = 0.2
"""The longest time that queued calls wait for a request to finish. After that, they are sent anyway."""
_DELAY_DIVISOR = 20
"""A call spends at most its timeout divided by this number in the queue."""
QUEUES_MAX = 100
"""The maximum number of batch queues that a client caches. Each combination of request kind and timeout has its own
queue, and a program may use a different timeout for every call. Calls in an evicted queue are still executed.
"""
_BATCH_CALLS_MAX = 500
_BYTES_MAX = 1 << 20
_READ_BYTES = _BYTES_MAX // limits.BATCH_OPERATIONS_MAX + 1
"""The bytes that each key of a read counts toward _BYTES_MAX. The value is chosen so that a batch of reads stays within
the limit on operations.
"""
PUTS, WRITES, READS, STALE_READS, ENTRIES = "puts", "writes", "reads", "stale reads", "entries"
APPENDS = "appends"


C = TypeVar("C", bound=Ticket)


class BatchQueue(Generic[C]):
    """A queue of calls that have the same kind and timeout, and so can be sent in one request."""

    def __init__(self, executor: RequestExecutor, kind: str, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.delay_s_max = min(DELAY_S_MAX, timeout_s / _DELAY_DIVISOR)
        self.waiting: deque[C] = deque()
        self.order = executor.write_order()
        self.has_writes = kind in (PUTS, WRITES, APPENDS)
        self._executor = executor
        self._joint_puts = kind == PUTS

    def add_write(self, call: C) -> bool:
        """Put a write behind the client's earlier writes to the same key. Return True if there are none, so that it may
        be queued for a batch now.
        """
        call.keys, call.queue = [call.request.key], self
        return self.order.add(call, self.timeout_s)

    def next_batch(self) -> tuple[Sequence[C], Steps[Sequence[Any]]]:
        """Dequeue the next batch. Returns its calls, and a generator of the I/O operations that execute them. The
        generator returns a result or an error for each call. After it has ended, pass the calls to `order.finish`.
        """
        with self.order.lock:
            calls = self._take()
        requests, timeout_s = [call.request for call in calls], self.timeout_s
        if all(call.deadline_ns is not None for call in calls):
            timeout_s = max((self.order.time_left_s(call, timeout_s) for call in calls), default=0)
        return calls, execute_batch(self._executor, requests, timeout_s, joint_puts=self._joint_puts)

    def _take(self) -> list[C]:
        """Take as many of the waiting calls as fit into one request."""
        calls: list[C] = []
        room_bytes = _BYTES_MAX
        for call in self._candidates(calls):
            if not call.is_abandoned:
                call.is_batched = True
                calls.append(call)
                request = call.request
                if type(request) is Put or type(request) is Append:
                    room_bytes -= len(request.value)
                elif type(request) is GetMany:
                    room_bytes -= len(request.keys) * _READ_BYTES
                if len(calls) == _BATCH_CALLS_MAX or room_bytes <= 0:
                    break
        return calls

    def _candidates(self, taken: Sequence[C]) -> Iterator[C]:
        """Yield the calls that may join the next batch: first the queued calls, which are removed from the queue, and
        then the writes that wait for a call in `taken` because they have the same key.

        A batch with two writes to one key cannot be merged into one transaction. If puts are being merged, the waiting
        writes are therefore yielded only if they outnumber the calls in `taken`.
        """
        while self.waiting:
            yield self.waiting.popleft()
        if self.has_writes:
            later = [*islice(self.order.followers(taken), _BATCH_CALLS_MAX)]
            if not self._joint_puts or len(later) > len(taken):
                yield from later


def kind_of(request: SingleRequest, nodes: NodeSelector, joint_puts: bool) -> str | None:
    """Return the kind of a request, or None if it cannot be batched. Only requests of the same kind share a batch."""
    if type(request) is Put:
        _, value, ttl_ms, lease, if_revision = request
        if len(value) >= _BYTES_MAX // 16:
            return None
        return PUTS if joint_puts and ttl_ms is None and lease is None and if_revision is None else WRITES
    if type(request) is Append:  # in batches of their own, because an earlier release refuses a batch that has one
        return APPENDS if len(request.value) < _BYTES_MAX // 16 else None
    if type(request) is GetMany:
        if request.level == LINEARIZABLE:
            return ENTRIES if request.with_revisions else READS
        can_join = request.level == STALE and not request.with_revisions and nodes.are_open
        return STALE_READS if can_join else None  # HTTP reads one key at a time
    return WRITES


def execute_unqueued(executor: RequestExecutor, request: SingleRequest, timeout_s: float) -> Steps[NodeReply]:
    """Execute a request that bypasses the queues. A write still waits for the earlier writes of its key."""
    if isinstance(request, GetMany):
        return execute_one(executor, request, timeout_s)
    return executor.write_in_order(request, timeout_s)


def execute_one(executor: RequestExecutor, request: SingleRequest, timeout_s: float) -> Steps[NodeReply]:
    """Execute one request now, without batching."""
    if not isinstance(request, GetMany):
        return executor.write(request, timeout_s)
    return _read_many(executor, request, timeout_s) if len(request.keys) > 1 else executor.read(request, timeout_s)


def execute_batch(
    executor: RequestExecutor, requests: Sequence[Any], timeout_s: float, *, joint_puts: bool = False
) -> Steps[Sequence[Any]]:
    """Execute requests of one kind together, and return the result or error of each. An error that affects all of them
    is raised.
    """
    if len(requests) == 1:
        return [(yield from execute_one(executor, requests[0], timeout_s)).result]
    if isinstance(requests[0], GetMany):
        return (yield from _read_batch(executor, requests, timeout_s))
    if joint_puts and len(keys := {request.key: request.value for request in requests}) == len(requests):
        with contextlib.suppress(Forbidden):  # perhaps only one key is forbidden, so fall back to a Batch
            return [(yield from executor.write(PutMany([*keys], [*keys.values()]), timeout_s)).revision] * len(keys)
    return (yield from executor.write(Batch(requests), timeout_s)).result  # type: ignore[return-value]


def _read_batch(executor: RequestExecutor, requests: Sequence[GetMany], timeout_s: float) -> Steps[Sequence[Any]]:
    """Execute several reads in one request. A node refuses the whole request if the token lacks access to any of its
    keys. On Forbidden, the reads are therefore split into two halves, which are retried separately.
    """
    keys = [key for request in requests for key in request.keys]
    try:
        answer = yield from _read_many(executor, requests[0]._replace(keys=keys), timeout_s)
    except Forbidden as error:
        if len(requests) == 1:
            return [error]
        half = len(requests) // 2
        first = yield from _read_batch(executor, requests[:half], timeout_s)
        return [*first, *(yield from _read_batch(executor, requests[half:], timeout_s))]
    found = iter(answer.result)  # type: ignore[call-overload]
    return [[*islice(found, len(request.keys))] for request in requests]


def _read_many(executor: RequestExecutor, request: GetMany, timeout_s: float) -> Steps[NodeReply]:
    """Read many keys, in several requests if they do not fit into one reply."""
    found: list[Any] = []
    while True:
        part = request.keys[len(found) : len(found) + limits.BATCH_OPERATIONS_MAX]
        answer = yield from executor.read(request._replace(keys=part), timeout_s)
        found += answer.result  # type: ignore[arg-type]
        if len(found) == len(request.keys):
            return answer._replace(result=found)
