"""A table in shared memory where storage publishes what it has applied.

The api process uses it to check that a cached value is still current, without sending a message. Its words are:

    sequence   a seqlock counter: odd while the position is being changed, and never the same twice
    position   the index and the revision that the state has reached
    floor      values read below this index cannot be validated
    read_at    when a client last read at this node: written by the api, for consensus
    sync       the duration of a log sync in ms, while syncs are slow: written by consensus, for the api
    starts     how often the node was started recently: written by the supervisor
    log level  the level set for all processes of the node: written by the api
    marks      for each group of keys (by checksum), the index at which one of them last changed

Storage first marks the keys that a write changed, then advances the position, and only then replies. The api reads the
position, then the floor and the mark, and finally checks that the sequence is unchanged. So it never accepts a cached
value that was changed at or below that position, and a client that has seen one key's new value never sees an older
value of another key.

Values read from a storage process that has since died stay valid, because the log alone determines the state at an
index. But its successor may start from a snapshot, whose skipped changes were never marked, so the floor is set to its
starting index. It may also start at an older position, and overwrite newer marks with older ones. An api process that
was paused meanwhile detects this by the sequence.

Both sides rely on other processors seeing stores in order, as on x86. On other architectures the table is not used.
"""

from __future__ import annotations

import mmap
import platform
from collections.abc import Iterable, Mapping, Sequence
from typing import Generic, NamedTuple, Self, TypeVar
from zlib import crc32

from vaultdb.runtime.clock import NS_PER_S

T = TypeVar("T")

_SEQUENCE, _INDEX, _REVISION, _FLOOR, _READ_AT, _SYNC = range(6)
_MARKS = 16
_RECENT_READ_NS = 10 * NS_PER_S


def is_supported() -> bool:
    """Return whether this architecture makes stores visible to other processors in order."""
    return platform.machine() in ("x86_64", "AMD64")


class CacheLookup(NamedTuple, Generic[T]):
    """The result of a cache lookup: the values that are known to be unchanged as of the log index `index`."""

    found: list[T | None]
    missing: list[int]
    """The positions of the keys that must be read from storage."""
    revision: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used


class AppliedTable:
    """A table in shared memory from which the api process can tell whether a cached value is still current.

    Each 64-bit word of it has a single writer, and is read and written atomically.
    """

    def __init__(self, memory: mmap.mmap) -> None:
        self._words = memoryview(memory).cast("Q")
        self._marks = self._words[_MARKS:]
        self._groups = len(self._marks)

    @classmethod
    def of(cls, memory: mmap.mmap | None) -> Self | None:
        """Return the table in `memory`, or None if there is no shared memory or the architecture is not supported."""
        return cls(memory) if memory is not None and is_supported() else None

    # Called by storage.

    def begin(self, index: int, revision: int) -> None:
        """Publish the log index and the revision at which a storage process starts."""
        words = self._words
        sequence = words[_SEQUENCE] | 1  # the previous process may have died during an update
        words[_SEQUENCE] = sequence
        words[_FLOOR] = index
        words[_REVISION] = revision
        words[_INDEX] = index
        words[_SEQUENCE] = sequence + 1

    def record_write(self, keys: Iterable[bytes], index: int, revision: int) -> None:
        """Publish a write that changed `keys` and reached `index`. Call this before replying to the write."""
        words, marks, groups = self._words, self._marks, self._groups
        for checksum in map(crc32, keys):
            marks[checksum % groups] = index
        sequence = words[_SEQUENCE] + 1
        words[_SEQUENCE] = sequence
        words[_REVISION] = revision
        words[_INDEX] = index
        words[_SEQUENCE] = sequence + 1

    # Called by consensus.

    def has_recent_reads(self, now_ns: int) -> bool:
        """Return whether clients have read from this node recently. `now_ns` is on the monotonic clock."""
        return now_ns - self._words[_READ_AT] < _RECENT_READ_NS

    def publish_slow_sync(self, slow_ms: int) -> None:
        """Publish how long a log sync takes, or 0 if the disk is fast."""
        self._words[_SYNC] = slow_ms

    # Called by the api.

    def record_read(self, now_ns: int) -> None:
        self._words[_READ_AT] = now_ns

    @property
    def slow_sync_ms(self) -> int:
        """The duration of a log sync while the disk is slow, or else 0."""
        return self._words[_SYNC]

    def slot_of(self, checksum: int) -> int:
        """Return the position in the table of the change marker for keys with the CRC-32 `checksum`.

        That word holds the last log index at which any of the keys that share it changed.
        """
        return _MARKS + checksum % self._groups

    def lookup_current(
        self,
        entries: Mapping[bytes, tuple[int, T, int] | None],
        keys: Sequence[bytes],
        min_index: int,
        min_revision: int,
        needs_all: bool,
    ) -> CacheLookup[T] | None:
        """Return the cached values of those `keys` that no write has changed since they were read.

        `entries` maps a key to (log index at which it was read, value, result of `slot_of`), or to None if it is not
        cached.

        Return None if the table was being updated, if this node has not reached `min_index` and `min_revision`, or if
        `needs_all` is set and a key is not cached or may have changed.
        """
        words = self._words
        sequence, index, revision, floor = words[_SEQUENCE], words[_INDEX], words[_REVISION], words[_FLOOR]
        if index < min_index or revision < min_revision or sequence & 1:
            return None
        found: list[T | None] = []
        missing = []
        for key in keys:
            entry = entries[key]
            if entry is not None:
                read_at, value, slot = entry
                if words[slot] <= read_at <= index and floor <= read_at:
                    found.append(value)
                    continue
            if needs_all:
                return None
            missing.append(len(found))
            found.append(None)
        return CacheLookup(found, missing, revision, index) if words[_SEQUENCE] == sequence else None  # checked last

    def are_unchanged(self, keys: Iterable[bytes], since: int, until: int) -> bool:
        """Return whether the keys certainly have the same values at the indexes `since` and `until`."""
        words, marks, groups = self._words, self._marks, self._groups
        sequence = words[_SEQUENCE]
        if sequence & 1 or not words[_FLOOR] <= since <= until <= words[_INDEX]:
            return False
        return (
            max([marks[checksum % groups] for checksum in map(crc32, keys)]) <= since and words[_SEQUENCE] == sequence
        )

    def track(self, key: bytes) -> TrackedKey:
        return TrackedKey(self._words, self.slot_of(crc32(key)))


class TrackedKey:
    """Checks whether one key may have been written since its cached value was read.

    As long as the table's change counter, `words[0]`, equals `sequence`, nothing at all was written, and the cached
    value can be used. Otherwise call `is_current`.
    """

    def __init__(self, words: memoryview, slot: int) -> None:
        self.words = words
        self.sequence = -1
        """The table's change counter when the value was last found to be current, or -1 if it has not been
        checked yet.
        """
        self._slot = slot
        self._read_at = -1

    def record_read(self, index: int) -> None:
        """Record that the key's cached value was read when storage had applied the log up to `index`."""
        self._read_at = index
        self.sequence = -1

    def is_current(self) -> bool:
        """Return True if no write has changed the key since its cached value was read.

        False means only that it may have changed, since keys share their slots in the table, or that the table was
        being updated.
        """
        words = self.words
        sequence = words[_SEQUENCE]
        is_same = words[self._slot] <= self._read_at <= words[_INDEX] and words[_FLOOR] <= self._read_at
        if not is_same or words[_SEQUENCE] != sequence or sequence & 1:
            return False
        self.sequence = sequence
        return True
