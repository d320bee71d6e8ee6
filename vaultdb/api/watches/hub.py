"""Manages all watches of a node: admission, fan-out, marks of progress and the end.

Writers come first. A revision does not wake the watches: it marks their channel, and a fan-out that takes a bounded
slice of them at a time, at a bounded rate, wakes those. In its turn, a watch sends everything that has happened until
then.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from vaultdb.api.node.lane import Lane
from vaultdb.api.requests.range_requests import WatchPlan
from vaultdb.api.watches import sse
from vaultdb.api.watches.channel import Channel, Channels, Subject, Waiter
from vaultdb.api.watches.history import History
from vaultdb.api.watches.stream import PROGRESS_S, Form, WatchStream
from vaultdb.api.watches.tail import Tail
from vaultdb.api.watches.texts import ChangeTexts
from vaultdb.clock import NS_PER_MS, NS_PER_S, monotonic_ns
from vaultdb.errors import BadRequest, Busy, Unavailable

WAKES_PER_SLICE = 50
REST = 4
"""While requests are under way, the fan-out rests this many times as long as its last slice took."""
REST_MAX_S = 0.5
"""The longest rest. A slice that took longer was held up by something else, such as other programs or a stop of the
process.
"""
BEGIN_BACK = 1_000
"""The ring begins this many revisions before the current one, because watches that resume are a little behind."""
SWEEP_INTERVAL_MS = 500


class Watches:
    """Owns all watches, and everything that they share."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        storage: Lane,
        revision: Callable[[], Awaitable[int]],
        *,
        is_busy: Callable[[], bool],
        watches_max: int,
    ) -> None:
        """`revision` returns the current revision. `is_busy` tells whether requests are under way that should not wait
        for watches.
        """
        self._loop = loop
        self._revision = revision
        self._is_busy = is_busy
        self._watches_max = watches_max
        self.history = History(storage)
        self.stopping = False
        self._channels = Channels()
        self.texts = ChangeTexts(loop, is_busy)
        self.tail = Tail(self.history, self._channels, self._mark, self.texts.on_dropped, self._wake_all)
        self._watches: set[WatchStream] = set()
        self._opening = 0
        self._marked: deque[Channel] = deque()
        self._turn: deque[Waiter] = deque()
        """Watches to be woken of the channel whose turn it is."""
        self._due: deque[WatchStream] = deque()
        """Watches to be woken for a mark of progress. They come before all others, because they are few."""
        self._slice: asyncio.Handle | None = None
        self._swept_ns = 0

    def __len__(self) -> int:
        return len(self._watches)

    async def open(self, plan: WatchPlan, form: Form = sse) -> WatchStream:
        """Begin a watch. Raises Busy, Unavailable, or BadRequest for a position in the future."""
        if self.stopping:
            raise Unavailable("this node is stopping")
        if len(self._watches) + self._opening >= self._watches_max:
            raise Busy(f"{self._watches_max} watches are under way on this node already")
        self._opening += 1
        try:
            watch = self._begin(plan, await self._revision(), form)
        finally:
            self._opening -= 1
            self._rest_unless_watched()
        return watch

    def _begin(self, plan: WatchPlan, present: int, form: Form) -> WatchStream:
        position = present if plan.position is None else plan.position
        if position > present:
            raise BadRequest(
                f"the watch would begin behind revision {position}; the store is at {present}, and not there yet"
            )
        if not self.tail.is_running:
            self.tail.start(max(0, present - BEGIN_BACK))
        subject = Subject(plan.range, plan.keys_only, form.change_rest)
        watch = WatchStream(self, subject, position, conflates=plan.conflate, form=form)
        self._watches.add(watch)
        return watch

    def _rest_unless_watched(self) -> None:
        if not self._watches and not self._opening:
            self.tail.stop()
            self.history.forget()

    def sweep(self, now_ns: int) -> None:
        """Must be called now and then. Wakes the watches that are due for a mark of progress."""
        if now_ns - self._swept_ns >= SWEEP_INTERVAL_MS * NS_PER_MS:
            self._swept_ns = now_ns
            due_ns = now_ns - PROGRESS_S * NS_PER_S
            if not self._due:
                self._due.extend(watch for watch in self._watches if watch.sent_ns <= due_ns)
                self._slice_soon()

    def stop(self) -> None:
        """End every watch in its next turn, and begin no others."""
        self.stopping = True
        for watch in self._watches:
            watch.wake()
        self.history.stop()

    def close(self) -> None:
        """Stop reading changes and waking watches."""
        self.stop()
        self.tail.stop()
        self.texts.close()
        if self._slice is not None:
            self._slice.cancel()

    # Called by watches.

    def join(self, watch: WatchStream) -> Channel:
        channel = self._channels.of(watch.subject)
        channel.watches[watch] = None
        return channel

    def part(self, watch: WatchStream, channel: Channel) -> None:
        del channel.watches[watch]
        if not channel.watches:
            self._channels.remove(channel)

    def leave(self, watch: WatchStream) -> None:
        self._watches.discard(watch)
        self._rest_unless_watched()

    # The fan-out.

    def _mark(self, channel: Channel) -> None:
        if not channel.is_marked:
            channel.is_marked = True
            self._marked.append(channel)
            self._slice_soon()

    def _wake_all(self) -> None:
        self._due = deque(self._watches)
        self._slice_soon()

    def _slice_soon(self) -> None:
        if self._slice is None and (self._due or self._turn or self._marked):
            self._slice = self._loop.call_soon(self._wake_some)

    def _wake_some(self) -> None:
        begun_ns = monotonic_ns()
        for _ in range(WAKES_PER_SLICE):
            if self._due:
                self._due.popleft().wake()
                continue
            while self._marked and not self._turn:
                channel = self._marked.popleft()
                channel.is_marked = False  # a change during its turn gives it another one
                self._turn.extend(channel.watches)
            if not self._turn:
                self._slice = None
                return
            self._turn.popleft().wake()
        self._slice = self._loop.call_soon(self._rest, begun_ns)

    def _rest(self, begun_ns: int) -> None:
        """Schedule the next slice, after the watches that were woken have had their turn."""
        if self._is_busy():
            slice_s = (monotonic_ns() - begun_ns) / NS_PER_S
            self._slice = self._loop.call_later(min(slice_s * REST, REST_MAX_S), self._wake_some)
        else:
            self._slice = self._loop.call_soon(self._wake_some)
