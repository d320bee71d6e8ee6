"""Encodes the changes that watches send, and shares the bytes between watches within one memory limit for the node.

An encoded change is cached for the next watch of the same range. A large change is *borrowed*: watches send it in
chunks from the shared bytes, and wait if there is no memory for it. A *streamed* change is never encoded whole, but
keeps its event in memory, so only a few different events are sent at a time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from vaultdb import limits
from vaultdb.api.gateway.watches.channel import MatchedChange, Waiter

STREAMED_EVENTS_MAX = 2


class EncodedChanges:
    """Caches the encoded changes that watches send. The cached changes (`cached_bytes`) and the large changes that are
    being sent (`borrowed_bytes`) together take at most WATCH_TEXT_BYTES_MAX, unless a single change is larger than
    that.
    """

    def __init__(self, resume_later: Callable[[Iterable[Waiter]], None]) -> None:
        self._resume_later = resume_later
        self._cached: dict[MatchedChange, None] = {}
        """The changes whose encoding is cached, oldest first."""
        self._borrowed: dict[MatchedChange, int] = {}
        """The number of watches that are sending each large change."""
        self._streamed: Counter[int] = Counter()
        """The number of watches that are streaming from each event, by the event's id."""
        self.cached_bytes = 0
        self.borrowed_bytes = 0
        self._waiting: dict[Waiter, None] = {}

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    def encode(self, change: MatchedChange) -> bytes:
        """Return the encoded body of a change, from the cache if possible."""
        text = change.encoded
        if text is None:
            _, clock_ms, _, by = change.event
            text = change.watch_filter.encode_body(clock_ms, change.flat, change.watch_filter.keys_only, by)
            if change.is_in_ring:
                self._cache(change, text)
        return text

    def borrow(self, change: MatchedChange, waiter: Waiter) -> bool:
        """Keep a large change in memory until `release`, and encode it unless it is streamed. Returns False if the
        memory limit is reached. `waiter` is then resumed when it should retry.
        """
        if change.is_streamed:
            if id(change.event) not in self._streamed and len(self._streamed) >= STREAMED_EVENTS_MAX:
                self._waiting[waiter] = None
                return False
            self._streamed[id(change.event)] += 1
            return True
        if change not in self._borrowed:
            if self._borrowed and self.borrowed_bytes + change.size_bytes > limits.WATCH_TEXT_BYTES_MAX:
                self._waiting[waiter] = None
                return False
            text = self.encode(change)
            self._drop(change)
            change.encoded = text
            self.borrowed_bytes += len(text)
            self._borrowed[change] = 0
            self._trim()
        self._borrowed[change] += 1
        return True

    def release(self, change: MatchedChange) -> None:
        if change.is_streamed:
            self._streamed -= Counter([id(change.event)])
            self._resume_waiters()
            return
        self._borrowed[change] -= 1
        if self._borrowed[change] == 0:
            del self._borrowed[change]
            text, change.encoded = change.encoded, None
            assert text is not None
            self.borrowed_bytes -= len(text)
            if change.is_in_ring:
                self._cache(change, text)
            self._resume_waiters()

    def _resume_waiters(self) -> None:
        waiting, self._waiting = self._waiting, {}
        self._resume_later(waiting)

    def on_dropped(self, change: MatchedChange) -> None:
        """Evict the encoding of a change that has left the ring buffer of recent events."""
        change.is_in_ring = False
        self._drop(change)

    def cancel_wait(self, waiter: Waiter) -> None:
        self._waiting.pop(waiter, None)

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
