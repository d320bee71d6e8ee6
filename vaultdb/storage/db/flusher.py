"""Decides when RocksDB is flushed, and does it beside the main loop.

The flush runs in a thread because it waits for the disk and lets go of the interpreter's lock meanwhile; reads and
writes go on. It is due when the memtable is full, when the oldest unflushed write is `flush_interval_ms` old, or when
somebody wants an index flushed: so the replay after a crash is bounded in bytes and in seconds. While nothing is
compacted age does not count, lest small files pile up. RocksDB flushes by itself only when this one does not come to it
(tuning.py); such a flush is not counted on.
"""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor

from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine


class Flusher:
    """Owns the flush thread of one engine. `flushed_index`: entries up to it survive a crash; it never goes back."""

    def __init__(self, engine: Engine, settings: StorageSettings, disk_space: DiskSpace) -> None:
        """While `disk_space` has no room nothing is flushed."""
        self._engine = engine
        self._disk_space = disk_space
        self._memtable_bytes = settings.memtable_bytes
        self._interval_ns = settings.flush_interval_ms * NS_PER_MS
        self._pool = ThreadPoolExecutor(max_workers=1, thread_name_prefix="flush")
        self._running: Future[None] | None = None
        self._dirty_since_ns: int | None = None
        self._started_index = self.flushed_index = engine.position().applied_index
        self._wanted_index = 0

    def request_flush(self, index: int) -> None:
        """Flush as soon as possible what has been applied up to `index`."""
        self._wanted_index = max(self._wanted_index, index)

    def poll(self, now_ns: int) -> bool:
        """Call once a turn. Starts a flush that is due; True when one has ended and `flushed_index` has moved.

        Raises what the flush raised, except for want of room: then RocksDB has failed in the background, which is
        another's to act on (storage/apply/throttle.py), and reads go on meanwhile.
        """
        if self._running is not None:
            if not self._running.done():
                return False
            return self._finish()
        applied_index = self._engine.position().applied_index
        if applied_index == self.flushed_index:
            return False
        if self._dirty_since_ns is None:
            self._dirty_since_ns = now_ns
        if self._is_due(now_ns) and self._disk_space.has_free_space():
            self._started_index = applied_index
            self._dirty_since_ns = None
            self._running = self._pool.submit(self._engine.flush)
        return False

    def close(self) -> None:
        """Flush what is left, if there is room, and end the thread: a restart then has nothing to replay."""
        try:
            if self._running is not None:
                self._finish()
            if self._engine.position().applied_index != self.flushed_index and self._disk_space.has_free_space():
                self._engine.flush()
                self.flushed_index = self._engine.position().applied_index
        finally:
            self.abandon()

    def abandon(self) -> None:
        """End the thread; wait for a flush under way, and start none."""
        self._pool.shutdown(wait=True)

    def _is_due(self, now_ns: int) -> bool:
        assert self._dirty_since_ns is not None
        return (
            self._wanted_index > self.flushed_index
            or (now_ns - self._dirty_since_ns >= self._interval_ns and self._engine.auto_compaction)
            or self._engine.memtable_bytes >= self._memtable_bytes
        )

    def _finish(self) -> bool:
        """Wait for the running flush and take its success into account."""
        assert self._running is not None
        running, self._running = self._running, None
        try:
            running.result()
        except IoFailed:
            if self._disk_space.has_free_space():
                raise
            return False
        self.flushed_index = self._started_index
        return True
