"""One watch: its position in the history of the store, and the choice of what to send next.

All matching changes up to `position` have been passed to the connection. A watch that is up to date (*synced*) takes
changes from the channel that it shares with all watches of its range. A watch that is behind looks up its range in
shared pages of the ring buffer or of storage's history, until it has caught up.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from itertools import chain, pairwise
from typing import Protocol

from vaultdb import limits
from vaultdb.api.gateway.watches.changes import ChangeReader
from vaultdb.api.gateway.watches.channel import LARGE_BYTES, MatchedChange, WatchChannel, WatchFilter
from vaultdb.api.gateway.watches.encoded import EncodedChanges
from vaultdb.api.gateway.watches.page import EventPage
from vaultdb.api.gateway.watches.ring import EventRing
from vaultdb.api.model.watches import WatchEncoder
from vaultdb.kv.store import EVENT_REVISION, split_changes
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

CHUNK_BYTES = 64 * limits.KIB
"""The size of the chunks in which a watch's events are written to its connection. To avoid the write timeout, a client
must read 1.5 times this many bytes within that timeout.
"""
CHUNK_EVENTS_MAX = 500
"""The maximum number of missed events from which a watch that is catching up builds one chunk."""
LENT_S = 30
"""How long a client may take to read a large change while other watches are waiting for the memory that the encoded
change occupies.
"""
CONFLATED_BYTES = 256 * limits.KIB
"""The maximum size of the keys and values that are merged into one change for a watch with `conflate`. Further keys go
into the next change.
"""
PROGRESS_S = 5
"""A watch that has sent nothing for this long sends a progress event, unless it has asked for another interval."""
PAGE_S = PROGRESS_S
"""How long to wait for a page of older changes. The watch then sends a progress event, and requests the page again."""
BEHIND_S = 120
"""A watch that stays behind the newest events for this long is ended as too slow."""


class HubInterface(Protocol):
    """The part of `WatchHub`, the manager of all watches, that a single watch needs."""

    ring: EventRing
    changes: ChangeReader
    encoded: EncodedChanges
    stopping: bool

    def subscribe(self, watch: WatchStream) -> WatchChannel:
        """Subscribe the watch to new changes of its range, and return the channel in which they will appear."""
        ...

    def unsubscribe(self, watch: WatchStream, channel: WatchChannel) -> None: ...

    def remove(self, watch: WatchStream) -> None: ...

    def resume_later(self, watches: Iterable[WatchStream]) -> None: ...


class _WatchEnded(Exception):
    """Ends the watch after sending `event`."""

    def __init__(self, event: bytes) -> None:
        super().__init__()
        self.event = event


class _WatchAborted(Exception):
    """Ends the watch in the middle of an event. Clients ignore that event, because its end is missing."""


class ConflatedChange:
    """Joins several changes into one, with the latest state of every key."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes | None] = {}
        self.size_bytes = 0

    def add(self, flat: list[bytes | None]) -> None:
        for key, value in zip(flat[::2], flat[1::2], strict=True):
            assert key is not None
            if key in self._values:
                self.size_bytes -= len(key) + len(self._values.pop(key) or b"")
            self._values[key] = value
            self.size_bytes += len(key) + len(value or b"")

    @property
    def flat(self) -> list[bytes | None]:
        return [part for pair in self._values.items() for part in pair]


