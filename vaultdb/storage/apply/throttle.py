"""Decides whether and how fast entries may be written to RocksDB, and when it must be reopened after a failure."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.errors import IoFailed
from vaultdb.runtime.logs import logger
from vaultdb.storage.db.compaction import CompactionGate
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine

ITERATION_BYTES_MAX = limits.ENTRY_BATCH_BYTES
"""The most bytes of log entries that are applied in one batch."""
_SLEEPS_PER_S = 125
"""The number of pieces into which one second's allowance of bytes is split while RocksDB throttles writes.

The main loop writes one piece at a time, so RocksDB sleeps for only 8 ms in each write. At RocksDB's initial throttled
rate, a piece is 128 KiB.
"""
_BYTES_PER_S_MIN = 1 * limits.MIB
"""Writes are paused if RocksDB throttles them below this rate, because a single message of entries would block the
process for too long.
"""


class WriteThrottle:
    """Decides whether the main loop may write entries, and how many bytes of them in one iteration."""

    def __init__(self, engine: Engine, disk_space: DiskSpace) -> None:
        self._engine = engine
        self._disk_space = disk_space
        self._compaction = CompactionGate(engine, disk_space)
        self._log = logger("storage")
        self._has_warned = False
        self.accepts_writes = True
        """Whether entries may be written now.

        If not, a write would fail, or block the process until RocksDB has caught up with its flushes and compactions.
        Reads can still be served.
        """
        self.iteration_bytes_max = ITERATION_BYTES_MAX
        """The bytes of entries that one iteration of the main loop may write. The message that reaches the limit is
        still applied in full.
        """

    @property
    def compaction_paused(self) -> bool:
        return self._compaction.paused

    def update(self, now_ns: int) -> None:
        """Check the state of RocksDB. Call this before writing.

        Raise IoFailed or CorruptData if RocksDB has failed in the background and the disk has space. Reopening it then
        recovers, unless its files are damaged.
        """
        if self._engine.has_failed_in_background:
            self.accepts_writes = False
            self._handle_background_failure()
            return
        self._compaction.advance(now_ns)
        bytes_per_s = self._engine.write_bytes_per_s
        self.accepts_writes = not self._engine.would_stall_writes and (
            bytes_per_s is None or bytes_per_s >= _BYTES_PER_S_MIN
        )
        self.iteration_bytes_max = (
            ITERATION_BYTES_MAX if bytes_per_s is None else min(ITERATION_BYTES_MAX, bytes_per_s // _SLEEPS_PER_S)
        )

    def _handle_background_failure(self) -> None:
        if self._disk_space.has_free_space():
            self._engine.flush()  # raises the original error
            raise IoFailed("a RocksDB background write failed; the storage process will restart to reopen the database")
        if not self._has_warned:
            self._has_warned = True
            self._log.error(
                "RocksDB failed in the background, and the disk is full; not applying entries until space is freed",
                free_bytes=self._disk_space.free_bytes(),
            )
