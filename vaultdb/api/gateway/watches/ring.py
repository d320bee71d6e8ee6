"""Follows the store's changes, and keeps the newest events in a ring buffer.

Only one query to storage is in flight, however many watches there are. Events are matched to the watched ranges in
time slices, so that other requests are not delayed. The ring is limited in events, bytes and matches.
Watches read older events from storage themselves.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from itertools import islice

from vaultdb import limits
from vaultdb.api.gateway.watches.changes import ChangeReader
from vaultdb.api.gateway.watches.channel import ChannelIndex, MatchedChange, WatchChannel
from vaultdb.api.gateway.watches.page import EventPage
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.watches import ChangeEvent, ChangesReply
from vaultdb.kv.store import EVENT_CHANGES, EVENT_REVISION
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

RING_EVENTS_MAX = 16_384
RING_BYTES_MAX = 16 * limits.MIB
"""The maximum size of the keys and values in the ring, apart from the latest large revision."""
MATCHES_MAX = 131_072
"""The maximum number of matches that the ring buffer holds. An event counts once for each distinct watched range that
it matches.
"""
PAGE_EVENTS = 512
"""The number of revisions in a page of the ring buffer, for watches that are behind."""
PAUSE_S = 0.002
"""The pause before storage is asked for changes again, after it has returned some. The changes made during the pause
then arrive together in the next reply.
"""
RETRY_S = 0.2
"""The pause before storage is asked for changes again, if the last query timed out or returned nothing in less than
this time. It prevents a busy loop.
"""


class EventRing:
    """Owns the ring buffer and the task that fills it, which runs between `start` and `stop`."""

    def __init__(
        self,
        reader: ChangeReader,
        channels: ChannelIndex,
        on_changes: Callable[[WatchChannel], None],
        on_dropped: Callable[[MatchedChange], None],
        on_gap: Callable[[], None],
    ) -> None:
        """`channels` groups the watches by their range. `on_changes` is called for a group that has new changes,
        `on_dropped` for a change that has left the ring buffer, and `on_gap` when the buffer is emptied because events
        were discarded or purged.
        """
        self._changes = reader
        self._channels = channels
        self._on_changes = on_changes
        self._on_dropped = on_dropped
        self._on_gap = on_gap
        self._events: deque[tuple[ChangeEvent, list[WatchChannel], int]] = deque()
        """The buffered events, each with the channels (groups of watches) that it matched and its size in bytes."""
        self._pages: dict[int, EventPage] = {}
        """The pages that watches have asked for, by their revisions divided by PAGE_EVENTS."""
        self._ring_bytes = 0
        self._matches = 0
        self._large_revision = 0
        self._reader: asyncio.Task[None] | None = None
        self.position = 0
        """The revision up to which all events have been matched to the watched ranges."""
        self.generation = 0
        """The number of times that the ring buffer has been reset. A watch that subscribed before the last reset may
        have missed events, and must catch up.
        """

    @property
    def first(self) -> int:
        """The revision of the first event in the ring, or of the next event if the ring is empty."""
        return self.position + 1 - len(self._events)

    @property
    def is_running(self) -> bool:
        return self._reader is not None

    def start(self, position: int) -> None:
        """Start following the changes after this revision."""
        self._reset(position)
        self._reader = critical_task(self._read())

    def stop(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            self._reader = None
            self._reset(0)

    def page(self, revision: int) -> EventPage:
        """Return the page with this revision, which must be in the ring."""
        number = revision // PAGE_EVENTS
        if (page := self._pages.get(number)) is None or not page.has(revision):
            begin = number * PAGE_EVENTS - self.first
            events = [event for event, _, _ in islice(self._events, max(begin, 0), begin + PAGE_EVENTS)]
            page = self._pages[number] = EventPage(events)
        return page

    async def _read(self) -> None:
        while True:
            started_ns = monotonic_ns()
            changes = await self._changes.fetch(self.position + 1, for_watches=True)
            if changes is None:
                await asyncio.sleep(RETRY_S)
            elif changes.oldest > self.position + 1:
                self._skip_to(changes.oldest - 1)
            elif changes.events:
                await self._publish(changes)
                if changes.purges:
                    self._skip_to(self.position)
                await asyncio.sleep(PAUSE_S)
            elif monotonic_ns() - started_ns < RETRY_S * NS_PER_S:
                await asyncio.sleep(RETRY_S)

    async def _publish(self, changes: ChangesReply) -> None:
        for event in changes.events:
            if event[EVENT_REVISION] > self.position + 1:
                self._skip_to(event[EVENT_REVISION] - 1)
            if event[EVENT_REVISION] > self.position:
                self._append(event)
            await loop_slices.checkpoint("watch matching")

    def _append(self, event: ChangeEvent) -> None:
        channels = self._channels.publish(event)
        size_bytes = sum(len(part) for part in event[EVENT_CHANGES] if part is not None)
        if size_bytes > limits.LARGE_REVISION_BYTES:
            while self._events and self.first <= self._large_revision:
                self._drop_oldest()
            self._large_revision, size_bytes = event[EVENT_REVISION], 0
        self._events.append((event, channels, size_bytes))
        self._ring_bytes += size_bytes
        self._matches += len(channels)
        self.position = event[EVENT_REVISION]
        while len(self._events) > 1 and (
            len(self._events) > RING_EVENTS_MAX or self._ring_bytes > RING_BYTES_MAX or self._matches > MATCHES_MAX
        ):
            self._drop_oldest()
        for channel in channels:
            self._on_changes(channel)

    def _drop_oldest(self) -> None:
        event, channels, size_bytes = self._events.popleft()
        self._pages.pop(event[EVENT_REVISION] // PAGE_EVENTS, None)
        self._ring_bytes -= size_bytes
        self._matches -= len(channels)
        for channel in channels:
            self._on_dropped(channel.drop_oldest())

    def _skip_to(self, position: int) -> None:
        """Reset the ring to `position`, because earlier changes were discarded or purged."""
        self._reset(position)
        self._on_gap()

    def _reset(self, position: int) -> None:
        while self._events:
            self._drop_oldest()
        self.position, self._large_revision = position, 0
        self.generation += 1
