"""Counts the keys in the database without a read for each write, by adaptive sampling.

It remembers the hashes of a sample of keys, and the hash alone decides whether a key is in the sample. At first all
keys are, so the count is exact. Above SAMPLE_MAX, half of the sample is dropped, and each remaining hash stands for
twice as many keys. The count is then within 2 % of the truth in 95 % of cases.

A database that was not empty when it was opened is counted by the scrubber's first pass, which reads every key anyway.
Writes ahead of the pass do no harm, because it finds whatever exists when it gets there. A later pass counts again if
so many keys were deleted that the sample is too small.

The cluster's internal keys are not counted.
"""

from __future__ import annotations

from collections.abc import Iterable

from vaultdb import limits
from vaultdb.kv.machine import Changes

SAMPLE_MAX = 16_384


class KeyCount:
    def __init__(self, *, is_complete: bool) -> None:
        """Pass True for `is_complete` if the database is empty."""
        self.is_complete = is_complete
        """Whether all keys have been counted."""
        self._sample: set[int] = set()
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
        return len(self._sample) * (self._mask + 1)

    def record_write(self, changes: Changes) -> None:
        sample, mask = self._sample, self._mask
        for key, versioned in changes.items():
            if not (key_hash := hash(key)) & mask and key < limits.KEYS_END:
                if versioned is None:
                    sample.discard(key_hash)
                else:
                    sample.add(key_hash)
        if len(sample) > SAMPLE_MAX:
            self._halve_sample()

    def record_existing(self, keys: Iterable[bytes]) -> None:
        """Count keys that were found in the database."""
        mask = self._mask
        self._sample.update(key_hash for key in keys if not (key_hash := hash(key)) & mask and key < limits.KEYS_END)
        if len(self._sample) > SAMPLE_MAX:
            self._halve_sample()

    def _halve_sample(self) -> None:
        while len(self._sample) > SAMPLE_MAX:
            self._mask = 2 * self._mask + 1
            self._sample = {key_hash for key_hash in self._sample if not key_hash & self._mask}
