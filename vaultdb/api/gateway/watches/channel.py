"""Matches events to watched ranges. Watches of the same range share a channel, so an event is matched and encoded once
for all of them. This module does no I/O.

A watch that is up to date only stores the number of its next change in the channel, so it costs nothing while nothing
matches.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import ChangeEvent, EncodeBody
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.store import EVENT_AUTHOR, EVENT_CHANGES, EVENT_CLOCK_MS, EVENT_REVISION

LARGE_BYTES = 16 * limits.KIB
"""The size above which a change is sent to a watch's client in several chunks. A smaller change is sent in one piece,
which is at most slightly larger than a normal chunk even if JSON escapes every character.
"""
PART_BYTES = 16
"""The approximate number of bytes that JSON adds to a key or a value."""
_MESSAGES = Range.of_prefix(limits.MESSAGE_PREFIX)


class MatchedChange:
    """The keys and values of one revision that fall into a watched range. The object refers to a slice of the
    revision's event instead of copying it, so that thousands of watched ranges can share one event.
    """

    __slots__ = ("_begin", "_size_bytes", "encoded", "event", "is_in_ring", "parts", "revision", "watch_filter")

    def __init__(self, event: ChangeEvent, watch_filter: WatchFilter, begin: int = 0, end: int | None = None) -> None:
        self.event = event
        self.revision = event[EVENT_REVISION]
        self.parts = (len(event[EVENT_CHANGES]) if end is None else end) - begin
        """The number of keys plus the number of values in this change, that is, twice the number of keys."""
        self.watch_filter = watch_filter
        self.encoded: bytes | None = None
        """The encoded change, or None if it is not cached. `EncodedChanges` accounts for its memory."""
        self.is_in_ring = False
        self._begin = begin
        self._size_bytes = 0

    @property
    def flat(self) -> list[bytes | None]:
        return self.event[EVENT_CHANGES][self._begin : self._begin + self.parts]

    @property
    def is_large(self) -> bool:
        return self.parts * PART_BYTES > 2 * LARGE_BYTES or self.size_bytes > LARGE_BYTES

    @property
    def is_streamed(self) -> bool:
        """Whether the change is too large to encode at once, so that each watch encodes it part by part."""
        return self.size_bytes > limits.LARGE_REVISION_BYTES

    @property
    def size_bytes(self) -> int:
        """The approximate size as JSON, ignoring escapes. The first use iterates over all keys."""
        if self._size_bytes == 0:
            parts = self.flat[::2] if self.watch_filter.keys_only else self.flat
            self._size_bytes = sum(len(part) + PART_BYTES for part in parts if part is not None)
        return self._size_bytes


class WatchFilter(NamedTuple):
    """A watched range, and how its changes are encoded. Watches with equal filters share one `WatchChannel`."""

    range: Range
    keys_only: bool
    encode_body: EncodeBody

    @property
    def _hides_messages(self) -> bool:
        """Whether this filter leaves out Redis pub/sub messages, which are stored under keys that start with a NUL
        byte. A watch gets them only if every key in its range starts with that byte.
        """
        start, end = self.range
        return not (start.startswith(b"\x00") and end and end <= b"\x01")

    @property
    def may_match_messages(self) -> bool:
        start, end = self.range
        return not self._hides_messages and start < _MESSAGES.end and _MESSAGES.start < end

    def matches(self, key: bytes) -> bool:
        start, end = self.range
        is_in_range = key >= start and (not end or key < end)
        return is_in_range and not (key.startswith(limits.MESSAGE_PREFIX) and self._hides_messages)

    def match(self, event: ChangeEvent) -> MatchedChange | None:
        """Return the keys and values of an event that fall into the watched range, or None if there are none. This uses
        binary search, so large events are cheap.
        """
        flat = event[EVENT_CHANGES]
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
                return MatchedChange((event[EVENT_REVISION], event[EVENT_CLOCK_MS], visible, event[EVENT_AUTHOR]), self)
        return MatchedChange(event, self, 2 * first, 2 * last) if first < last else None


class Waiter(Protocol):
    """A watch, as seen by code that only needs to resume it."""

    def resume(self) -> None: ...


class WatchChannel:
    """The recent changes that match one filter, shared by all watches with that filter. The changes are numbered
    consecutively from 0.
    """

    __slots__ = ("_changes", "end", "is_dirty", "watch_filter", "watches")

    def __init__(self, watch_filter: WatchFilter) -> None:
        self.watch_filter = watch_filter
        self.watches: dict[Waiter, None] = {}
        """The subscribed watches, in the order in which they subscribed."""
        self.end = 0
        """The number that the next change will get."""
        self.is_dirty = False
        """Whether there are new changes for which the subscribed watches have yet to be woken."""
        self._changes: deque[MatchedChange] = deque()

    @property
    def first(self) -> int:
        return self.end - len(self._changes)

    def add(self, change: MatchedChange) -> None:
        change.is_in_ring = True
        self._changes.append(change)
        self.end += 1

    def drop_oldest(self) -> MatchedChange:
        return self._changes.popleft()

    def since(self, number: int) -> Iterator[MatchedChange]:
        """Iterate over the changes from this number on. The number must not be below `first`."""
        return islice(self._changes, number - self.first, None)


class ChannelIndex:
    """Finds the channels (groups of watches of the same range) that an event matches. Single keys and prefixes are
    found by hashing, and other ranges are checked one by one.
    """

    def __init__(self) -> None:
        self._by_filter: dict[WatchFilter, WatchChannel] = {}
        self._by_key: dict[bytes, list[WatchChannel]] = {}
        self._by_prefix: dict[int, dict[bytes, list[WatchChannel]]] = {}
        """The channels whose watched range is a key prefix, by the length of the prefix and then by the prefix."""
        self._others: list[WatchChannel] = []

    def __len__(self) -> int:
        return len(self._by_filter)

    def __iter__(self) -> Iterator[WatchChannel]:
        return iter(self._by_filter.values())

    def get_or_create(self, watch_filter: WatchFilter) -> WatchChannel:
        """Return the channel that all watches with this filter share, creating it if necessary."""
        channel = self._by_filter.get(watch_filter)
        if channel is None:
            channel = self._by_filter[watch_filter] = WatchChannel(watch_filter)
            self._bucket(watch_filter).append(channel)
        return channel

    def remove(self, channel: WatchChannel) -> None:
        """Remove a channel (the group of watches with one filter) after its last watch has unsubscribed."""
        del self._by_filter[channel.watch_filter]
        self._bucket(channel.watch_filter).remove(channel)
        self._drop_empty_buckets(channel.watch_filter)

    def publish(self, event: ChangeEvent) -> list[WatchChannel]:
        """Add the event to every channel (group of watches of one range) that it matches, and return those channels.

        This does not yield to the event loop, because a channel created in the meantime would miss the event. It checks
        each channel at most once, however many keys the event has.
        """
        keys = event[EVENT_CHANGES][::2]
        found: Iterable[WatchChannel] = self
        if len(keys) * (1 + len(self._by_prefix) + len(self._others)) <= len(self):
            found = dict.fromkeys(channel for key in keys for channel in self._matching(key))  # type: ignore[arg-type]
        matched = []
        for channel in found:
            change = channel.watch_filter.match(event)
            if change is not None:
                channel.add(change)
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
        """Return the list in which the `WatchChannel` for this filter is indexed. Each watched key and each watched
        prefix has its own list, and all other ranges share one list.
        """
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
