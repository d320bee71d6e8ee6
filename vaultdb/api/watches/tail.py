"""The only reader of changes, and the ring of the newest events.

One question to storage is under way at a time, whatever the number of watches. Events are matched to the channels in
slices, so that other requests get their turns of the loop. The ring is bounded by events, bytes and frames; events that
have left it are read from storage by each watch itself.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from itertools import islice

from vaultdb import limits
from vaultdb.api.node.telling import vital_task
from vaultdb.api.watches.channel import Channel, Channels, Frame
from vaultdb.api.watches.history import Changes, History
from vaultdb.api.watches.sse import Event
from vaultdb.clock import NS_PER_S, deadline_after_ms, monotonic_ns

RING_EVENTS_MAX = 16_384
RING_BYTES_MAX = 16 * limits.MIB
"""The most bytes of keys and values in the ring."""
FRAMES_MAX = 131_072
"""The most frames in all channels together. An event has a frame in each channel that it matches."""
TURN_MS = 5
"""The time spent on matching before others have their turn of the loop. An event is never divided."""
PAUSE_S = 0.002
"""The pause between an answer with events and the next question. Events that come meanwhile share one answer."""
RETRY_S = 0.2
"""The pause if there was no answer, or if an empty one came sooner than this. Asking again at once would be a busy
loop.
"""


class Tail:
    """Owns the ring and the reader, which runs between `start` and `stop`."""

    def __init__(
        self,
        history: History,
        channels: Channels,
        on_frames: Callable[[Channel], None],
        on_dropped: Callable[[Frame], None],
        on_gap: Callable[[], None],
    ) -> None:
        """`on_frames` is called for a channel with new frames, `on_dropped` for a frame that has left the ring, and
        `on_gap` when the ring begins anew at a later revision.
        """
        self._history = history
        self._channels = channels
        self._on_frames = on_frames
        self._on_dropped = on_dropped
        self._on_gap = on_gap
        self._ring: deque[tuple[Event, list[Channel], int]] = deque()
        """The events, each with the channels that have it, and its size."""
        self._ring_bytes = 0
        self._frames = 0
        self._reader: asyncio.Task[None] | None = None
        self.position = 0
        """All events up to this revision have been given to their channels."""
        self.life = 0
        """The number of times that the ring has begun. A watch that was in step in an earlier life no longer is."""

    @property
    def first(self) -> int:
        """The revision of the first event in the ring, or of the next event if the ring is empty."""
        return self.position + 1 - len(self._ring)

    @property
    def is_running(self) -> bool:
        return self._reader is not None

    def start(self, position: int) -> None:
        """Begin to read everything after this revision."""
        self._begin(position)
        self._reader = vital_task(self._read())

    def stop(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            self._reader = None
            self._begin(0)

    def events(self, from_revision: int, count: int) -> list[Event]:
        """At most `count` events of the ring, from a revision that is in it."""
        begin = from_revision - self.first
        return [event for event, _, _ in islice(self._ring, begin, begin + count)]

    async def _read(self) -> None:
        while True:
            asked_ns = monotonic_ns()
            changes = await self._history.ask(self.position + 1, for_watches=True)
            if changes is None:
                await asyncio.sleep(RETRY_S)
            elif changes.oldest > self.position + 1:
                self._skip_to(changes.oldest - 1)
            elif changes.events:
                await self._take(changes)
                if changes.purges:
                    self._skip_to(self.position)
                await asyncio.sleep(PAUSE_S)
            elif monotonic_ns() - asked_ns < RETRY_S * NS_PER_S:
                await asyncio.sleep(RETRY_S)

    async def _take(self, changes: Changes) -> None:
        turn_ends_ns = deadline_after_ms(TURN_MS)
        for event in changes.events:
            if event[0] > self.position + 1:
                self._skip_to(event[0] - 1)
            if event[0] > self.position:
                self._append(event)
            if monotonic_ns() >= turn_ends_ns:
                await asyncio.sleep(0)
                turn_ends_ns = deadline_after_ms(TURN_MS)

    def _append(self, event: Event) -> None:
        channels = self._channels.take(event)
        size_bytes = sum(len(part) for part in event[2] if part is not None)
        self._ring.append((event, channels, size_bytes))
        self._ring_bytes += size_bytes
        self._frames += len(channels)
        self.position = event[0]
        while len(self._ring) > 1 and (
            len(self._ring) > RING_EVENTS_MAX or self._ring_bytes > RING_BYTES_MAX or self._frames > FRAMES_MAX
        ):
            self._drop_oldest()
        for channel in channels:
            self._on_frames(channel)

    def _drop_oldest(self) -> None:
        _, channels, size_bytes = self._ring.popleft()
        self._ring_bytes -= size_bytes
        self._frames -= len(channels)
        for channel in channels:
            self._on_dropped(channel.drop_oldest())

    def _skip_to(self, position: int) -> None:
        """Begin anew at `position`, because the changes before it are no longer kept as they were."""
        self._begin(position)
        self._on_gap()

    def _begin(self, position: int) -> None:
        while self._ring:
            self._drop_oldest()
        self.position = position
        self.life += 1
