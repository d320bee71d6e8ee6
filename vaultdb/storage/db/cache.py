"""An LRU cache of values, limited to a fixed number of bytes."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import KeysView, Sequence
from typing import TypeGuard

from vaultdb.kv.machine import Changes, Versioned
from vaultdb.kv.store import VALUE_FIELD

ENTRY_OVERHEAD_BYTES = 256
"""The memory of an entry's object headers, tuple, revision and table slot. CPython 3.11 takes 230 to 270 bytes."""
LARGEST_VALUE_FRACTION = 16
"""A value larger than the capacity divided by this number is not cached, because it would evict too many others."""


class ValueCache:
    """Maps keys to their stored values, and evicts the least recently used first."""

    def __init__(self, capacity_bytes: int) -> None:
        self.capacity_bytes = capacity_bytes
        self._value_bytes_max = capacity_bytes // LARGEST_VALUE_FRACTION
        self.size_bytes = 0
        self.hits = 0
        self.misses = 0
        self.evictions = 0
        self._entries: OrderedDict[bytes, Versioned] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: bytes) -> bool:
        """Return whether the key is cached. This counts neither as a use nor in the statistics."""
        return key in self._entries

    def lookup(self, keys: Sequence[bytes]) -> tuple[list[Versioned | None], list[int]]:
        """Return the cached value of each key or None, and the positions in `keys` of the cache misses."""
        entries = self._entries
        found = [entries.get(key) for key in keys]
        missing = []
        use = entries.move_to_end
        for position, key in enumerate(keys):
            if found[position] is None:
                missing.append(position)
            else:
                use(key)
        self.misses += len(missing)
        self.hits += len(keys) - len(missing)
        return found, missing

    def invalidate(self, keys: KeysView[bytes]) -> None:
        """Drop the keys that a write has changed.

        The new values are not cached: few are read before their next write, and caching them would cost as much as
        RocksDB's own write.
        """
        for key in keys & self._entries.keys():
            self._drop(key)

    def put_all(self, read: Changes) -> None:
        """Cache values that were just read from the store."""
        entries = self._entries
        for key, versioned in read.items():
            if key in entries:
                self._drop(key)
            if self._fits(versioned):
                entries[key] = versioned
                self.size_bytes += len(key) + len(versioned[VALUE_FIELD]) + ENTRY_OVERHEAD_BYTES
        self._evict()

    def _fits(self, versioned: Versioned | None) -> TypeGuard[Versioned]:
        return versioned is not None and len(versioned[VALUE_FIELD]) <= self._value_bytes_max

    def _drop(self, key: bytes) -> None:
        self.size_bytes -= len(key) + len(self._entries.pop(key)[VALUE_FIELD]) + ENTRY_OVERHEAD_BYTES

    def _evict(self) -> None:
        while self.size_bytes > self.capacity_bytes:
            self._drop(next(iter(self._entries)))
            self.evictions += 1

    def statistics(self) -> dict[str, int]:
        return {
            "bytes": self.size_bytes,
            "capacity": self.capacity_bytes,
            "entries": len(self._entries),
            "hits": self.hits,
            "misses": self.misses,
            "evictions": self.evictions,
        }
