"""The serialised changes of a node: kept for the next watch of the same range, or lent to those that send them now.

Both are bounded together, over all watches. A large change is lent: a watch sends it from the shared bytes, slice by
slice, and one that finds no room waits. Serialising a large change is bounded in each turn of the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice

from vaultdb import limits
from vaultdb.api.gateway.watches.channel import MatchedChange, Waiter
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

SLICE_MS = 5
"""The time for serialising. Beyond it, a large change waits for the next turn of the loop."""
PAUSE_FACTOR = 4
PAUSE_MAX_S = 0.5
"""While requests are under way, the next turn comes after a multiple of the time that the last one took, but no later
than this.
"""
WAKES_PER_SLICE = 4


class EncodedChanges:
    """`cached_bytes` and `borrowed_bytes` together are at most WATCH_TEXT_BYTES_MAX, except for a single change that is
    larger.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, is_busy: Callable[[], bool]) -> None:
        self._loop = loop
        self._is_busy = is_busy
        self._cached: dict[MatchedChange, None] = {}
        """The frames whose text is kept, oldest first."""
        self._borrowed: dict[MatchedChange, int] = {}
        """The number of watches that are sending each frame."""
        self.cached_bytes = 0
        self.borrowed_bytes = 0
        self._waiting: dict[Waiter, None] = {}
        self._is_full = False
        """Whether a watch has found no room since a text was last given back."""
        self._spent_ns = 0
        self._wakeup: asyncio.Handle | None = None

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    def encode(self, change: MatchedChange) -> bytes:
        """The part of a change's text that all watches share."""
        text = change.encoded
        if text is None:
            started_ns = monotonic_ns()
            _, clock_ms, _, by = change.event
            text = change.watch_filter.encode_body(clock_ms, change.flat, change.watch_filter.keys_only, by)
            self._spent_ns += monotonic_ns() - started_ns
            if change.is_in_ring:
                self._cache(change, text)
        return text

    def borrow(self, change: MatchedChange, waiter: Waiter) -> bytes | None:
        """Lend the text of a frame until it is given back. None if there is no room, or if this turn has taken long
        enough; the waiter is woken when it is worth trying again.
        """
        if change not in self._borrowed:
            is_late = change.encoded is None and self._spent_ns > SLICE_MS * NS_PER_MS
            if is_late or (self._borrowed and self.borrowed_bytes + change.size_bytes > limits.WATCH_TEXT_BYTES_MAX):
                self._is_full |= not is_late
                self._waiting[waiter] = None
                self._schedule_wakeup()
                return None
            text = self.encode(change)
            self._drop(change)
            change.encoded = text
            self.borrowed_bytes += len(text)
            self._borrowed[change] = 0
            self._trim()
        self._borrowed[change] += 1
        return change.encoded

    def release(self, change: MatchedChange) -> None:
        self._borrowed[change] -= 1
        if self._borrowed[change] == 0:
            del self._borrowed[change]
            text, change.encoded = change.encoded, None
            assert text is not None
            self.borrowed_bytes -= len(text)
            if change.is_in_ring:
                self._cache(change, text)
            self._is_full = False
            self._schedule_wakeup()

    def on_dropped(self, change: MatchedChange) -> None:
        """Called when the frame has left the ring."""
        change.is_in_ring = False
        self._drop(change)

    def cancel_wait(self, waiter: Waiter) -> None:
        self._waiting.pop(waiter, None)

    def close(self) -> None:
        if self._wakeup is not None:
            self._wakeup.cancel()

    def _cache(self, change: MatchedChange, text: bytes) -> None:
        change.encoded = text
        self._cached[change] = None
        self.cached_bytes += len(text)
        self._trim()

    def _drop(self, change: MatchedChange) -> None:
        """Drop the text of a frame. It can be made again from the event."""
        if change in self._cached:
            del self._cached[change]
            assert change.encoded is not None
            self.cached_bytes -= len(change.encoded)
            change.encoded = None

    def _trim(self) -> None:
        while self._cached and self.cached_bytes + self.borrowed_bytes > limits.WATCH_TEXT_BYTES_MAX:
            self._drop(next(iter(self._cached)))

    def _schedule_wakeup(self) -> None:
        if self._wakeup is None and self._waiting and not self._is_full:
            pause_s = min(self._spent_ns / NS_PER_S * PAUSE_FACTOR, PAUSE_MAX_S) if self._is_busy() else 0
            self._wakeup = (
                self._loop.call_later(pause_s, self._wake_some) if pause_s else self._loop.call_soon(self._wake_some)
            )

    def _wake_some(self) -> None:
        self._wakeup = None
        self._spent_ns = 0
        for waiter in list(islice(self._waiting, WAKES_PER_SLICE)):
            del self._waiting[waiter]
            waiter.wake()
        self._schedule_wakeup()
