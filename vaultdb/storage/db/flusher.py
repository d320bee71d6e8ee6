"""Decides when to flush RocksDB, and flushes it in a background thread.

A flush waits for the disk and releases the GIL meanwhile, so reads and writes continue. It is due when the memtable is
full, when the oldest unflushed write is `flush_interval_ms` old, or on request. That bounds the replay after a crash in
both bytes and seconds. While compaction is off, age is ignored, so that small files do not pile up.

RocksDB flushes by itself only if this module falls behind (tuning.py). Such a flush does not advance `flushed_index`.
"""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor

from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine


class Flusher:
    """Owns the flush thread of an engine. Entries up to `flushed_index`, which never decreases, survive a crash."""

    def __init__(self, engine: Engine, settings: StorageSettings, disk_space: DiskSpace) -> None:
        """Create the flusher. It flushes nothing while the free space on the disk is below the reserve of
        `disk_space`.
        """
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
        """Flush the entries up to `index` as soon as possible."""
        self._wanted_index = max(self._wanted_index, index)

    def poll(self, now_ns: int) -> bool:
        """Start a flush if one is due, and return whether a flush has finished. Call this regularly.

        An error of the flush is raised here, unless the disk is full. In that case reads continue, and
        apply/throttle.py handles RocksDB's background error.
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
            self._engine.resize_base_level()
            self._running = self._pool.submit(self._engine.flush)
        return False

    def close(self) -> None:
        """Flush the remaining writes if there is disk space, so that a restart has nothing to replay. Stop the
        thread.
        """
        try:
            if self._running is not None:
                self._finish()
            if self._engine.position().applied_index != self.flushed_index and self._disk_space.has_free_space():
                self._engine.flush()
                self.flushed_index = self._engine.position().applied_index
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Wait for a running flush, and stop the thread without starting another one."""
        self._pool.shutdown(wait=True)

    def _is_due(self, now_ns: int) -> bool:
        assert self._dirty_since_ns is not None
        return (
            self._wanted_index > self.flushed_index
            or (now_ns - self._dirty_since_ns >= self._interval_ns and self._engine.auto_compaction)
            or self._engine.memtable_bytes >= self._memtable_bytes
        )

    def _finish(self) -> bool:
        """Wait for the running flush, and advance `flushed_index` if it succeeded."""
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
