"""Counts the keys of the database without a read at each write.

It remembers the hashes of some keys, and the hash alone decides whether a key is one of them. At first all are, so the
count is exact. Above SAMPLE_MAX, every second one is forgotten, and each of the others stands for twice as many
(adaptive sampling). The count is then right within 2 % in 95 of 100 cases.

A database that was not empty when it was opened is counted by the scrubber's first pass, which reads every key anyway.
Writes to keys that it has not reached yet do no harm: it finds there what is there by then. Another pass counts anew
once most keys are deleted, and too few are remembered.

The cluster's own keys do not count.
"""

from __future__ import annotations

from collections.abc import Iterable

from vaultdb import limits
from vaultdb.kv.machine import Changes

SAMPLE_MAX = 16_384


class KeyCount:
    def __init__(self, *, is_complete: bool) -> None:
        """`is_complete`: the database is empty."""
        self.is_complete = is_complete
        """All keys have been counted."""
        self._sample: set[int] = set()
        self._mask = 0
        """The bits that are 0 in the hashes that are kept."""

    @property
    def is_exact(self) -> bool:
        return self.is_complete and self._mask == 0

    @property
    def is_coarse(self) -> bool:
        """Counting anew would make it exact."""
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
        """These are in the database now."""
        mask = self._mask
        self._sample.update(key_hash for key in keys if not (key_hash := hash(key)) & mask and key < limits.KEYS_END)
        if len(self._sample) > SAMPLE_MAX:
            self._halve_sample()

    def _halve_sample(self) -> None:
        while len(self._sample) > SAMPLE_MAX:
            self._mask = 2 * self._mask + 1
            self._sample = {key_hash for key_hash in self._sample if not key_hash & self._mask}
