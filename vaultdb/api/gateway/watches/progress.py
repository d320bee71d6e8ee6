"""The timers of watches that want frequent progress events. All watches with the same interval share one timer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from vaultdb.api.gateway.watches.stream import WatchStream


class ProgressTimers:
    """Calls `on_due` with the watches of each interval, once per interval."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_due: Callable[[Iterable[WatchStream]], None]) -> None:
        self._loop = loop
        self._on_due = on_due
        self._watches: dict[int, set[WatchStream]] = {}
        """The watches by their interval in ms."""
        self._timers: dict[int, asyncio.TimerHandle] = {}

    def add(self, watch: WatchStream) -> None:
        """Start a timer for the watch, if it needs one."""
        if interval_ms := watch.timer_ms:
            self._watches.setdefault(interval_ms, set()).add(watch)
            if interval_ms not in self._timers:
                self._schedule(interval_ms)

    def remove(self, watch: WatchStream) -> None:
        if watches := self._watches.get(watch.timer_ms):
            watches.discard(watch)
            if not watches:
                del self._watches[watch.timer_ms]
                self._timers.pop(watch.timer_ms).cancel()

    def close(self) -> None:
        self._watches.clear()
        while self._timers:
            self._timers.popitem()[1].cancel()

    def _schedule(self, interval_ms: int) -> None:
        self._timers[interval_ms] = self._loop.call_later(interval_ms / 1000, self._fire, interval_ms)

    def _fire(self, interval_ms: int) -> None:
        self._schedule(interval_ms)
        self._on_due(self._watches[interval_ms])
