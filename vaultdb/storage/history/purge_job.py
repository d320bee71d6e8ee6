"""Executes the oldest pending purge (db/purge.py), which erases the old values of a key. It works on a limited number
of RocksDB records at a time: first in the event history, then in the changes that retention rules keep.

Erasing is idempotent, so a purge that a restart interrupts simply starts again.

Among the retained changes, each run of erased values is replaced by one UNKNOWN record at the revision where the run
began. Deletions stay, so the times at which the key did not exist remain readable.
"""

from __future__ import annotations

from itertools import zip_longest

from vaultdb import limits
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import RawRow, key_after
from vaultdb.storage.db.layout import (
    RETAINED_CLOCK_MS,
    history_key,
    retained_key,
    retained_revision,
    retained_start,
)
from vaultdb.storage.db.retention import UNKNOWN, is_deletion
from vaultdb.wire.codec import unpack


class PurgeJob:
    """Erases the old values of one key."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._purge = engine.purges[0]
        key, until, _ = self._purge
        self._low, self._high = b"", history_key(until + 1)
        self._retained_low, self._retained_high = retained_key(key, until), retained_start(key + b"\x00")

    def advance(self) -> bool:
        """Erase the key's values from a limited number of stored records, and return whether the purge is finished."""
        if self._low < self._high:
            self._erase_in_history()
            return False
        if self._retained_low < self._retained_high:
            self._erase_retained()
            return False
        self._engine.finish_purge(self._purge)
        return True

    def close(self) -> None:
        """Do nothing: the job holds no resources."""

    def _erase_in_history(self) -> None:
        history = self._engine.history
        low = max(self._low, history_key(history.extent.oldest))
        rows, ended = self._engine.take(low, self._high, limits.STEP_ROWS, limits.STEP_BYTES)
        history.erase(rows, self._purge)
        self._low = self._high if ended else key_after(rows)

    def _erase_retained(self) -> None:
        rows, ended = self._engine.take(self._retained_low, self._retained_high, limits.STEP_ROWS, limits.STEP_BYTES)
        self._retained_low = self._retained_high if ended else key_after(rows)
        following, _ = self._engine.take(self._retained_low, self._retained_high, 1, limits.STEP_BYTES)
        erased: list[RawRow] = []
        new: dict[bytes, bytes] = {}
        for (row, packed), older in zip_longest(rows, [*rows, *following][1:]):
            revision = retained_revision(row)
            if packed == UNKNOWN or is_deletion(packed) or revision == self._purge.kept_revision:
                continue
            erased.append((row, packed))
            if older is None or is_deletion(older[1]) or not retained_revision(older[0]):
                new[row] = UNKNOWN
                new |= self._engine.retention.time_sample_row(revision, unpack(packed)[RETAINED_CLOCK_MS])
        self._engine.retention.replace(erased, new)
