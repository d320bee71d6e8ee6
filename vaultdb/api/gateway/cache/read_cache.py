"""Caches recently read values, to save queries to storage. A table in shared memory shows whether storage has changed a
key since (wire/applied_table.py).

All values are stored packed (packed_values.py). Some are also kept as Python objects, which are several times faster to
read. Those get a sixteenth of the memory, plus whatever the packed values do not use yet, up to 64 MiB in total.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from vaultdb import limits
from vaultdb.api.gateway.cache.packed_values import PackedValues
from vaultdb.api.model.results import ReadValues, Versioned
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.wire.applied_table import AppliedTable, CacheLookup

LARGEST_VALUE_FRACTION = 32
_UNPACKED_FRACTION = 16
_UNPACKED_BYTES_MAX = 64 * limits.MIB
"""The memory limit for cache entries that are kept as Python objects. Freeing this much blocks the event loop for about
20 ms.
"""
_UNPACKED_ENTRY_BYTES = 360
"""The approximate size of a cache entry that is kept as Python objects, not counting its key and value."""
_RESET_FACTOR = 32
"""Determines when the cache entries that are kept as Python objects are all dropped, to make room for keys that have
become popular since. That happens when the total size of the entries that did not fit exceeds this many times the
capacity for such objects.
"""

_Entry = tuple[int, Versioned | None, int]
"""A cache entry: the log index at which the key was read, its value (None for a missing key), and its slot in the
shared-memory table that shows which keys storage has changed.
"""


class _UnpackedEntries(dict[bytes, _Entry | None]):
    """Holds cache entries as Python objects. An entry that is not in the dict is decoded from the compact
    `PackedValues` cache on demand, and a cache miss gives None. Until it is full, the dict keeps every entry that is
    read, so it mostly holds popular keys.
    """

    __slots__ = ("_capacity_bytes", "_packed", "_size_bytes", "_table", "_uncached_bytes")

    def __init__(self, packed: PackedValues, table: AppliedTable) -> None:
        self._packed = packed
        self._table = table
        self._capacity_bytes = self._size_bytes = 0
        self._uncached_bytes = 0
        """The total size of the entries that were read but not kept for lack of room, since the dict was last
        cleared.
        """

    def __missing__(self, key: bytes) -> _Entry | None:
        checksum = crc32(key)
        found = self._packed.get(key, checksum)
        if found is None:
            return None
        read_at, versioned = found
        entry = (read_at, versioned, self._table.slot_of(checksum))
        size_bytes = _entry_bytes(key, versioned)
        if self._size_bytes + size_bytes <= self._capacity_bytes:
            self[key] = entry
            self._size_bytes += size_bytes
        else:
            self._uncached_bytes += size_bytes
            if self._uncached_bytes > _RESET_FACTOR * self._capacity_bytes:
                self._reset()
        return entry

    def forget(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            if (entry := self.pop(key, None)) is not None:
                self._size_bytes -= _entry_bytes(key, entry[1])

    def resize(self, available_bytes: int) -> None:
        """Limit the memory to `available_bytes`. Python returns memory to the system only in large blocks, so all
        entries are dropped at once. The capacity is rounded down to a power of two, which makes that rare.
        """
        self._capacity_bytes = 1 << max(available_bytes, 1).bit_length() - 1
        if self._size_bytes > self._capacity_bytes:
            self._reset()

    def _reset(self) -> None:
        self.clear()
        self._size_bytes = self._uncached_bytes = 0


def _entry_bytes(key: bytes, versioned: Versioned | None) -> int:
    return _UNPACKED_ENTRY_BYTES + len(key) + (0 if versioned is None else len(versioned[VALUE_FIELD]))


class ReadCache:
    """A cache of recently read values. It returns a value only if the key has not changed up to the log index that the
    read requires.
    """

    def __init__(self, table: AppliedTable, capacity_bytes: int) -> None:
        self._table = table
        self._capacity_bytes = capacity_bytes
        self._value_bytes_max = capacity_bytes // LARGEST_VALUE_FRACTION
        self._packed = PackedValues(capacity_bytes - min(capacity_bytes // _UNPACKED_FRACTION, _UNPACKED_BYTES_MAX))
        self._entries = _UnpackedEntries(self._packed, table)

    def values(
        self, keys: Sequence[bytes], min_index: int, min_revision: int, staleness_ms: int | None = None
    ) -> ReadValues | None:
        """Return the cached values of `keys`, or None if at least one key is not cached or its cached value may be out
        of date.
        """
        cached = self._table.lookup_current(self._entries, keys, min_index, min_revision, True)
        return None if cached is None else ReadValues(cached.found, cached.revision, cached.index, staleness_ms)

    def lookup_partial(
        self, keys: Sequence[bytes], min_index: int, min_revision: int
    ) -> CacheLookup[Versioned | None] | None:
        """Look up keys of which only some may be cached. The result holds the cached values that are still up to date,
        and the positions in `keys` of all other keys. Return None if the cache cannot serve a read that requires
        `min_index` and `min_revision`.
        """
        return self._table.lookup_current(self._entries, keys, min_index, min_revision, False)

    def is_valid_at(self, cached: CacheLookup[Versioned | None], keys: Sequence[bytes], index: int) -> bool:
        """Return whether the keys that `lookup_partial` found in the cache still have the same values at the log index
        `index`.
        """
        if cached.index == index:
            return True
        missing = set(cached.missing)
        cached_keys = [key for position, key in enumerate(keys) if position not in missing]
        return self._table.are_unchanged(cached_keys, cached.index, index)

    def put(self, keys: Sequence[bytes], read_at: int, found: Sequence[Versioned | None]) -> None:
        """Cache the values that storage read at the log index `read_at`."""
        for key, versioned in zip(keys, found, strict=False):
            if versioned is None or len(versioned[VALUE_FIELD]) <= self._value_bytes_max:
                self._packed.put(key, read_at, versioned)
        self._entries.forget(keys)
        self._entries.resize(min(self._capacity_bytes - self._packed.size_bytes, _UNPACKED_BYTES_MAX))
