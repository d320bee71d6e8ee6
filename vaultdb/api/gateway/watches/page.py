"""A page of past events with an index of their keys, which all watches that are behind share.

The keys of a page are read once, however many watches pass through it. Each watch keeps its own position, so none waits
for another. This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from functools import cached_property
from operator import itemgetter
from typing import Any

from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import ChangeEvent
from vaultdb.kv.store import EVENT_CHANGES, EVENT_REVISION

INDEXED_KEYS_MAX = 32
"""An event with more keys is not indexed. Its keys are sorted, so a watch finds its own by binary search."""
_FEW_EVENTS = 16
"""A watch compares this many events with its range, instead of having the index built."""


class EventPage:
    """Events in the order of their revisions. If there are none, `oldest` is the first revision that is still kept."""

    def __init__(self, events: list[ChangeEvent], oldest: int = 0) -> None:
        self.events = events
        self.oldest = oldest

    def has(self, revision: int) -> bool:
        return self.events[0][EVENT_REVISION] <= revision <= self.events[-1][EVENT_REVISION]

    def candidates(self, watched: Range, after: int, count: int) -> list[ChangeEvent]:
        """Return at most `count` of the events that follow the revision `after`. Up to the last one that is returned,
        only events without a key in `watched` are left out.
        """
        events = self.events
        begin = bisect_right(events, after, key=itemgetter(EVENT_REVISION))
        if len(events) - begin > _FEW_EVENTS:
            keys, numbers, unindexed = self._index
            low = bisect_left(keys, watched.start)
            high = bisect_left(keys, watched.end, low) if watched.end else len(keys)
            if high - low + len(unindexed) < count:
                found = {*numbers[low:high], *unindexed, len(events) - 1}
                return [events[number] for number in sorted(found) if number >= begin]
        return events[begin : begin + count]

    @cached_property
    def _index(self) -> tuple[list[bytes], list[int], list[int]]:
        """The sorted keys, the position of each one's event, and the positions of the events that are not indexed."""
        pairs: list[tuple[Any, int]] = []
        unindexed = []
        for number, event in enumerate(self.events):
            if len(flat := event[EVENT_CHANGES]) > 2 * INDEXED_KEYS_MAX:
                unindexed.append(number)
            else:
                pairs += [(key, number) for key in flat[::2]]
        pairs.sort(key=itemgetter(0))
        return [key for key, _ in pairs], [number for _, number in pairs], unindexed
