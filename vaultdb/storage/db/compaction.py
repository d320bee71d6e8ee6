"""Allows RocksDB to compact only while the disk has enough free space.

A compaction needs space for its output until its input is deleted. One that fills the disk fails without a trace, and
would be retried forever.
"""

from __future__ import annotations

from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.logs import logger
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine

_INTERVAL_NS = 100 * NS_PER_MS


class CompactionGate:
    """Turns automatic compaction on and off. The engine should be opened with it off."""

    def __init__(self, engine: Engine, disk_space: DiskSpace) -> None:
        self._engine = engine
        self._disk_space = disk_space
        self._log = logger("storage")
        self._has_warned = False
        self._next_ns = 0

    @property
    def paused(self) -> bool:
        """Whether new compactions are prevented from starting."""
        return not self._engine.auto_compaction

    def advance(self, now_ns: int) -> None:
        """Check the free space if a check is due. Raises IoFailed."""
        if now_ns < self._next_ns:
            return
        self._next_ns = now_ns + _INTERVAL_NS
        needed_bytes = self._disk_space.reserve_bytes + self._engine.compaction_bytes
        free_bytes = self._disk_space.free_bytes()
        fits = free_bytes >= needed_bytes
        if fits == self.paused:
            self._engine.set_auto_compaction(fits)
        if fits and self._has_warned:
            self._has_warned = False
            self._log.info("database compaction has resumed", free_bytes=free_bytes)
        # Do not warn during a compaction, whose output is what takes up the space.
        elif not fits and not self._has_warned and not self._engine.is_compacting:
            self._has_warned = True
            self._log.warning(
                "not enough disk space to compact the database; it will keep growing",
                free_bytes=free_bytes,
                needed_bytes=needed_bytes,
            )
