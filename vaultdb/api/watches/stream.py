"""One watch: its position in the history of the store, and the choice of what to send next.

Everything up to `position` that matches has been handed to the connection. In step with the ring, it takes frames from
the channel that it shares; behind it, it reads the ring or pages of storage by itself until it is in step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Protocol

from vaultdb import limits
from vaultdb.api.requests.responses import MARK, HeaderList
from vaultdb.api.watches import sse
from vaultdb.api.watches.channel import Channel, Frame, Serialise, Subject
from vaultdb.api.watches.history import History
from vaultdb.api.watches.tail import Tail
from vaultdb.api.watches.texts import ChangeTexts
from vaultdb.clock import NS_PER_S, monotonic_ns

CHUNK_BYTES = 64 * limits.KIB
"""The size of what a connection is given at once. A client must take one and a half of these in the time that
it has.
"""
LENT_S = 30
"""The time in which a large change must be taken if others wait for room."""
CONFLATED_BYTES = 256 * limits.KIB
"""The most bytes of keys and values in one conflated change. More make a second one."""
EVENTS_PER_TURN = 500
"""The number of events matched for one watch in one turn of the loop."""
PROGRESS_S = 5
"""A watch to which nothing was sent for this long is told how far it has come."""
PAGE_S = PROGRESS_S
"""The time to wait for a page of the past. After that a mark of progress is due, and then the page is asked
for again.
"""
BEHIND_S = 120
"""A watch that does not catch up with the ring in this time is dropped."""

_HEADERS: HeaderList = [
    MARK,
    (b"content-type", sse.CONTENT_TYPE),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),
]


class Hub(Protocol):
    """The part of the hub that a single watch needs."""

    tail: Tail
    history: History
    texts: ChangeTexts
    stopping: bool

    def join(self, watch: WatchStream) -> Channel:
        """Have the watch woken when the channel has new frames."""
        ...

    def part(self, watch: WatchStream, channel: Channel) -> None: ...

    def leave(self, watch: WatchStream) -> None: ...


class Form(Protocol):
    """The form in which a watch is sent, such as the functions of sse.py."""

    @property
    def change_rest(self) -> Serialise:
        """The part of a change that is the same for all watches of one form."""
        ...

    def change_head(self, revision: int, previous: int, from_revision: int | None = None, parts: int = 0) -> bytes: ...

    def progress(self, revision: int, previous: int) -> bytes: ...

    def compacted(self, oldest_revision: int, reason: str) -> bytes: ...

    def dropped(self, reason: str) -> bytes: ...


class _Ended(Exception):
    """Ends the watch with this last event."""

    def __init__(self, event: bytes) -> None:
        super().__init__()
        self.event = event


class _CutOff(Exception):
    """Ends the watch in the middle of an event. Clients ignore that event, because its end is missing."""


class WatchStream:
    """A watch that is being sent. It belongs to the task of its connection; the hub calls `wake`."""

    __slots__ = (
        "_behind_since_ns",
        "_channel",
        "_closed",
        "_conflates",
        "_form",
        "_hub",
        "_is_refused",
        "_lent",
        "_life",
        "_next",
        "_waiter",
        "is_within",
        "position",
        "previous",
        "sent_ns",
        "subject",
    )

    def __init__(self, hub: Hub, subject: Subject, position: int, *, conflates: bool, form: Form = sse) -> None:
        """`subject` must have the `change_rest` of the form."""
        self._hub = hub
        self._form = form
        self.subject = subject
        self.position = position
        self.previous = position
        """The revision of the last change that was sent, or where the watch began."""
        self._conflates = conflates
        self._channel: Channel | None = None
        """None while the watch is not in step."""
        self._next = 0
        """The number of the next frame of the channel."""
        self._life = 0
        self._waiter: asyncio.Future[None] | None = None
        self._behind_since_ns = 0
        self._lent: Frame | None = None
        """The large change that is being sent. Its head has been sent already."""
        self._is_refused = False
        """Whether the watch waits for room for a large change."""
        self._closed = False
        self.is_within = False
        """Whether the last piece from `chunks` ended within a change. The next piece continues that change."""
        self.sent_ns = monotonic_ns()

    @property
    def headers(self) -> HeaderList:
        return [*_HEADERS, (b"vaultdb-revision", b"%d" % self.position)]

    async def chunks(self) -> AsyncIterator[bytes]:
        yield self._form.progress(self.position, self.previous)
        try:
            while True:
                text = self._from_channel() if self._is_in_step() else await self._catch_up()
                if text is None and (self._is_refused or self._is_in_step()):
                    await self._wait()
                    text = self._from_channel() if self._is_in_step() else None
                if self._hub.stopping:
                    raise _Ended(
                        self._form.dropped("this node is stopping; resume on another one, or here in a moment")
                    )
                if text is None and monotonic_ns() - self.sent_ns >= PROGRESS_S * NS_PER_S:
                    text = self._form.progress(self.position, self.previous)
                if text is not None:
                    self.sent_ns = monotonic_ns()
                    self.is_within = self._lent is not None
                    yield text
                if self._lent is not None:
                    async for piece in self._pieces(self._lent):
                        yield piece
        except _Ended as ended:
            yield ended.event
        except _CutOff:
            return

    async def _pieces(self, frame: Frame) -> AsyncIterator[bytes]:
        """Send the rest of a large change. Raises _CutOff."""
        text, begun_ns = frame.text, monotonic_ns()
        assert text is not None
        for begin in range(0, len(text), CHUNK_BYTES):
            is_late = monotonic_ns() - begun_ns > LENT_S * NS_PER_S
            if self._hub.stopping or (is_late and self._hub.texts.is_wanted):
                raise _CutOff
            self.is_within = begin + CHUNK_BYTES < len(text)
            yield text[begin : begin + CHUNK_BYTES]
            self.sent_ns = monotonic_ns()
        self._give_back()

    def _give_back(self) -> None:
        frame, self._lent = self._lent, None
        if frame is not None:
            self._hub.texts.give_back(frame)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._part()
            self._give_back()
            self._hub.texts.leave(self)
            self._hub.leave(self)

    def wake(self) -> None:
        """Let the watch go on: there are frames, a mark of progress is due, or the watch must end."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self) -> None:
        if not self._hub.stopping:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
                self._is_refused = False

    # While in step.

    def _is_in_step(self) -> bool:
        """Whether the watch is in step. It falls out of step if the next frame that it needs has left the ring."""
        channel = self._channel
        if channel is None:
            return False
        if self._life == self._hub.tail.life and self._next >= channel.first:
            return True
        self._part()
        return False

    def _from_channel(self) -> bytes | None:
        """The next frames, as many as fit a chunk, or None if there are none."""
        channel, tail = self._channel, self._hub.tail
        assert channel is not None
        text = None
        if self._next < channel.end:
            text, taken = self._text(channel.since(self._next))
            self._next += taken
        if self._next == channel.end:
            self.position = max(self.position, tail.position)
        return text

    def _part(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            self._hub.part(self, channel)
            self._behind_since_ns = monotonic_ns()

    # While behind.

    async def _catch_up(self) -> bytes | None:
        """Take a step towards the ring. None if nothing in it matched, or if the watch is in step now. Raises
        _Ended.
        """
        tail = self._hub.tail
        if self.position >= tail.position:
            self._channel = self._hub.join(self)
            self._next, self._life = self._channel.end, tail.life
            return None
        if self._behind_since_ns == 0:
            self._behind_since_ns = monotonic_ns()
        elif monotonic_ns() - self._behind_since_ns > BEHIND_S * NS_PER_S:
            behind = tail.position - self.position
            raise _Ended(self._form.dropped(f"too slow: still {behind} revisions behind after {BEHIND_S} s"))
        if self.position + 1 >= tail.first:
            events = tail.events(self.position + 1, EVENTS_PER_TURN)
            await asyncio.sleep(0)
        else:
            try:
                async with asyncio.timeout(PAGE_S):
                    changes = await self._hub.history.page(self.position + 1)
            except TimeoutError:
                return None
            if changes is None:
                return None
            follows = changes.events[0][0] if changes.events else changes.oldest
            if follows > self.position + 1:
                raise _Ended(
                    self._form.compacted(follows, f"what follows revision {self.position} is not kept any more")
                )
            events = changes.events[:EVENTS_PER_TURN]
        if not events:
            return None
        frames = [frame for event in events if (frame := self.subject.frame(event)) is not None]
        text, taken = self._text(frames)
        if taken == len(frames):
            self.position = max(self.position, events[-1][0])
        return text

    # In both cases.

    def _text(self, frames: Iterable[Frame]) -> tuple[bytes | None, int]:
        """Serialise some of the frames. Returns the text and the number of frames, and moves `position` and `previous`.
        Of a large change only the head is returned: the rest is in `_lent`.
        """
        self._is_refused = False
        return self._conflated(frames) if self._conflates else self._each(frames)

    def _each(self, frames: Iterable[Frame]) -> tuple[bytes | None, int]:
        texts: list[bytes] = []
        taken = size_bytes = 0
        for frame in frames:
            if frame.revision > self.position:
                if texts and frame.is_large:
                    break
                text = self._change(frame)
                if text is None:
                    break
                texts.append(text)
                size_bytes += len(text)
            taken += 1
            if self._lent is not None or size_bytes >= CHUNK_BYTES:
                break
        return b"".join(texts) or None, taken

    def _conflated(self, frames: Iterable[Frame]) -> tuple[bytes | None, int]:
        first = last = None
        latest = sse.Latest()
        taken = 0
        for frame in frames:
            taken += 1
            if frame.revision > self.position:
                first, last = first or frame, frame
                latest.add(frame.flat)
                if latest.size_bytes >= CONFLATED_BYTES:
                    break
        if first is None or last is None:
            return None, taken
        if first is last:
            text = self._change(first)
        else:
            revision, clock_ms, *_ = last.event
            merged = Frame((revision, clock_ms, latest.flat, None), self.subject)
            text = self._change(merged, first.revision)
        return text, 0 if text is None else taken

    def _change(self, frame: Frame, from_revision: int | None = None) -> bytes | None:
        """Serialise one change, or only the head of a large one. None if there is no room for a large change now."""
        texts, revision = self._hub.texts, frame.revision
        head = self._form.change_head(revision, self.previous, from_revision, frame.parts)
        if not frame.is_large:
            head += texts.of(frame)
        elif texts.lend(frame, self) is None:
            self._is_refused = True
            return None
        else:
            self._lent = frame
        self.position = self.previous = revision
        return head
