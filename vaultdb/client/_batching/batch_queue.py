"""Combines calls that can be sent together into one request, and splits its answer. Pure.

While few requests of a kind are under way, each call is a request of its own and does not wait for others. Further
calls wait until one of these requests is answered, and are then sent together. So the higher the load, the more calls
each request carries.

Writes go as a batch, each with an outcome and a revision of its own. If the program allows it (`joint_puts`), plain
puts of different keys become one transaction instead. That costs the cluster a sixth, because they share one name, one
stored answer and one revision.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Any, Generic, Protocol, TypeVar

from vaultdb import limits
from vaultdb.client._core.executor import RequestExecutor
from vaultdb.client._core.nodes import NodeSelector
from vaultdb.client._core.requests import LINEARIZABLE, STALE, Batch, GetMany, NodeReply, Put, PutMany, SingleRequest
from vaultdb.client._core.steps import Steps
from vaultdb.errors import Forbidden

IN_FLIGHT_MAX = 2
"""While this many requests of a kind are under way, further calls wait to be sent together."""
DELAY_S_MAX = 0.2
"""The longest time that calls wait if no request ends. After that they are sent in any case."""
_DELAY_DIVISOR = 20
"""The part of a call's timeout that it may spend on waiting is one in this many."""
QUEUES_MAX = 100
"""The most places that are remembered, since a program may give each call another timeout. Calls that wait in a
forgotten place are still carried out.
"""
_BATCH_CALLS_MAX = 500
_BYTES_MAX = 1 << 20
_READ_BYTES = _BYTES_MAX // limits.BATCH_OPERATIONS_MAX + 1
"""The size that each key of a read counts for, so that an answer has room for all values."""
PUTS, WRITES, READS, STALE_READS, ENTRIES = "puts", "writes", "reads", "stale reads", "entries"


class QueuedCall(Protocol):
    """A call that waits."""

    @property
    def request(self) -> Any: ...

    @property
    def is_over(self) -> bool:
        """Whether nobody waits for the answer any more."""


C = TypeVar("C", bound=QueuedCall)


class BatchQueue(Generic[C]):
    """The waiting calls of one kind that have the same timeout."""

    def __init__(self, core: RequestExecutor, kind: str, timeout_s: float, *, joint_puts: bool) -> None:
        """With `joint_puts`, plain puts that are made at the same time may share one revision."""
        self.timeout_s = timeout_s
        self.delay_s_max = min(DELAY_S_MAX, timeout_s / _DELAY_DIVISOR)
        self.waiting: deque[C] = deque()
        self._core = core
        self._joint_puts = joint_puts and kind == PUTS

    def next_batch(self) -> tuple[Sequence[C], Steps[Sequence[Any]]]:
        """The calls to send next, and the steps that carry them out and return the result or error of each."""
        calls = self._take()
        if self._joint_puts:
            calls = self._first_of_each_key(calls)
        requests = [call.request for call in calls]
        return calls, execute_batch(self._core, requests, self.timeout_s, joint_puts=self._joint_puts)

    def _take(self) -> list[C]:
        """Take as many of the waiting calls as fit into one request."""
        calls: list[C] = []
        room_bytes = _BYTES_MAX
        while self.waiting and len(calls) < _BATCH_CALLS_MAX and room_bytes > 0:
            call = self.waiting.popleft()
            if not call.is_over:
                calls.append(call)
                request = call.request
                if type(request) is Put:
                    room_bytes -= len(request.value)
                elif type(request) is GetMany:
                    room_bytes -= len(request.keys) * _READ_BYTES
        return calls

    def _first_of_each_key(self, calls: list[C]) -> list[C]:
        """Choose the first put of each key, and let the others go next. If most puts are for the same few keys, choose
        all.
        """
        first: dict[str, C] = {}
        others = [call for call in calls if first.setdefault(call.request.key, call) is not call]
        if len(others) > len(first):
            return calls
        self.waiting.extendleft(reversed(others))
        return [*first.values()]


def kind_of(request: SingleRequest, nodes: NodeSelector) -> str | None:
    """The kind of a call. Calls of the same kind can be sent together. None if the call must be sent by itself."""
    if type(request) is Put:
        _, value, ttl_ms, lease, if_revision = request
        if len(value) >= _BYTES_MAX // 16:
            return None
        return PUTS if ttl_ms is None and lease is None and if_revision is None else WRITES
    if type(request) is GetMany:
        if request.level == LINEARIZABLE:
            return ENTRIES if request.with_revisions else READS
        can_join = request.level == STALE and not request.with_revisions and nodes.are_open
        return STALE_READS if can_join else None  # HTTP reads one key at a time
    return WRITES


def execute_one(core: RequestExecutor, request: SingleRequest, timeout_s: float) -> Steps[NodeReply]:
    """Carries out one call."""
    if not isinstance(request, GetMany):
        return core.write(request, timeout_s)
    return _read_many(core, request, timeout_s) if len(request.keys) > 1 else core.read(request, timeout_s)


def execute_batch(
    core: RequestExecutor, requests: Sequence[Any], timeout_s: float, *, joint_puts: bool = False
) -> Steps[Sequence[Any]]:
    """Carry out all requests, which are of one kind, and return the result or error of each. Raises errors that concern
    all of them.
    """
    if len(requests) == 1:
        return [(yield from execute_one(core, requests[0], timeout_s)).result]
    if isinstance(requests[0], GetMany):
        return (yield from _read_batch(core, requests, timeout_s))
    if joint_puts and len(keys := {request.key: request.value for request in requests}) == len(requests):
        with contextlib.suppress(Forbidden):  # perhaps only one of them
            return [(yield from core.write(PutMany([*keys], [*keys.values()]), timeout_s)).revision] * len(keys)
    return (yield from core.write(Batch(requests), timeout_s)).result  # type: ignore[return-value]


def _read_batch(core: RequestExecutor, requests: Sequence[GetMany], timeout_s: float) -> Steps[Sequence[Any]]:
    """A node refuses all of them for one key that the token may not read: then each half goes by itself."""
    keys = [key for request in requests for key in request.keys]
    try:
        answer = yield from _read_many(core, requests[0]._replace(keys=keys), timeout_s)
    except Forbidden as error:
        if len(requests) == 1:
            return [error]
        half = len(requests) // 2
        first = yield from _read_batch(core, requests[:half], timeout_s)
        return [*first, *(yield from _read_batch(core, requests[half:], timeout_s))]
    found = iter(answer.result)  # type: ignore[call-overload]
    return [[*islice(found, len(request.keys))] for request in requests]


def _read_many(core: RequestExecutor, request: GetMany, timeout_s: float) -> Steps[NodeReply]:
    """Read many keys, with further requests if there is too much for one answer."""
    found: list[Any] = []
    while True:
        part = request.keys[len(found) : len(found) + limits.BATCH_OPERATIONS_MAX]
        answer = yield from core.read(request._replace(keys=part), timeout_s)
        found += answer.result  # type: ignore[arg-type]
        if len(found) == len(request.keys):
            return answer._replace(result=found)
