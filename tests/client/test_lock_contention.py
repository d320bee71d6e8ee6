"""The cost of passing a lock among many clients, on a simulated clock."""

from __future__ import annotations

import heapq
import itertools
import random
from collections import Counter
from typing import Any

import pytest

from tests.client.scripted import Stream, led_by
from vaultdb.client import BYTES
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
    Get,
    GrantLease,
    KeyState,
    ListMembers,
    NodeReply,
    RawEvent,
    RevokeLease,
    Txn,
    TxnReply,
    WatchRequest,
)
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.steps import ReceiveStep, SleepStep, Steps
from vaultdb.client.locks import Lock, acquire_lock
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

LATENCY_NS = 2 * NS_PER_MS
HOLD_S = 0.05


class World:
    """A store with one lock, and clients that each take it once, all starting at the same time."""

    def __init__(self, clients: int, seed: int) -> None:
        self.now_ns = 0
        self.requests: Counter[type] = Counter()
        self.pauses = self.turns = 0
        self._changes: list[RawEvent] = []
        self._holder: str | None = None
        self._ids = itertools.count()
        self._random = random.Random(seed)
        due = [(0, number, self._serve(self._take())) for number in range(clients)]
        while due:
            self.now_ns, number, client = heapq.heappop(due)
            if (delay_ns := next(client, None)) is not None:
                heapq.heappush(due, (self.now_ns + delay_ns, number, client))

    @property
    def writes_per_turn(self) -> float:
        return sum(self.requests[kind] for kind in (GrantLease, Txn, RevokeLease)) / self.turns

    def _take(self) -> Steps[None]:
        executor = RequestExecutor([("node0", 11000)], generator=self._random, now_ns=lambda: self.now_ns)
        lock = Lock(executor, "", 0, 3_600, None)
        yield from acquire_lock(lock, ClientCalls(executor, BYTES), "report", "me", 3_600)
        yield SleepStep(HOLD_S)
        assert self._holder == lock.id
        self.turns += 1
        yield from lock._release()

    def _serve(self, steps: Steps[None]) -> Any:
        """Execute the steps of a client, and yield the time that each takes."""
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration:
                return
            if isinstance(step, SleepStep):
                self.pauses += step.seconds != HOLD_S
                result = yield int(step.seconds * NS_PER_S)
            elif isinstance(step, ReceiveStep):
                yield LATENCY_NS
                seen = step.stream.seen
                result = self._changes[seen:] or [RawEvent(seen, seen, ())]
                step.stream.seen = len(self._changes)
            else:
                yield LATENCY_NS
                result = NodeReply(self._execute(step.request), len(self._changes))

    def _execute(self, request: Any) -> object:
        self.requests[type(request)] += 1
        if isinstance(request, ListMembers):
            return led_by("node0").result
        if isinstance(request, Get):
            is_held = self._holder is not None and request.key == "lock/report"
            return KeyState(b"me", len(self._changes)) if is_held else KeyState(None, 0)
        if isinstance(request, WatchRequest):
            stream = Stream([])
            stream.seen = request.from_revision - 1
            return stream
        if isinstance(request, Txn):
            if is_free := self._holder is None:
                self._change(request.then[0].lease)
            return TxnReply(is_free, [])
        if isinstance(request, RevokeLease) and request.lease == self._holder:
            self._change(None)
        return str(next(self._ids))

    def _change(self, holder: str | None) -> None:
        self._holder, revision = holder, len(self._changes)
        self._changes.append(RawEvent(revision + 1, revision, [("lock/report", holder and b"me")]))


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(5))
def test_a_turn_costs_little_more_with_forty_clients_than_with_two(seed: int) -> None:
    """Planted bugs: waiters do not pause; each opens a new watch after a release."""
    few, many = World(2, seed), World(40, seed)
    assert (few.turns, many.turns) == (2, 40)
    assert many.writes_per_turn <= 2 * few.writes_per_turn
    assert many.requests[WatchRequest] == 39


@pytest.mark.parametrize("clients", [1, 2])
def test_a_free_lock_and_a_single_standby_need_no_pause(clients: int) -> None:
    assert World(clients, 1).pauses == 0