class WatchStream:
    """An open watch. It runs in the task of its connection, and the hub calls `resume` when it has work."""

    __slots__ = (
        "_behind_since_ns",
        "_borrowed",
        "_channel",
        "_closed",
        "_conflates",
        "_encoder",
        "_generation",
        "_hub",
        "_next",
        "_progress_position",
        "_waiter",
        "_waits_for_memory",
        "idle_ns",
        "is_mid_change",
        "position",
        "previous",
        "sent_ns",
        "timer_ms",
        "watch_filter",
    )

    def __init__(
        self,
        hub: HubInterface,
        watch_filter: WatchFilter,
        position: int,
        *,
        conflates: bool,
        encoder: WatchEncoder,
        progress_ms: int | None = None,
    ) -> None:
        """`watch_filter.encode_body` must be the encoder's `change_body`."""
        self._hub = hub
        self._encoder = encoder
        self.watch_filter = watch_filter
        self.position = position
        self.previous = position
        """The revision of the last change that was sent, or where the watch began."""
        self._conflates = conflates
        self._channel: WatchChannel | None = None
        """The queue of changes that this watch shares with others of the same range, or None while it is catching
        up.
        """
        self._next = 0
        """The number of the next change to take from `_channel`."""
        self._generation = 0
        self._waiter: loop_slices.Wakeup | None = None
        self._behind_since_ns = 0
        self._borrowed: MatchedChange | None = None
        """The large change that is being sent in chunks, or None. The start of its event, with the revision, has
        already been sent.
        """
        self._waits_for_memory = False
        """Whether the watch is waiting for memory to encode a large change."""
        self._closed = False
        self.is_mid_change = False
        """Whether the last chunk ended in the middle of a change, which the next chunk continues."""
        self.sent_ns = monotonic_ns()
        idle_ms = 1000 * PROGRESS_S if progress_ms is None else max(progress_ms, limits.WATCH_HEARTBEAT_MS)
        self.idle_ns = idle_ms * NS_PER_MS
        """After this long without an event, the watch sends a progress event even if the revision is the same."""
        self.timer_ms = progress_ms if progress_ms is not None and progress_ms < idle_ms else 0
        """The interval at which the watch reports the store's revision in a progress event, provided that writes to
        other keys have advanced the revision. It is 0, which disables these reports, unless the client has asked for an
        interval shorter than `idle_ns`.
        """
        self._progress_position = position

    @property
    def reported(self) -> int:
        """The revision of the last event that was sent."""
        return max(self.previous, self._progress_position)

    async def chunks(self) -> AsyncIterator[bytes]:
        yield self._progress()
        try:
            while True:
                was_synced = self._is_synced()
                text = self._from_channel() if was_synced else await self._catch_up()
                if text is None and (self._waits_for_memory or was_synced):
                    await self._wait()
                    text = self._from_channel() if self._is_synced() else None
                if self._hub.stopping:
                    raise _WatchEnded(self._encoder.dropped("this node is stopping; resume the watch on another node"))
                if text is None and self._is_progress_due():
                    text = self._progress()
                if text is not None:
                    self.sent_ns = monotonic_ns()
                    self.is_mid_change = self._borrowed is not None
                    yield text
                if self._borrowed is not None:
                    async for piece in self._pieces(self._borrowed):
                        yield piece
                    self._hub.resume_later((self,))  # Large changes are sent at the bounded rate of the fan-out.
                    await self._wait()
                elif self._channel is not None and self._next < self._channel.end and not self._waits_for_memory:
                    await loop_slices.checkpoint("watch")
        except _WatchEnded as ended:
            yield ended.event
        except _WatchAborted:
            return

    def _is_progress_due(self) -> bool:
        has_news = self.timer_ms > 0 and self.position > self.reported
        return has_news or monotonic_ns() - self.sent_ns >= self.idle_ns

    def _progress(self) -> bytes:
        self._progress_position = self.position
        return self._encoder.progress(self.position, self.previous)

    async def _pieces(self, change: MatchedChange) -> AsyncIterator[bytes]:
        """Yield the body of a large change in chunks. Raises _WatchAborted."""
        started_ns = monotonic_ns()
        _, clock_ms, _, by = change.event
        texts: Iterable[bytes] = (change.encoded or b"",)
        if change.is_streamed:
            parts = split_changes(change.flat, CHUNK_BYTES)
            texts = self._encoder.change_body_parts(clock_ms, parts, self.watch_filter.keys_only, by)
        chunks = (text[at : at + CHUNK_BYTES] for text in texts for at in range(0, len(text), CHUNK_BYTES))
        for chunk, following in pairwise(chain(chunks, [b""])):
            is_late = monotonic_ns() - started_ns > LENT_S * NS_PER_S
            if self._hub.stopping or (is_late and self._hub.encoded.has_waiters):
                raise _WatchAborted
            self.is_mid_change = bool(following)
            yield chunk
            self.sent_ns = monotonic_ns()
            if change.is_streamed:
                await loop_slices.checkpoint("watch")
        self._release_borrowed()

    def _release_borrowed(self) -> None:
        change, self._borrowed = self._borrowed, None
        if change is not None:
            self._hub.encoded.release(change)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._unsubscribe()
            self._release_borrowed()
            self._hub.encoded.cancel_wait(self)
            self._hub.remove(self)

    def resume(self) -> None:
        """Run the watch within the caller's time slice, if it is waiting for work."""
        if self._waiter is not None:
            self._waiter.resume()

    def wake(self) -> None:
        """Let the watch run in the next iteration of the event loop, because it must end."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self) -> None:
        if not self._hub.stopping:
            self._waiter = loop_slices.Wakeup()
            try:
                await self._waiter
            finally:
                self._waiter = None
                self._waits_for_memory = False

    # While the watch is synced.

    def _is_synced(self) -> bool:
        """Return whether the watch is up to date, so that it can take changes from the queue that it shares with other
        watches of its range. If its next change has already left the buffer of recent events, unsubscribe the watch and
        return False.
        """
        channel = self._channel
        if channel is None:
            return False
        if self._generation == self._hub.ring.generation and self._next >= channel.first:
            return True
        self._unsubscribe()
        return False

    def _from_channel(self) -> bytes | None:
        """Encode as many new changes of the watched range as fit into a chunk. Returns None if there is nothing to
        send.
        """
        channel, ring = self._channel, self._hub.ring
        assert channel is not None
        text = None
        if self._next < channel.end:
            text, taken = self._encode(channel.since(self._next))
            self._next += taken
        if self._next == channel.end:
            self.position = max(self.position, ring.position)
        return text

    def _unsubscribe(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            self._hub.unsubscribe(self, channel)
            self._behind_since_ns = monotonic_ns()

    # While the watch is behind.

    async def _catch_up(self) -> bytes | None:
        """Process the next events that the watch has missed, or subscribe it if it has caught up. Returns the encoded
        changes, or None if there is nothing to send. Raises _WatchEnded.
        """
        ring = self._hub.ring
        text = await self._next_missed() if self.position < ring.position else None
        if self.position >= ring.position:  # After any wait, the watch could be behind again.
            self._channel = self._hub.subscribe(self)
            self._next, self._generation = self._channel.end, ring.generation
        return text

    async def _next_missed(self) -> bytes | None:
        ring = self._hub.ring
        if self._behind_since_ns == 0:
            self._behind_since_ns = monotonic_ns()
        elif monotonic_ns() - self._behind_since_ns > BEHIND_S * NS_PER_S:
            behind = ring.position - self.position
            raise _WatchEnded(
                self._encoder.dropped(
                    f"the watch was closed, because the client is too slow:"
                    f" it is still {behind} revisions behind after {BEHIND_S} s"
                )
            )
        await loop_slices.checkpoint("watch")
        page: EventPage | None
        if self.position + 1 >= ring.first:
            page = ring.page(self.position + 1)
        else:
            try:
                async with asyncio.timeout(PAGE_S):
                    page = await self._older_page()
            except TimeoutError:
                return None
            if page is None:
                return None
            follows = page.events[0][EVENT_REVISION] if page.events else page.oldest
            if follows > self.position + 1:
                message = (
                    f"the changes after revision {self.position} are no longer kept on this node;"
                    " read the keys again and start a new watch"
                )
                raise _WatchEnded(self._encoder.compacted(follows, message))
            await loop_slices.checkpoint("watch")
        if not (events := page.candidates(self.watch_filter.range, self.position, CHUNK_EVENTS_MAX)):
            return None
        matched = [change for event in events if (change := self.watch_filter.match(event)) is not None]
        text, taken = self._encode(matched)
        if taken == len(matched):
            self.position = max(self.position, events[-1][EVENT_REVISION])
        return text

    async def _older_page(self) -> EventPage | None:
        """Fetch the next events for a watch that is catching up. They come from storage's history of recent events or,
        if that no longer has them, from the older changes that retention rules keep. A watch that may match pub/sub
        messages cannot use those older changes, because messages are never retained.
        """
        reader, first = self._hub.changes, self.position + 1
        page = await reader.page(first)
        if page is None or page.events or page.oldest <= first or self.watch_filter.may_match_messages:
            return page
        return await reader.retained_page(self.watch_filter.range, first, page.oldest - 1)

    # Encoding.

    def _encode(self, matched: Iterable[MatchedChange]) -> tuple[bytes | None, int]:
        """Encode the first changes in `matched`, and advance `position` and `previous`. Returns the bytes and the
        number of changes consumed. For a large change only the start of its event is returned, and the change is stored
        in `_borrowed` so that its keys and values can follow in chunks.
        """
        self._waits_for_memory = False
        return self._encode_conflated(matched) if self._conflates else self._encode_each(matched)

    def _encode_each(self, matched: Iterable[MatchedChange]) -> tuple[bytes | None, int]:
        texts: list[bytes] = []
        taken = size_bytes = 0
        change_head = self._encoder.change_head
        for change in matched:
            if change.revision > self.position:
                if (text := change.encoded) is not None and len(text) <= LARGE_BYTES:  # another watch has sent it
                    text = change_head(change.revision, self.previous, None, change.parts) + text
                    self.position = self.previous = change.revision
                elif (texts and change.is_large) or (text := self._encode_change(change)) is None:
                    break
                texts.append(text)
                size_bytes += len(text)
            taken += 1
            if self._borrowed is not None or size_bytes >= CHUNK_BYTES:
                break
        return b"".join(texts) or None, taken

    def _encode_conflated(self, matched: Iterable[MatchedChange]) -> tuple[bytes | None, int]:
        first = last = None
        latest = ConflatedChange()
        taken = 0
        for change in matched:
            taken += 1
            if change.revision > self.position:
                first, last = first or change, change
                latest.add(change.flat)
                if latest.size_bytes >= CONFLATED_BYTES:
                    break
        if first is None or last is None:
            return None, taken
        if first is last:
            text = self._encode_change(first)
        else:
            revision, clock_ms, *_ = last.event
            merged = MatchedChange((revision, clock_ms, latest.flat, None), self.watch_filter)
            text = self._encode_change(merged, first.revision)
        return text, 0 if text is None else taken

    def _encode_change(self, change: MatchedChange, from_revision: int | None = None) -> bytes | None:
        """Encode one change as an event. If the change is large, encode only the start of the event, without the keys
        and values. Returns None if a large change has to wait for memory.
        """
        encoded, revision = self._hub.encoded, change.revision
        head = self._encoder.change_head(revision, self.previous, from_revision, change.parts)
        if not change.is_large:
            head += encoded.encode(change)
        elif not encoded.borrow(change, self):
            self._waits_for_memory = True
            return None
        else:
            self._borrowed = change
        self.position = self.previous = revision
        return head
