"""The serialised changes of a node: kept for the next watch of the same range, or lent to those that send them now.

Both are bounded together, over all watches. A large change is lent: a watch sends it from the shared bytes, slice by
slice, and one that finds no room waits. Serialising a large change is bounded in each turn of the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice

from vaultdb import limits
from vaultdb.api.watches.channel import Frame, Waiter
from vaultdb.clock import NS_PER_MS, NS_PER_S, monotonic_ns

TURN_MS = 5
"""The time for serialising. Beyond it, a large change waits for the next turn of the loop."""
REST = 4
REST_MAX_S = 0.5
"""While requests are under way, the next turn comes after a multiple of the time that the last one took, but no later
than this.
"""
WAKES_PER_TURN = 4


class ChangeTexts:
    """`kept_bytes` and `lent_bytes` together are at most WATCH_TEXT_BYTES_MAX, except for a single change that is
    larger.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, is_busy: Callable[[], bool]) -> None:
        self._loop = loop
        self._is_busy = is_busy
        self._kept: dict[Frame, None] = {}
        """The frames whose text is kept, oldest first."""
        self._lent: dict[Frame, int] = {}
        """The number of watches that are sending each frame."""
        self.kept_bytes = 0
        self.lent_bytes = 0
        self._waiting: dict[Waiter, None] = {}
        self._is_full = False
        """Whether a watch has found no room since a text was last given back."""
        self._spent_ns = 0
        self._turn: asyncio.Handle | None = None

    @property
    def is_wanted(self) -> bool:
        return bool(self._waiting)

    def of(self, frame: Frame) -> bytes:
        """The part of a change's text that all watches share."""
        text = frame.text
        if text is None:
            begun_ns = monotonic_ns()
            _, clock_ms, _, by = frame.event
            text = frame.subject.serialise(clock_ms, frame.flat, frame.subject.keys_only, by)
            self._spent_ns += monotonic_ns() - begun_ns
            if frame.is_in_ring:
                self._keep(frame, text)
        return text

    def lend(self, frame: Frame, waiter: Waiter) -> bytes | None:
        """Lend the text of a frame until it is given back. None if there is no room, or if this turn has taken long
        enough; the waiter is woken when it is worth trying again.
        """
        if frame not in self._lent:
            is_late = frame.text is None and self._spent_ns > TURN_MS * NS_PER_MS
            if is_late or (self._lent and self.lent_bytes + frame.size_bytes > limits.WATCH_TEXT_BYTES_MAX):
                self._is_full |= not is_late
                self._waiting[waiter] = None
                self._turn_soon()
                return None
            text = self.of(frame)
            self._drop(frame)
            frame.text = text
            self.lent_bytes += len(text)
            self._lent[frame] = 0
            self._trim()
        self._lent[frame] += 1
        return frame.text

    def give_back(self, frame: Frame) -> None:
        self._lent[frame] -= 1
        if self._lent[frame] == 0:
            del self._lent[frame]
            text, frame.text = frame.text, None
            assert text is not None
            self.lent_bytes -= len(text)
            if frame.is_in_ring:
                self._keep(frame, text)
            self._is_full = False
            self._turn_soon()

    def on_dropped(self, frame: Frame) -> None:
        """Called when the frame has left the ring."""
        frame.is_in_ring = False
        self._drop(frame)

    def leave(self, waiter: Waiter) -> None:
        self._waiting.pop(waiter, None)

    def close(self) -> None:
        if self._turn is not None:
            self._turn.cancel()

    def _keep(self, frame: Frame, text: bytes) -> None:
        frame.text = text
        self._kept[frame] = None
        self.kept_bytes += len(text)
        self._trim()

    def _drop(self, frame: Frame) -> None:
        """Drop the text of a frame. It can be made again from the event."""
        if frame in self._kept:
            del self._kept[frame]
            assert frame.text is not None
            self.kept_bytes -= len(frame.text)
            frame.text = None

    def _trim(self) -> None:
        while self._kept and self.kept_bytes + self.lent_bytes > limits.WATCH_TEXT_BYTES_MAX:
            self._drop(next(iter(self._kept)))

    def _turn_soon(self) -> None:
        if self._turn is None and self._waiting and not self._is_full:
            rest_s = min(self._spent_ns / NS_PER_S * REST, REST_MAX_S) if self._is_busy() else 0
            self._turn = (
                self._loop.call_later(rest_s, self._wake_some) if rest_s else self._loop.call_soon(self._wake_some)
            )

    def _wake_some(self) -> None:
        self._turn = None
        self._spent_ns = 0
        for waiter in list(islice(self._waiting, WAKES_PER_TURN)):
            del self._waiting[waiter]
            waiter.wake()
        self._turn_soon()
