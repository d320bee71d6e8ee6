"""A cache that packs values into one block of memory, where small ones take a third of the space of Python objects.

The records form a ring buffer, so the newest overwrite the oldest. A record's *position* is its offset among all bytes
ever added, which shows whether it has been overwritten. A set-associative index finds records: a key's checksum selects
a set of _WAYS slots, and each slot has a position and one byte of the checksum. Keys are compared in full, so a
collision can cause a miss, but never a wrong value. (This is the design of MICA's cache mode.)

A key that would evict another is admitted only if it is its set's *candidate*, which a refused key becomes by chance.
So reading every key once does not evict the keys that are read all the time.
"""

from __future__ import annotations

import mmap
from random import Random
from struct import Struct
from zlib import crc32

from vaultdb.api.model.results import Versioned
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD

_HEAD = Struct("<HIIQQ")
"""The header of a record: the sizes of the key, of the whole record's space and of the value, the value's revision, and
the log index at which it was read. The key and the value follow.
"""
_HEAD_BYTES = _HEAD.size
_BINDING = Struct("<QQ")
"""The layout of the expiry deadline and lease id, which follow the value in the record of a key that expires."""
_BOUND = 1 << 30
"""A bit in a record's value size. It is set if the key expires, so that a deadline and a lease id follow the value."""
_MISSING = 1 << 31
"""The special value size that marks a cached key as not existing in the store."""
_WAYS = 8
_BYTES_PER_SLOT = 96
"""The index has one slot for this many bytes of capacity. Values of 100 bytes then use two thirds of the slots."""
_INDEX_BYTES_PER_SET = 9 * _WAYS + 4
_TAGS = [bytes([tag]) for tag in range(256)]
_NOT_FOUND = (-1, 0, 0, 0, 0, 0)


class PackedValues:
    """Maps keys to packed values, within a fixed capacity. The operating system allocates its pages on first use."""

    def __init__(self, capacity_bytes: int) -> None:
        self._sets = sets = capacity_bytes // (_WAYS * _BYTES_PER_SLOT) + 1
        self._tags = _memory(sets * _WAYS)
        self._positions = memoryview(_memory(8 * sets * _WAYS)).cast("Q")
        self._candidates = memoryview(_memory(4 * sets)).cast("I")
        """For each set of index slots, the checksum of a key that the cache recently refused to store. Only this key
        may evict an entry, which it does the next time that it is stored.
        """
        self._random = Random(0)
        self._ring_bytes = max(capacity_bytes - sets * _INDEX_BYTES_PER_SET, 1)
        self._ring = _memory(self._ring_bytes)
        self._oldest = self._next = self._ring_bytes
        """The positions of the oldest byte that has not been overwritten, and of the next record. A position is an
        offset among all bytes ever added to the ring buffer.
        """

    @property
    def size_bytes(self) -> int:
        """An upper bound of the memory used so far."""
        return self._sets * _INDEX_BYTES_PER_SET + min(self._next - self._ring_bytes, self._ring_bytes)

    def get(self, key: bytes, checksum: int) -> tuple[int, Versioned | None] | None:
        """Look up a key, whose CRC-32 is `checksum`. Return None if it is not cached. Otherwise return the log index at
        which it was read, and its value, which is None if the key did not exist.
        """
        slot, at, _, value_bytes, revision, read_at = self._find(key, checksum)
        if slot < 0:
            return None
        if value_bytes < _BOUND:
            return read_at, (self._ring[at : at + value_bytes], revision)
        if value_bytes == _MISSING:
            return read_at, None
        end = at + value_bytes - _BOUND
        return read_at, (self._ring[at:end], revision, *_BINDING.unpack_from(self._ring, end))

    def put(self, key: bytes, read_at: int, versioned: Versioned | None) -> None:
        """Cache a value that was read at the log index `read_at`. A full cache may refuse it, and then keeps any older
        entry for the key.
        """
        if versioned is None:
            body, value_bytes, revision = key, _MISSING, 0
        else:
            body, value_bytes, revision = (
                key + versioned[VALUE_FIELD],
                len(versioned[VALUE_FIELD]),
                versioned[REVISION_FIELD],
            )
            if len(versioned) > 2:
                body, value_bytes = body + _BINDING.pack(*versioned[2:]), value_bytes + _BOUND
        size_bytes, checksum = _HEAD_BYTES + len(body), crc32(key)
        slot, _, slot_bytes, _, _, _ = self._find(key, checksum)
        if slot_bytes < size_bytes:
            slot, slot_bytes = self._add(slot, checksum, size_bytes), size_bytes
        if slot >= 0:
            at = self._positions[slot] % self._ring_bytes
            self._ring[at : at + size_bytes] = _HEAD.pack(len(key), slot_bytes, value_bytes, revision, read_at) + body

    def _find(self, key: bytes, checksum: int) -> tuple[int, int, int, int, int, int]:
        """Look up a key in the index, and return _NOT_FOUND if it is not cached. Otherwise return its index slot, the
        offset of its value in the ring buffer, the space allocated to its record, the value's size and revision, and
        the log index at which the value was read.
        """
        slot = checksum % self._sets * _WAYS
        end = slot + _WAYS
        while (slot := self._tags.find(_TAGS[checksum >> 24], slot, end)) >= 0:
            position = self._positions[slot]
            if position >= self._oldest:
                at = position % self._ring_bytes
                key_bytes, slot_bytes, value_bytes, revision, read_at = _HEAD.unpack_from(self._ring, at)
                at += _HEAD_BYTES + key_bytes
                if self._ring[at - key_bytes : at] == key:
                    return slot, at, slot_bytes, value_bytes, revision, read_at
            slot += 1
        return _NOT_FOUND

    def _add(self, slot: int, checksum: int, size_bytes: int) -> int:
        """Allocate space for a record, and return its slot in the index, or -1 if the cache refuses it. `slot` is the
        slot that the key already has, or -1 if it has none.
        """
        ring_bytes, position = self._ring_bytes, self._next
        if size_bytes > ring_bytes:
            return -1
        if position % ring_bytes + size_bytes > ring_bytes:  # records do not wrap around
            position += ring_bytes - position % ring_bytes
        oldest = position + size_bytes - ring_bytes
        if slot < 0:
            number = checksum % self._sets
            positions = self._positions[number * _WAYS : (number + 1) * _WAYS]
            if self._candidates[number] != checksum and (oldest > self._oldest or min(positions) >= self._oldest):
                if self._random.getrandbits(1):  # random, because two alternating keys would otherwise never get in
                    self._candidates[number] = checksum
                return -1
            slot = number * _WAYS + positions.tolist().index(min(positions))
            self._tags[slot] = checksum >> 24
        self._positions[slot] = position
        self._next, self._oldest = position + size_bytes, max(self._oldest, oldest)
        return slot


def _memory(size_bytes: int) -> mmap.mmap:
    return mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
