"""Queues the transaction functions of one client that would conflict with each other. This module does no I/O.

Without it, n concurrent calls that update one key would need about n²/2 attempts, and one of them could lose every
time. Correctness never depends on the queues, because the nodes check every commit.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Hashable
from contextvars import ContextVar
from itertools import cycle
from typing import Any, Protocol, TypeVar
from weakref import WeakKeyDictionary

from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.steps import Steps, WaitStep

T = TypeVar("T")

_SCANS_MAX = 16
"""The most concurrent scans by the transactions of a client. A node would refuse most scans of a large burst."""


class Waiter(Protocol):
    """An event such as `threading.Event`. In AsyncClient, `wait` returns an awaitable."""

    def set(self) -> None: ...

    def wait(self, timeout_s: float, /) -> Any: ...


class TurnQueues:
    """A first-in, first-out queue for each key or range. A call joins all its queues at once, so it cannot deadlock."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._queues: dict[Hashable, dict[Waiter, None]] = {}
        self._names: dict[Waiter, Collection[Hashable]] = {}
        self._scan_queues = cycle(range(_SCANS_MAX))

    def limit_scan(self, scan: Steps[T], waiter: Waiter, timeout_s: float) -> Steps[T]:
        """Execute `scan` once few enough others are in progress, or after `timeout_s`."""
        try:
            if not self.join(waiter, [next(self._scan_queues)]):
                yield WaitStep(waiter.wait, timeout_s)
            return (yield from scan)
        finally:
            try:
                self.leave(waiter)
            finally:
                self.leave(waiter)

    def join(self, waiter: Waiter, names: Collection[Hashable]) -> bool:
        """Add the waiter to the queues of `names`, unless it has joined before. Return whether it is its turn."""
        with self._lock:
            if names and waiter not in self._names:
                self._names[waiter] = names
                for name in names:
                    self._queues.setdefault(name, {})[waiter] = None
            return self._is_first(waiter)

    def leave(self, waiter: Waiter) -> None:
        """Remove the waiter from its queues, and wake those whose turn it is now. Callers do this twice, in case the
        first call is interrupted.
        """
        with self._lock:
            following = set()
            for name in self._names.get(waiter, ()):
                queue = self._queues.get(name, {})
                queue.pop(waiter, None)
                if queue:
                    following.add(next(iter(queue)))
                else:
                    self._queues.pop(name, None)
            for other in filter(self._is_first, following):
                other.set()
            self._names.pop(waiter, None)

    def _is_first(self, waiter: Waiter) -> bool:
        return all(next(iter(self._queues.get(name, ())), None) is waiter for name in self._names.get(waiter, ()))


_by_write_order: WeakKeyDictionary[object, TurnQueues] = WeakKeyDictionary()
private_queues: ContextVar[TurnQueues | None] = ContextVar("vaultdb_turns", default=None)
"""The queues of a signal handler's transaction, which must not wait for the one that it has interrupted."""


def queues_of(executor: RequestExecutor) -> TurnQueues:
    """Return the queues of a client. Like its write order, they are separate for each process and event loop."""
    return private_queues.get() or _by_write_order.setdefault(executor.write_order(), TurnQueues())
