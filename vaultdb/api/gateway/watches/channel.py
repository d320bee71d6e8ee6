"""Channels, which watches of the same range share. An event is matched and serialised once for all of them.

Pure. A watch that is in step only keeps the number of its next frame in the channel. It costs nothing while nothing
matches.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.api.http.protocol import sse
from vaultdb.api.http.protocol.sse import ChangeEvent
from vaultdb.api.model.ranges import Range
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.store import Author

EncodeBody = Callable[[int, list[bytes | None], bool, Author | None], bytes]
"""Makes the text that all watches of a range share, from the log time, [key, value or None, …], whether only keys are
sent, and who made the change.
"""

LARGE_BYTES = 16 * limits.KIB
"""The size from which a change is large. Even with all characters that JSON may escape, a smaller one is hardly more
than what a connection is given at once.
"""
PART_BYTES = 16
"""The approximate number of bytes that JSON adds to a key or a value."""
_MESSAGES = Range.of_prefix(limits.MESSAGE_PREFIX)


class MatchedChange:
    """The part of an event that matches a channel. It is a slice of the event, so that thousands of channels may share
    one event.
    """

    __slots__ = ("_begin", "_end", "_size_bytes", "encoded", "event", "is_in_ring", "watch_filter")

    def __init__(self, event: ChangeEvent, watch_filter: WatchFilter, begin: int = 0, end: int | None = None) -> None:
        self.event = event
        self.watch_filter = watch_filter
        self.encoded: bytes | None = None
        """The serialised text, if it is kept; encoded.py keeps account of it."""
        self.is_in_ring = False
        self._begin = begin
        self._end = end
        self._size_bytes = 0

    @property
    def revision(self) -> int:
        return self.event[0]

    @property
    def flat(self) -> list[bytes | None]:
        return self.event[2][self._begin : self._end]

    @property
    def parts(self) -> int:
        """The number of keys and values."""
        return (len(self.event[2]) if self._end is None else self._end) - self._begin

    @property
    def is_large(self) -> bool:
        return self.parts * PART_BYTES > 2 * LARGE_BYTES or self.size_bytes > LARGE_BYTES

    @property
    def size_bytes(self) -> int:
        """The approximate size as JSON, or less if many characters must be escaped. This looks at every key."""
        if self._size_bytes == 0:
            parts = self.flat[::2] if self.watch_filter.keys_only else self.flat
            self._size_bytes = sum(len(part) + PART_BYTES for part in parts if part is not None)
        return self._size_bytes


class WatchFilter(NamedTuple):
    """Describes the changes that a channel has: those of this range."""

    range: Range
    keys_only: bool
    encode_body: EncodeBody = sse.change_body

    @property
    def _hides_messages(self) -> bool:
        """Messages are not keys. A watch only gets them if its whole range starts with a NUL byte, as they do."""
        start, end = self.range
        return not (start.startswith(b"\x00") and end and end <= b"\x01")

    def matches(self, key: bytes) -> bool:
        start, end = self.range
        is_in_range = key >= start and (not end or key < end)
        return is_in_range and not (key.startswith(limits.MESSAGE_PREFIX) and self._hides_messages)

    def match(self, event: ChangeEvent) -> MatchedChange | None:
        """The part of an event that matches, or None if nothing does. The cost hardly grows with the size of
        the event.
        """
        flat = event[2]
        if len(flat) == 2:
            return MatchedChange(event, self) if self.matches(flat[0]) else None  # type: ignore[arg-type]

        def key(number: int) -> bytes:
            return flat[2 * number]  # type: ignore[return-value]

        start, end = self.range
        numbers = range(len(flat) // 2)
        first = bisect_left(numbers, start, key=key)
        last = bisect_left(numbers, end, first, key=key) if end else len(numbers)
        if start < _MESSAGES.end and self._hides_messages:
            low, high = (bisect_left(numbers, bound, first, last, key=key) for bound in _MESSAGES)
            if low == first:
                first = high
            elif low < high:
                visible = flat[2 * first : 2 * low] + flat[2 * high : 2 * last]
                return MatchedChange((event[0], event[1], visible, event[3]), self)
        return MatchedChange(event, self, 2 * first, 2 * last) if first < last else None


class Waiter(Protocol):
    """A watch, for those that only wake it."""

    def wake(self) -> None: ...


class WatchChannel:
    """The frames of one subject that are still in the ring, numbered from the creation of the channel."""

    __slots__ = ("_frames", "end", "is_dirty", "watch_filter", "watches")

    def __init__(self, watch_filter: WatchFilter) -> None:
        self.watch_filter = watch_filter
        self.watches: dict[Waiter, None] = {}
        """The watches that are in step, in the order in which they came."""
        self.end = 0
        """The number of the next frame."""
        self.is_dirty = False
        """Whether the channel waits for its turn in the fan-out."""
        self._frames: deque[MatchedChange] = deque()

    @property
    def first(self) -> int:
        return self.end - len(self._frames)

    def add(self, frame: MatchedChange) -> None:
        frame.is_in_ring = True
        self._frames.append(frame)
        self.end += 1

    def drop_oldest(self) -> MatchedChange:
        return self._frames.popleft()

    def since(self, number: int) -> Iterator[MatchedChange]:
        """The frames from this number on. The number must not be below `first`."""
        return islice(self._frames, number - self.first, None)


class ChannelIndex:
    """Finds the channels that an event matches: exact keys and prefixes by hashing, other ranges one by one."""

    def __init__(self) -> None:
        self._by_filter: dict[WatchFilter, WatchChannel] = {}
        self._by_key: dict[bytes, list[WatchChannel]] = {}
        self._by_prefix: dict[int, dict[bytes, list[WatchChannel]]] = {}
        """By the length of the prefix, then by the prefix."""
        self._others: list[WatchChannel] = []

    def __len__(self) -> int:
        return len(self._by_filter)

    def __iter__(self) -> Iterator[WatchChannel]:
        return iter(self._by_filter.values())

    def get_or_create(self, watch_filter: WatchFilter) -> WatchChannel:
        """The channel of this subject, which is created if there is none."""
        channel = self._by_filter.get(watch_filter)
        if channel is None:
            channel = self._by_filter[watch_filter] = WatchChannel(watch_filter)
            self._bucket(watch_filter).append(channel)
        return channel

    def remove(self, channel: WatchChannel) -> None:
        """Remove a channel with which no watch is in step any more."""
        del self._by_filter[channel.watch_filter]
        self._bucket(channel.watch_filter).remove(channel)
        self._drop_empty_buckets(channel.watch_filter)

    def publish(self, event: ChangeEvent) -> list[WatchChannel]:
        """Give the event to every channel that it matches, and return these. This is a single step, because a channel
        that is created meanwhile would miss the event. It costs at most a look at each channel, however many keys there
        are.
        """
        keys = event[2][::2]
        found: Iterable[WatchChannel] = self
        if len(keys) * (1 + len(self._by_prefix) + len(self._others)) <= len(self):
            found = dict.fromkeys(channel for key in keys for channel in self._matching(key))  # type: ignore[arg-type]
        matched = []
        for channel in found:
            frame = channel.watch_filter.match(event)
            if frame is not None:
                channel.add(frame)
                matched.append(channel)
        return matched

    def _matching(self, key: bytes) -> Iterator[WatchChannel]:
        yield from self._by_key.get(key, ())
        for length, prefixes in self._by_prefix.items():
            yield from prefixes.get(key[:length], ())
        for channel in self._others:
            if channel.watch_filter.matches(key):
                yield channel

    def _bucket(self, watch_filter: WatchFilter) -> list[WatchChannel]:
        """The lists that have the channels of this range."""
        start, end = watch_filter.range
        if end == start + b"\x00":
            return self._by_key.setdefault(start, [])
        if end == end_of_prefix(start):
            return self._by_prefix.setdefault(len(start), {}).setdefault(start, [])
        return self._others

    def _drop_empty_buckets(self, watch_filter: WatchFilter) -> None:
        start, _ = watch_filter.range
        if not self._by_key.get(start, True):
            del self._by_key[start]
        prefixes = self._by_prefix.get(len(start), {})
        if not prefixes.get(start, True):
            del prefixes[start]
            if not prefixes:
                del self._by_prefix[len(start)]
