"""Caches values that were read recently, so that storage need not be asked for them again. The table of what storage
has applied tells whether they are still current (wire/applied_table.py).

All values are kept packed (packed_values.py). Some are also kept as objects, which are several times as quick to read.
These have a sixteenth of the memory, and borrow what the packed ones do not need yet, up to 64 MiB in all.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from vaultdb import limits
from vaultdb.api.gateway.cache.packed_values import PackedValues
from vaultdb.api.model.results import ReadValues, Versioned
from vaultdb.wire.applied_table import AppliedTable, CacheLookup

LARGEST_VALUE_FRACTION = 32
_UNPACKED_FRACTION = 16
_UNPACKED_BYTES_MAX = 64 * limits.MIB
"""It takes some 20 ms to drop so many."""
_UNPACKED_ENTRY_BYTES = 360
"""The approximate size of an unpacked entry, not counting its key and value."""
_RESET_FACTOR = 32
"""The unpacked entries are dropped, and so chosen anew, once reads have unpacked this many times their capacity."""

_Entry = tuple[int, Versioned | None, int]
"""The index of the state that was read, what was found (None: no such key), and the place of the key's mark."""


class _UnpackedEntries(dict[bytes, _Entry | None]):
    """Gives the entry of any key, or None. It keeps the first ones that are read, mostly those of popular keys."""

    __slots__ = ("_capacity_bytes", "_packed", "_size_bytes", "_table", "_uncached_bytes")

    def __init__(self, packed: PackedValues, table: AppliedTable) -> None:
        self._packed = packed
        self._table = table
        self._capacity_bytes = self._size_bytes = 0
        self._uncached_bytes = 0
        """The size of the entries that were unpacked for a read, and not kept."""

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
        """Stay within this room. Python returns memory to the system only in large pieces, so all entries are dropped
        at once. The capacity is a power of two, so that this happens only a few times.
        """
        self._capacity_bytes = 1 << max(available_bytes, 1).bit_length() - 1
        if self._size_bytes > self._capacity_bytes:
            self._reset()

    def _reset(self) -> None:
        self.clear()
        self._size_bytes = self._uncached_bytes = 0


def _entry_bytes(key: bytes, versioned: Versioned | None) -> int:
    return _UNPACKED_ENTRY_BYTES + len(key) + (0 if versioned is None else len(versioned[0]))


class ReadCache:
    def __init__(self, table: AppliedTable, capacity_bytes: int) -> None:
        self._table = table
        self._capacity_bytes = capacity_bytes
        self._value_bytes_max = capacity_bytes // LARGEST_VALUE_FRACTION
        self._packed = PackedValues(capacity_bytes - min(capacity_bytes // _UNPACKED_FRACTION, _UNPACKED_BYTES_MAX))
        self._entries = _UnpackedEntries(self._packed, table)

    def values(
        self, keys: Sequence[bytes], min_index: int, min_revision: int, staleness_ms: int | None = None
    ) -> ReadValues | None:
        """The answer that storage would give, or None if storage must be asked for at least one of the keys."""
        held = self._table.lookup_current(self._entries, keys, min_index, min_revision, True)
        return None if held is None else ReadValues(held.found, held.revision, held.index, staleness_ms)

    def lookup_partial(
        self, keys: Sequence[bytes], min_index: int, min_revision: int
    ) -> CacheLookup[Versioned | None] | None:
        """The part of that answer that is known. See AppliedTable."""
        return self._table.lookup_current(self._entries, keys, min_index, min_revision, False)

    def is_valid_at(self, held: CacheLookup[Versioned | None], keys: Sequence[bytes], index: int) -> bool:
        """Whether what was known of these keys also holds at another index."""
        if held.index == index:
            return True
        missing = set(held.missing)
        cached_keys = [key for position, key in enumerate(keys) if position not in missing]
        return self._table.are_unchanged(cached_keys, held.index, index)

    def put(self, keys: Sequence[bytes], read_at: int, found: Sequence[Versioned | None]) -> None:
        """Remember an answer of storage, read from the state at index `read_at`."""
        for key, versioned in zip(keys, found, strict=False):
            if versioned is None or len(versioned[0]) <= self._value_bytes_max:
                self._packed.put(key, read_at, versioned)
        self._entries.forget(keys)
        self._entries.resize(min(self._capacity_bytes - self._packed.size_bytes, _UNPACKED_BYTES_MAX))
