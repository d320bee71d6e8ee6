"""Holds requests until the index and the revision that they ask for have been applied."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.ipc import StateQuery

_SWEEP_INTERVAL_NS = 250 * NS_PER_MS


class ReadWaitQueue:
    """A queue of at most `capacity` requests. A request whose deadline passes is dropped without a reply."""

    def __init__(self, capacity: int = limits.READS_WAITING_MAX) -> None:
        self._capacity = capacity
        self._by_index: list[tuple[int, int, StateQuery]] = []
        self._by_revision: list[tuple[int, int, StateQuery]] = []
        """The requests whose index has been applied, but not yet their revision."""
        self._arrivals = 0
        self._next_sweep_ns = 0
        self.expired = 0

    def __len__(self) -> int:
        return len(self._by_index) + len(self._by_revision)

    def add(self, request: StateQuery) -> bool:
        """Add a request. Return False, and drop it, if the queue is full."""
        if len(self) >= self._capacity:
            return False
        self._arrivals += 1
        heappush(self._by_index, (request.min_index, self._arrivals, request))
        return True

    def pop_ready(self, applied_index: int, revision: int, now_ns: int) -> list[StateQuery]:
        """Remove and return the requests that can be answered now, in order of index and arrival."""
        if not (self._by_index or self._by_revision):
            return []
        ready = _pop_up_to(self._by_revision, revision)
        for arrival, request in _pop_up_to(self._by_index, applied_index):
            if request.min_revision <= revision:
                ready.append((arrival, request))
            else:
                heappush(self._by_revision, (request.min_revision, arrival, request))
        alive = [request for _, request in ready if request.deadline_ns > now_ns]
        self.expired += len(ready) - len(alive)
        return alive

    def sweep(self, now_ns: int) -> None:
        """Drop expired requests. This is cheap to call often, because it does its work only a few times a second."""
        if now_ns < self._next_sweep_ns:
            return
        self._next_sweep_ns = now_ns + _SWEEP_INTERVAL_NS
        self._by_index = self._alive(self._by_index, now_ns)
        self._by_revision = self._alive(self._by_revision, now_ns)

    def _alive(self, heap: list[tuple[int, int, StateQuery]], now_ns: int) -> list[tuple[int, int, StateQuery]]:
        alive = [waiting for waiting in heap if waiting[2].deadline_ns > now_ns]
        if len(alive) < len(heap):
            self.expired += len(heap) - len(alive)
            heapify(alive)
        return alive


def _pop_up_to(heap: list[tuple[int, int, StateQuery]], reached: int) -> list[tuple[int, StateQuery]]:
    """Pop the requests that wait for an index or revision of at most `reached`. Return each as (arrival number,
    request).
    """
    popped = []
    while heap and heap[0][0] <= reached:
        popped.append(heappop(heap)[1:])
    return popped
