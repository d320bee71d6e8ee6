"""Copies the cache's live values forward before their segment is reused, so that old versions do not evict them.

This is the cleaner of a log-structured store. It copies only while most of the ring is dead. Otherwise the cache is
really full, and evicts the oldest values. Writes never wait for the cleaner: if they overtake it, values are evicted.
"""

from __future__ import annotations

from bisect import bisect_left
from random import Random
from typing import Final

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.background import NEVER_NS
from vaultdb.storage.db.cache import ValueCache
from vaultdb.wire.cache import SEGMENTS

_DUE_SEGMENTS: Final = SEGMENTS * 3 // 4
_URGENT_SEGMENTS: Final = _DUE_SEGMENTS + 2
"""The numbers of uncleaned segments at which cleaning begins, and at which it no longer pauses between its steps."""
_PAUSE_NS: Final = 4 * NS_PER_MS
_SAMPLES_PER_SEGMENT: Final = 4


class CacheCleaner:
    """A background worker. Each step checks and copies a few records, so no write can come between the two."""

    def __init__(self, cache: ValueCache) -> None:
        self._cache = cache
        self._random = Random(0)
        self._position = self._paused_until_ns = 0

    @property
    def next_ns(self) -> int:
        waiting = len(self._cache.uncleaned)
        if waiting < _DUE_SEGMENTS or self._cache.is_hidden:
            return NEVER_NS
        return self._paused_until_ns if waiting < _URGENT_SEGMENTS else 0

    def advance(self, now_ns: int) -> None:
        """Clean the next records of the oldest uncleaned segment. Call this only when it is due."""
        cache = self._cache
        self._paused_until_ns = now_ns + _PAUSE_NS
        start, offsets = cache.uncleaned[0]
        first = bisect_left(offsets, self._position - start)
        if first == len(offsets) or (first == 0 and not self._is_mostly_dead()):
            cache.uncleaned.popleft()
            return
        last = min(first + limits.STEP_ROWS, bisect_left(offsets, offsets[first] + limits.STEP_BYTES))
        self._position = start + offsets[last - 1] + 1
        keys = cache.reader.live_keys(start, offsets[first:last])
        if keys and (cached := cache.reader.lookup(keys, 0, 0)) is not None:
            cache.fill(keys, cached[0])

    def _is_mostly_dead(self) -> bool:
        """Estimate, from random bytes, whether live values take less than half of the ring.

        Unused space counts as part of the nearest record, and a segment without records counts as live. Copying would
        not free that space, and might otherwise never end.
        """
        reader, live = self._cache.reader, 0
        for start, offsets in self._cache.uncleaned:
            for _ in range(_SAMPLES_PER_SEGMENT):
                at = min(bisect_left(offsets, self._random.randrange(reader.segment_bytes)), len(offsets) - 1)
                live += len(reader.live_keys(start, [offsets[at]])) if offsets else 1
        return 2 * live < SEGMENTS * _SAMPLES_PER_SEGMENT
