"""Reads the whole database periodically, so that damage is found while other replicas are still intact.

RocksDB verifies the checksum of every block that it reads, and damage raises CorruptData with the file's name. A read
from the kernel's page cache proves nothing, so each file is dropped from it shortly before it is read. Files are
dropped one at a time, so that most of what clients read stays cached. Blocks in RocksDB's own cache are not read again.

Each step closes its iterator, so that it keeps no old file alive. A step is short, except that tombstones are skipped
in one go, at 0.2 ms for a thousand, until they are compacted (db/tuning.py).

The first pass also counts the keys, and so does a later pass if the count has become imprecise (db/key_count.py).
While a client waits for that count, the pass runs at _COUNT_BYTES_PER_S, even if scrubbing is off or the disk is full.

Unless scrubbing is off, the first pass also fills the value cache while that has room. It slows down while requests
miss the cache, because they are waiting for the same process.
"""

from __future__ import annotations

import contextlib
import os
from collections import deque

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, wall_ms
from vaultdb.storage.background import NEVER_NS
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine, TableFile
from vaultdb.storage.db.key_count import KeyCount

_COUNT_BYTES_PER_S = 32 * limits.MIB
_PASS_INTERVAL_NS = 3_600 * NS_PER_S
"""The time from the start of one pass to the start of the next, so that a small database is not read constantly."""
_PAUSE_NS = NS_PER_S
"""The time between two checks for free disk space while the scrubber is paused."""
_YIELD_NS = 15 * NS_PER_MS
"""The shortest pause after a step of the first pass, if a request has missed the cache since the previous step."""


class Scrubber:
    """Reads the whole database in the background, to verify its checksums.

    It reads at most `bytes_per_s` of uncompressed keys and values, or nothing if that is 0. It pauses on a full disk.
    """

    def __init__(
        self,
        engine: Engine,
        bytes_per_s: int,
        disk_space: DiskSpace,
        now_ns: int,
        pass_interval_ns: int = _PASS_INTERVAL_NS,
        cache: ValueCache | None = None,
    ) -> None:
        self._cache = cache if bytes_per_s else None
        """The cache to fill, until the first pass has ended."""
        self._seen_misses = 0
        self._engine = engine
        self._bytes_per_s = bytes_per_s
        self._disk_space = disk_space
        self._pass_interval_ns = pass_interval_ns
        self._after: bytes | None = None
        """The last key that was read in this pass."""
        self._tables: deque[TableFile] = deque()
        """The files that this pass has not reached yet."""
        self._dropped_to = b""
        """The smallest key in the table file that was most recently dropped from the kernel's page cache."""
        self._pass_started_ns = now_ns
        self._next_ns = now_ns
        self._passes = 0
        self._total_bytes = 0
        self._finished_ms = 0

    @property
    def next_ns(self) -> int:
        """The time at which `advance` next has work. It waits for a hidden cache, which it could not fill."""
        cache = self._cache
        return NEVER_NS if cache is not None and cache.has_room and cache.is_hidden else self._next_ns

    def advance(self, now_ns: int) -> None:
        """Read the next few records, if the rate limit allows it. Raises CorruptData or IoFailed."""
        if now_ns < self.next_ns:
            return
        bytes_per_s = self._bytes_per_s if self._disk_space.has_free_space() else 0
        is_awaited = now_ns < self._engine.key_count.wanted_until_ns and not self._engine.key_count.is_complete
        if is_awaited:
            bytes_per_s = max(bytes_per_s, _COUNT_BYTES_PER_S)
        if not bytes_per_s:
            self._next_ns = now_ns + _PAUSE_NS
            return
        if self._after is None:
            self._pass_started_ns = now_ns
            self._tables, self._dropped_to = deque(self._engine.tables()), b""
            if self._engine.key_count.is_coarse:
                self._engine.key_count = KeyCount(is_complete=False)
        self._drop_cached(self._after or b"")
        scan = self._engine.scan_all(self._after)
        rows = scan.take(limits.STEP_ROWS, limits.STEP_BYTES)
        scan.close()
        if not rows:
            self._passes += 1
            self._engine.key_count.is_complete = True
            self._finished_ms = wall_ms()
            self._after = self._cache = None
            self._next_ns = max(now_ns, self._pass_started_ns + self._pass_interval_ns)
            return
        if not self._engine.key_count.is_complete:
            self._engine.key_count.record_existing(rows)
        self._after = rows[-1][0]
        size_bytes = sum(len(key) + len(stored) for key, stored in rows)
        self._total_bytes += size_bytes
        self._next_ns = now_ns + size_bytes * NS_PER_S // bytes_per_s
        if (cache := self._cache) is not None:
            if cache.has_room:
                cache.preload(rows)
            if cache.misses > self._seen_misses and not is_awaited:
                self._next_ns = max(self._next_ns, now_ns + _YIELD_NS)
            self._seen_misses = cache.misses

    def _drop_cached(self, position: bytes) -> None:
        """Drop from the kernel's page cache the table files that start at or before the key `position`, and the first
        file that starts after it.
        """
        while self._tables and self._dropped_to <= position:
            self._dropped_to, path, *_ = self._tables.popleft()
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:  # a compaction may have deleted it
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def statistics(self) -> dict[str, int]:
        """Return the statistics. `finished_ms` is the wall-clock time at which the last pass ended, or 0 if none
        has.
        """
        return {
            "passes_total": self._passes,
            "bytes_total": self._total_bytes,
            "finished_ms": self._finished_ms,
            "running": int(self._after is not None),
        }
