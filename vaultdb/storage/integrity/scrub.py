"""Reads the whole database now and then, so that damage is found before it is needed, while other copies are whole.

Every block that is read is checked by RocksDB against its checksum. What the kernel's page cache holds of a file proves
nothing, and is dropped shortly before the file's turn: one after the other, so that most of what clients read stays.
What lies in RocksDB's own cache is taken from there. A slice takes less than a millisecond or so of the loop, and ends
with its iterator, so that no old file is kept alive; but it skips deleted keys in one go, 0.2 ms for a thousand of them
until they are merged away (storage/db/tuning.py). Damage is raised as CorruptData, with the file's name.

The first pass also counts the keys, and so does a later one if that is worth it (storage/db/key_count.py).
"""

from __future__ import annotations

import contextlib
import os
from collections import deque
from pathlib import Path

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_S, wall_ms
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.key_count import KeyCount
from vaultdb.storage.db.layout import DATA

_SLICE_BYTES = 128 * limits.KIB
_SLICE_KEYS_MAX = 1_000
_PASS_INTERVAL_NS = 3_600 * NS_PER_S
"""From the beginning of a pass to the next one's: a small database is not read all the time."""
_PAUSE_NS = NS_PER_S
"""Between two looks whether there is room on the disk again."""


class Scrubber:
    """At most `bytes_per_s` (keys and values, uncompressed; 0: never anything) from `engine`. Pauses where the disk has
    no room.
    """

    def __init__(
        self,
        engine: Engine,
        bytes_per_s: int,
        disk_space: DiskSpace,
        now_ns: int,
        pass_interval_ns: int = _PASS_INTERVAL_NS,
    ) -> None:
        self._engine = engine
        self._bytes_per_s = bytes_per_s
        self._disk_space = disk_space
        self._pass_interval_ns = pass_interval_ns
        self._after: bytes | None = None
        """The last key that was read in this pass."""
        self._tables: deque[tuple[bytes, Path]] = deque()
        """Files whose turn comes yet in this pass."""
        self._dropped_to = b""
        """The first key of the last file that was dropped from the page cache."""
        self._pass_started_ns = now_ns
        self.next_ns = now_ns
        """When `advance` has something to do."""
        self._passes = 0
        self._total_bytes = 0
        self._finished_ms = 0

    def advance(self, now_ns: int) -> None:
        """Read a slice if it is time for one. Raises CorruptData, IoFailed."""
        if now_ns < self.next_ns:
            return
        if not self._bytes_per_s or not self._disk_space.has_free_space():
            self.next_ns = now_ns + _PAUSE_NS
            return
        if self._after is None:
            self._pass_started_ns = now_ns
            self._tables, self._dropped_to = deque(self._engine.tables()), b""
            if self._engine.key_count.is_coarse:
                self._engine.key_count = KeyCount(is_complete=False)
        self._drop_cached(self._after or b"")
        scan = self._engine.scan_all(self._after)
        slice_ = scan.take(_SLICE_KEYS_MAX, _SLICE_BYTES)
        scan.close()
        if not slice_:
            self._passes += 1
            self._engine.key_count.is_complete = True
            self._finished_ms = wall_ms()
            self._after = None
            self.next_ns = max(now_ns, self._pass_started_ns + self._pass_interval_ns)
            return
        if not self._engine.key_count.is_complete:
            self._engine.key_count.record_existing(key[len(DATA) :] for key, _ in slice_ if key.startswith(DATA))
        self._after = slice_[-1][0]
        slice_bytes = sum(len(key) + len(stored) for key, stored in slice_)
        self._total_bytes += slice_bytes
        self.next_ns = now_ns + slice_bytes * NS_PER_S // self._bytes_per_s

    def _drop_cached(self, position: bytes) -> None:
        """Of the files that begin up to `position`, and of the next one."""
        while self._tables and self._dropped_to <= position:
            self._dropped_to, path = self._tables.popleft()
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:  # it was merged away
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def statistics(self) -> dict[str, int]:
        """`finished_ms`: when a pass last came to its end, by the wall clock; 0 if none has yet."""
        return {
            "passes_total": self._passes,
            "bytes_total": self._total_bytes,
            "finished_ms": self._finished_ms,
            "running": int(self._after is not None),
        }
