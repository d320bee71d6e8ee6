"""Combines concurrent calls into one request, and splits its reply. This module does no I/O.

While few requests of a kind are in flight, each call is sent immediately. Further calls queue until one of those
requests finishes, and are then sent together. So batches grow with the load.

Writes, including transactions, are sent as a Batch, in which each has its own outcome and revision. With `joint_puts`,
plain puts of different keys become one transaction instead. That costs the cluster a sixth as much, because they share
one WriteId, one stored result and one revision.

A queue holds at most one write per key. Later writes of that key wait in the WriteOrder, and the batch that takes the
first one takes them along if it has room. A burst on one key therefore needs only a few requests.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import accumulate, islice
from typing import Any, Generic, TypeVar

from vaultdb import limits
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    STALE,
    TRANSACTIONS,
    Append,
    Batch,
    Comparison,
    Get,
    GetMany,
    NodeReply,
    Put,
    PutMany,
    SingleRequest,
    Txn,
)
from vaultdb.client._core.runtime import tracing
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.sending.order import Ticket, written_keys
from vaultdb.client._core.steps import Steps
from vaultdb.client._transport.error_decoder import strip_batch_position
from vaultdb.errors import Forbidden, VaultError

IN_FLIGHT_MAX = 2
"""While this many requests of a kind are in flight, further calls are queued."""
DELAY_S_MAX = 0.01
"""The longest time that queued calls wait for a request to finish. It is far below a round trip between sites."""
_DELAY_DIVISOR = 20
"""A call spends at most its timeout divided by this number in the queue."""
QUEUES_MAX = 100
"""The maximum number of batch queues that a client caches. Each combination of request kind and timeout has its own
queue, and a program may use a different timeout for every call. Calls in an evicted queue are still executed.
"""
_BATCH_CALLS_MAX = 500
"""A batch is full once it has this many calls. Each operation of an explicit batch counts as a call."""
_BYTES_MAX = 1 << 20
_CALL_BYTES_MAX = _BYTES_MAX // 4
"""A larger write has a request to itself."""
_OPERATION_BYTES = 160
"""The bytes that each operation or comparison counts in addition to its key and value. The value is chosen so that the
transactions of a batch stay within the limit on operations.
"""
_READ_BYTES = _BYTES_MAX // limits.BATCH_OPERATIONS_MAX + 1
"""The bytes that each key of a read counts toward _BYTES_MAX. The value is chosen so that a batch of reads stays within
the limit on operations.
"""
PUTS, WRITES, READS, STALE_READS, ENTRIES = "puts", "writes", "reads", "stale reads", "entries"

assert (_BYTES_MAX + _CALL_BYTES_MAX) // _OPERATION_BYTES <= limits.COMMAND_OPERATIONS_MAX
assert min(limits.BATCH_OPERATIONS_MAX, limits.SESSION_WINDOW) >= 2 * _BATCH_CALLS_MAX


C = TypeVar("C", bound=Ticket)


class BatchQueue(Generic[C]):
    """A queue of calls that have the same kind and timeout, and so can be sent in one request."""

    def __init__(self, executor: RequestExecutor, kind: str, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.delay_s_max = min(DELAY_S_MAX, timeout_s / _DELAY_DIVISOR)
        self.waiting: deque[C] = deque()
        self.order = executor.write_order()
        self.has_writes = kind in (PUTS, WRITES)
        self._executor = executor
        self._joint_puts = kind == PUTS

    def add_write(self, call: C) -> bool:
        """Put a write behind the client's earlier writes to the same keys. Return True if there are none, so that it
        may be queued for a batch now.
        """
        call.keys, call.queue = written_keys(call.request), self
        return self.order.add(call, self.timeout_s)

    def may_send(self, in_flight: int) -> bool:
        """Return whether the next batch should be sent now, given the number of requests in flight."""
        return in_flight < IN_FLIGHT_MAX or (
            bool(self.waiting) and _is_refused(self._executor, self.waiting[0].request)
        )

    def steps_of(self, calls: Sequence[C]) -> Steps[Sequence[Any]]:
        """Execute a batch, and return a result or an error for each call. Then pass the calls to `order.finish`."""
        requests, timeout_s = [call.request for call in calls], self.timeout_s
        if all(call.deadline_ns is not None for call in calls):
            timeout_s = max((self.order.time_left_s(call, timeout_s) for call in calls), default=0)
        steps = execute_batch(self._executor, requests, timeout_s, joint_puts=self._joint_puts)
        if self._executor.observer.is_tracing:
            steps = tracing.on_behalf_of([span for call in calls for span in call.spans], steps)
        return (yield from steps)

    def take(self, calls: list[C]) -> None:
        """Move as many of the waiting calls as fit into one request to `calls`. The caller must hold `order.lock`."""
        room_calls, room_bytes, room_txns = _BATCH_CALLS_MAX, _BYTES_MAX, self._executor.txn_support.per_batch
        for call in self._candidates(calls):
            if not call.is_abandoned:
                call.queue, call.is_batched = self, True
                calls.append(call)
                request = call.request
                room_calls -= len(request.operations) if type(request) is Batch else 1
                room_bytes -= _size_bytes(request)
                if room_calls <= 0 or room_bytes <= 0:
                    break
                if type(request) in TRANSACTIONS and (room_txns := room_txns - 1) <= 0:
                    break

    def _candidates(self, taken: Sequence[C]) -> Iterator[C]:
        """Yield the calls that may join the next batch: first the queued calls, which are removed from the queue, and
        then the writes that wait for a call in `taken` because they share a key.

        A batch with two writes to one key cannot be merged into one transaction. If puts are being merged, the waiting
        writes are therefore yielded only if they outnumber the calls in `taken`.
        """
        while self.waiting and not (taken and _is_refused(self._executor, self.waiting[0].request)):
            call = self.waiting[0]
            del self.waiting[0]  # An interrupt could lose the result of `popleft`.
            yield call
        if self.has_writes:
            later = self.order.followers(taken, self._may_join)
            if not self._joint_puts:
                yield from later
            elif len(first := [*islice(later, _BATCH_CALLS_MAX)]) > len(taken):
                yield from first

    def _may_join(self, call: Ticket) -> bool:
        """Return whether a waiting write may join a batch of this queue. If it has another timeout, the batch must
        neither give up before the write would, nor keep it waiting for more than twice its timeout.
        """
        if call.queue is None or _is_refused(self._executor, call.request):
            return False
        return call.queue is self or bool(0 <= self.timeout_s - self.order.time_left_s(call, 0) <= call.queue.timeout_s)


def _is_refused(executor: RequestExecutor, request: SingleRequest) -> bool:
    """Return whether the nodes are known to refuse a batch that contains this request."""
    return type(request) in TRANSACTIONS and not executor.txn_support.per_batch


def _size_bytes(request: Any) -> int:
    """Return the bytes that a request, an operation or a comparison counts toward _BYTES_MAX."""
    kind = type(request)
    if kind is Put or kind is Append:
        return _OPERATION_BYTES + len(request.key) + len(request.value)
    if kind is GetMany:
        return len(request.keys) * _READ_BYTES
    if kind is Txn:
        return sum(map(_size_bytes, (*request.compare, *request.then, *request.otherwise)))
    if kind is PutMany:
        return _OPERATION_BYTES * len(request.keys) + sum(map(len, request.keys)) + sum(map(len, request.values))
    if kind is Batch:
        return sum(map(_size_bytes, request.operations))
    has_value = kind is Comparison and isinstance(request.operand, bytes | str)
    return _OPERATION_BYTES + len(request.key) + (len(request.operand) if has_value else 0)


def _is_plain_put(request: SingleRequest) -> bool:
    return type(request) is Put and request[2:] == (None, None, None)


def kind_of(request: SingleRequest, executor: RequestExecutor, joint_puts: bool) -> str | None:
    """Return the kind of queue for a request, or None if it cannot be batched."""
    if type(request) is GetMany:
        if request.level == LINEARIZABLE:
            return ENTRIES if request.with_revisions else READS
        can_join = request.level == STALE and not request.with_revisions and executor.nodes.are_open
        return STALE_READS if can_join else None  # HTTP reads one key at a time
    if _size_bytes(request) > _CALL_BYTES_MAX or _is_refused(executor, request):
        return None
    if type(request) is Batch and (len(request.operations) > _BATCH_CALLS_MAX or Get in map(type, request.operations)):
        return None  # A get might not see the earlier writes of its request.
    return PUTS if joint_puts and _is_plain_put(request) else WRITES


def execute_unqueued(executor: RequestExecutor, request: SingleRequest, timeout_s: float) -> Steps[Any]:
    """Execute a request that bypasses the queues. A write still waits for the earlier writes of its keys."""
    if isinstance(request, GetMany):
        return execute_one(executor, request, timeout_s)
    return executor.write_order().run(request, timeout_s, partial(execute_one, executor, request))


def execute_one(executor: RequestExecutor, request: SingleRequest, timeout_s: float) -> Steps[Any]:
    """Execute one request now, and return its result. For a transaction, that is the whole NodeReply, as in a batch."""
    if not isinstance(request, GetMany):
        answer = yield from executor.write(request, timeout_s)
        return answer if type(request) in TRANSACTIONS else answer.result
    steps = _read_many(executor, request, timeout_s) if len(request.keys) > 1 else executor.read(request, timeout_s)
    return (yield from steps).result


def execute_batch(
    executor: RequestExecutor, requests: Sequence[Any], timeout_s: float, *, joint_puts: bool = False
) -> Steps[Sequence[Any]]:
    """Execute requests of one kind together, and return the result or error of each. An error that affects all of them
    is raised.
    """
    if len(requests) == 1:
        return [(yield from execute_one(executor, requests[0], timeout_s))]
    if isinstance(requests[0], GetMany):
        return (yield from _read_batch(executor, requests, timeout_s))
    if joint_puts and len(keys := {one.key: one.value for one in requests if _is_plain_put(one)}) == len(requests):
        with contextlib.suppress(Forbidden):  # perhaps only one key is forbidden, so fall back to a Batch
            return [(yield from executor.write(PutMany([*keys], [*keys.values()]), timeout_s)).revision] * len(keys)
    return (yield from _write_batch(executor, requests, timeout_s))


def _write_batch(executor: RequestExecutor, requests: Sequence[Any], timeout_s: float) -> Steps[Sequence[Any]]:
    parts = [request.operations if type(request) is Batch else (request,) for request in requests]
    batch = Batch([operation for part in parts for operation in part], [*accumulate(map(len, parts))])
    found = iter((yield from executor.write(batch, timeout_s)).result)  # type: ignore[call-overload]
    results = []
    for request in requests:
        result = [*islice(found, len(request.operations))] if type(request) is Batch else next(found)
        if isinstance(result, VaultError) and type(request) not in TRANSACTIONS:
            strip_batch_position(result)
        results.append(result)
    return results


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
