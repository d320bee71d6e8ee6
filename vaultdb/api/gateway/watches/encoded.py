"""Encodes the changes that watches send, and shares the bytes between watches within one memory limit for the node.

An encoded change is cached for the next watch of the same range. A large change is *borrowed*: watches send it in
chunks from the shared bytes, and wait if there is no memory for it. The time spent on encoding large changes is limited
in each iteration of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice

from vaultdb import limits
from vaultdb.api.gateway.watches.channel import MatchedChange, Waiter
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

SLICE_MS = 5
"""How long changes may be encoded for watches without a break. After this time, large changes are not encoded until a
later iteration of the event loop, so that other requests can run.
"""
PAUSE_FACTOR = 4
PAUSE_MAX_S = 0.5
"""The longest pause in the encoding of large changes. While other requests are in flight, encoding pauses for
PAUSE_FACTOR times as long as it has just run, up to this limit.
"""
WAKES_PER_SLICE = 4


class EncodedChanges:
    """Caches the encoded changes that watches send. The cached changes (`cached_bytes`) and the large changes that are
    being sent (`borrowed_bytes`) together take at most WATCH_TEXT_BYTES_MAX, unless a single change is larger than
    that.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, is_busy: Callable[[], bool]) -> None:
        self._loop = loop
        self._is_busy = is_busy
        self._cached: dict[MatchedChange, None] = {}
        """The changes whose encoding is cached, oldest first."""
        self._borrowed: dict[MatchedChange, int] = {}
        """The number of watches that are sending each large change."""
        self.cached_bytes = 0
        self.borrowed_bytes = 0
        self._waiting: dict[Waiter, None] = {}
        self._is_full = False
        """Whether the memory limit has kept a watch from encoding a large change, and no memory has been released
        since.
        """
        self._spent_ns = 0
        self._wakeup: asyncio.Handle | None = None

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    def encode(self, change: MatchedChange) -> bytes:
        """Return the encoded body of a change, from the cache if possible."""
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
        """Return the encoded body of a large change, and keep it in memory until `release`. Returns None if the memory
        limit is reached, or if encoding has used up its time for this iteration of the event loop. `waiter` is then
        woken when it should retry.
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
        """Evict the encoding of a change that has left the ring buffer of recent events."""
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
        """Evict a change's encoding from the cache. It can be recreated from the event."""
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
