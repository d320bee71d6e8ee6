"""The environment of one run: an event queue in simulated nanoseconds, a random number generator and a trace.

Everything that happens is an event, and simultaneous events run in the order in which they were scheduled. The seed
therefore determines the whole run.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable
from typing import Any

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

TRACE_LINES = 200
CLOCK_PERMILLE_MIN, CLOCK_PERMILLE_MAX = 900, 1100
"""The range of a node's clock rate, in thousandths of the true rate."""
_Event = tuple[int, int, Callable[..., None], tuple[Any, ...]]


class World:
    """`note` records unformatted trace items. Only the last TRACE_LINES are kept, unless `keep_all` is set."""

    def __init__(self, seed: int, *, keep_all: bool = False) -> None:
        self.rng = random.Random(seed)
        self.now_ns = 0
        self.events_total = 0
        self.trace: deque[tuple[int, Any]] = deque(maxlen=None if keep_all else TRACE_LINES)
        self._events: list[_Event] = []
        self._scheduled = 0

    def at(self, when_ns: int, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` at `when_ns`, or now if that has passed."""
        self._scheduled += 1
        due_ns = when_ns if when_ns > self.now_ns else self.now_ns
        heapq.heappush(self._events, (due_ns, self._scheduled, action, arguments))

    def after(self, delay_ns: int, action: Callable[..., None], *arguments: Any) -> None:
        self._scheduled += 1
        heapq.heappush(self._events, (self.now_ns + delay_ns, self._scheduled, action, arguments))

    def run_until(self, end_ns: int, done: Callable[[], bool] | None = None) -> bool:
        """Run events until `end_ns`. Stop early and return True if `done` returns true after an event."""
        events = self._events
        while events and events[0][0] <= end_ns:
            self.now_ns, _, action, arguments = heapq.heappop(events)
            self.events_total += 1
            action(*arguments)
            if done is not None and done():
                return True
        self.now_ns = max(self.now_ns, end_ns)  # an event may itself have advanced the time
        return False

    def note(self, what: Any) -> None:
        self.trace.append((self.now_ns, what))

    # Randomness.

    def chance(self, probability: float) -> bool:
        return probability > 0 and self.rng.random() < probability

    def between_ms(self, low_ms: float, high_ms: float) -> int:
        """Return a random duration in that range, in nanoseconds."""
        return int((low_ms + (high_ms - low_ms) * self.rng.random()) * NS_PER_MS)

    def around_ms(self, mean_ms: float) -> int:
        """Return a random duration between 0.1 ms and twice the mean, in nanoseconds."""
        return self.between_ms(0.1, 2 * mean_ms)


class NodeClock:
    """A node's monotonic clock, with its own offset and its own rate, given in thousandths of the true rate."""

    def __init__(self, world: World, rate_permille: int, offset_ns: int) -> None:
        self._world = world
        self.rate_permille = rate_permille
        self._offset_ns = offset_ns

    def now_ns(self) -> int:
        return self._offset_ns + self._world.now_ns * self.rate_permille // 1000

    def instant_of(self, local_ns: int) -> int:
        """Return the earliest true time at which this clock reads at least `local_ns`."""
        return -(-(local_ns - self._offset_ns) * 1000 // self.rate_permille)


def in_seconds(duration_ns: int) -> str:
    return f"{duration_ns / NS_PER_S:.4f}"
