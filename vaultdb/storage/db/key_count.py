"""Counts the keys in the database and their bytes without a read for each write, by adaptive sampling.

It remembers the names and sizes of a sample of keys, and a key's hash alone decides whether it is sampled. At first all
keys are, so the count is exact. Above SAMPLE_MAX, half of the sample is dropped, and each remaining key stands for
twice as many keys. The count is then within 2 % of the truth in 95 % of cases.

A database that was not empty when it was opened is counted by the scrubber's first pass, which reads every key anyway.
Writes ahead of the pass do no harm, because it finds whatever exists when it gets there. A later pass counts again if
so many keys were deleted that the sample is too small.

The cluster's internal keys are not counted.
"""

from __future__ import annotations

from collections.abc import Iterable

from vaultdb import limits
from vaultdb.kv.encoding.pages import data_bytes
from vaultdb.kv.machine import Changes
from vaultdb.kv.store import PLAIN_FIELDS, VALUE_FIELD
from vaultdb.storage.db.iterators import RawRow
from vaultdb.storage.db.layout import DATA, decode

SAMPLE_MAX = 16_384
NAME_BYTES_MAX = 256
"""Sampled keys are truncated to this length, which bounds the memory of the sample."""


class KeyCount:
    def __init__(self, *, is_complete: bool) -> None:
        """Create a count of zero keys. Pass True for `is_complete` if the database is empty, so that no existing keys
        remain to be counted.
        """
        self.is_complete = is_complete
        """Whether all keys have been counted."""
        self.wanted_until_ns = 0
        """The time until which the background scan of the database (the scrubber) runs faster to finish counting the
        keys, because a client has asked for an estimate.
        """
        self._sample: dict[int, tuple[bytes, int]] = {}
        """The name of each sampled key, and its size including the value, by the key's hash."""
        self._mask = 0
        """A bit mask that selects the sampled keys: a key is in the sample if `hash(key) & mask` is 0."""

    @property
    def is_exact(self) -> bool:
        return self.is_complete and self._mask == 0

    @property
    def is_coarse(self) -> bool:
        """Whether the count is only an estimate, although so few keys are left that counting again would give an exact
        result.
        """
        return self._mask > 0 and len(self) <= SAMPLE_MAX // 2

    def __len__(self) -> int:
        return len(self._sample) * self.weight

    @property
    def weight(self) -> int:
        """The number of keys that each sampled key stands for."""
        return self._mask + 1

    @property
    def size_bytes(self) -> int:
        """The total length of all keys and their values."""
        return sum([size_bytes for _, size_bytes in self._sample.values()]) * self.weight

    def samples(self) -> list[tuple[bytes, int]]:
        """Return the name and the size of each sampled key."""
        return [*self._sample.values()]

    def record_write(self, changes: Changes) -> None:
        sample, mask = self._sample, self._mask
        for key, versioned in changes.items():
            if not (key_hash := hash(key)) & mask and key < limits.KEYS_END:
                if versioned is None:
                    sample.pop(key_hash, None)
                else:
                    value_bytes = (
                        len(versioned[VALUE_FIELD]) if len(versioned) == PLAIN_FIELDS else data_bytes(versioned)
                    )
                    sample[key_hash] = (key[:NAME_BYTES_MAX], len(key) + value_bytes)
        if len(sample) > SAMPLE_MAX:
            self._halve_sample()

    def record_existing(self, rows: Iterable[RawRow]) -> None:
        """Count the data keys among RocksDB (key, value) pairs that were found in the database."""
        keys = ((row[len(DATA) :], stored) for row, stored in rows if row.startswith(DATA))
        self.record_write({key: decode(stored) for key, stored in keys if not hash(key) & self._mask})

    def _halve_sample(self) -> None:
        while len(self._sample) > SAMPLE_MAX:
            self._mask = 2 * self._mask + 1
            self._sample = {key_hash: one for key_hash, one in self._sample.items() if not key_hash & self._mask}
