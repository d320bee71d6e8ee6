"""Storage tells by shared memory what it has applied. By it the api process knows that a value read earlier is
the present one, without asking.

    turn       odd while the position is being changed, and never twice the same
    position   the index and the revision that the state has reached
    floor      what was read below this index says nothing about the present
    read_at    when a client last read at this node: written by the api, for consensus (consensus/apply_pacer.py)
    sync       how many ms a sync of the log takes here, while that is slow: written by consensus, for the api
    starts     how often the node was started lately: written by the supervisor (runtime/supervisor_link.py)
    log level  that was ordered for all processes of the node: written by the api (runtime/supervisor_link.py)
    marks      for each group of keys (by their checksum), the index at which one of them last changed

Storage marks what a write changed before it moves the position, and moves that before it answers anybody. The api looks
at the position first, then at floor and mark, and at last whether the turn is still the same. So it never takes a value
for present that was changed at or below that position; and a client that was shown one key's new value is shown no
older one of another key. Values read from a storage process that has died stay valid, since the log alone decides what
the state at an index is. But the next one may begin with a received state, and nobody marked the changes that it
skipped: so the floor is where it begins. Or it begins at an older position, and marks older changes over newer ones:
the turn tells an api process that stood still meanwhile.

Both rely on writes being seen in their order by other processors, as x86 does it; elsewhere there is no such memory.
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
LEASE_WORD = 8
"""From here on stands the leader's lease (lease.py), which has nothing to do with the rest."""
_MARKS = 16
_RECENT_READ_NS = 10 * NS_PER_S


def is_supported() -> bool:
    """Whether this machine shows stores in their order."""
    return platform.machine() in ("x86_64", "AMD64")


class CacheLookup(NamedTuple, Generic[T]):
    """The state of several keys at `index`, as far as it is known."""

    found: list[T | None]
    missing: list[int]
    """The places of the keys that storage must be asked for."""
    revision: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs


class AppliedTable:
    """One process writes, one reads. Each word is read and written whole."""

    def __init__(self, memory: mmap.mmap) -> None:
        self._words = memoryview(memory).cast("Q")
        self._marks = self._words[_MARKS:]
        self._groups = len(self._marks)

    @classmethod
    def of(cls, memory: mmap.mmap | None) -> Self | None:
        """None where there is no shared memory, or where it cannot be used for this."""
        return cls(memory) if memory is not None and is_supported() else None

    # For storage.

    def begin(self, index: int, revision: int) -> None:
        """A storage process starts at this position."""
        words = self._words
        sequence = words[_SEQUENCE] | 1  # its predecessor may have died in one
        words[_SEQUENCE] = sequence
        words[_FLOOR] = index
        words[_REVISION] = revision
        words[_INDEX] = index
        words[_SEQUENCE] = sequence + 1

    def record_write(self, keys: Iterable[bytes], index: int, revision: int) -> None:
        """A write that brought the state to `index` changed these. To be told before it is answered."""
        words, marks, groups = self._words, self._marks, self._groups
        for checksum in map(crc32, keys):
            marks[checksum % groups] = index
        sequence = words[_SEQUENCE] + 1
        words[_SEQUENCE] = sequence
        words[_REVISION] = revision
        words[_INDEX] = index
        words[_SEQUENCE] = sequence + 1

    # For consensus.

    def has_recent_reads(self, now_ns: int) -> bool:
        """Whether clients have read here lately, by the monotonic clock."""
        return now_ns - self._words[_READ_AT] < _RECENT_READ_NS

    def publish_slow_sync(self, slow_ms: int) -> None:
        """0: the disk is quick."""
        self._words[_SYNC] = slow_ms

    # For the api.

    def record_read(self, now_ns: int) -> None:
        self._words[_READ_AT] = now_ns

    @property
    def slow_sync_ms(self) -> int:
        """How long a sync of the log takes while the disk is slow; else 0."""
        return self._words[_SYNC]

    def slot_of(self, checksum: int) -> int:
        """Of the mark of a key with this CRC-32, for `lookup_current`."""
        return _MARKS + checksum % self._groups

    def lookup_current(
        self,
        entries: Mapping[bytes, tuple[int, T, int] | None],
        keys: Sequence[bytes],
        min_index: int,
        min_revision: int,
        needs_all: bool,
    ) -> CacheLookup[T] | None:
        """The current values of those keys that have a current entry. The entry of a key has the index at which it was
        read, its value there, and the place of its mark; `entries` gives None for other keys. None if nothing is
        certain, if this node has not reached `min_index` and `min_revision`, or if `needs_all` and a key is missing.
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
        return CacheLookup(found, missing, revision, index) if words[_SEQUENCE] == sequence else None  # looked at last

    def are_unchanged(self, keys: Iterable[bytes], since: int, until: int) -> bool:
        """Whether it is certain that the keys have the same values at both of these indexes."""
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
    """A key whose value an api process holds. While `words[0]` is `sequence`, nothing has changed at all, and it is the
    present one for certain; otherwise `is_current` tells.
    """

    def __init__(self, words: memoryview, slot: int) -> None:
        self.words = words
        self.sequence = -1
        """In which it was the present one."""
        self._slot = slot
        self._read_at = -1

    def record_read(self, index: int) -> None:
        """From the state at that index."""
        self._read_at = index
        self.sequence = -1

    def is_current(self) -> bool:
        """Whether what was read is the present value, as `AppliedTable.lookup_current` tells it."""
        words = self.words
        sequence = words[_SEQUENCE]
        is_same = words[self._slot] <= self._read_at <= words[_INDEX] and words[_FLOOR] <= self._read_at
        if not is_same or words[_SEQUENCE] != sequence or sequence & 1:
            return False
        self.sequence = sequence
        return True
