"""The time of the event loop: the clocks of one iteration, and the ticks of the Raft core."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from vaultdb.config import RaftSettings
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.supervisor_link import HEARTBEAT_INTERVAL_MS

NEVER: Final = (1 << 62) - 1
"""The time of a timer that is not set."""
HOUSEKEEPING_INTERVAL_NS: Final = 50 * NS_PER_MS
_SLEEP_NS_MAX: Final = HEARTBEAT_INTERVAL_MS * NS_PER_MS


@dataclass(slots=True)
class IterationTime:
    """The readings of the three clocks (runtime/clock.py) in the latest iteration."""

    now_ns: int = 0
    wall_ms: int = 0
    boot_ns: int = 0


class Ticker:
    """Converts monotonic time to the ticks of the Raft core, and limits how long the loop sleeps."""

    def __init__(self, settings: RaftSettings, now_ns: int) -> None:
        self._tick_ns = settings.tick_ms * NS_PER_MS
        self._ticks_max = max(1, 2 * settings.election_timeout_min_ms // (5 * settings.tick_ms))
        """Two fifths of an election timeout. That is more than a heartbeat interval, so an idle follower wakes up only
        for messages. It is less than half, so two stalls in a row do not add up to a timeout.
        """
        self._ticked_ns = now_ns

    def take_ticks(self, now_ns: int) -> int:
        """Return the number of whole ticks since the last call.

        If this process was stalled, the result is capped. A longer time would start an election although the leader's
        messages may be waiting in the sockets.
        """
        ticks = (now_ns - self._ticked_ns) // self._tick_ns
        if not ticks:
            return 0
        if ticks > self._ticks_max:
            self._ticked_ns = now_ns
            return self._ticks_max
        self._ticked_ns += ticks * self._tick_ns
        return ticks

    def sleep_ns(self, ticks: int, now_ns: int, *, is_waiting: bool) -> int:
        """Return how long the loop may sleep if the core's next timer is due in `ticks`. The result may be negative.

        The sleep is never so long that it would be mistaken for a stall. `is_waiting` is that of `Housekeeping`.
        """
        due_ns = self._ticked_ns + min(ticks, self._ticks_max) * self._tick_ns
        return min(due_ns - now_ns, HOUSEKEEPING_INTERVAL_NS if is_waiting else _SLEEP_NS_MAX)
