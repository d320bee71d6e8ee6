"""Serves Compact: it rewrites the whole database, so that no file contains deleted, overwritten or purged values.

A compaction needs space for its output until its input is deleted. The keys are therefore compacted in order, a few
table files at a time, and the free space is checked before each step. If there is no room for a step, the live records
are measured: they may fit nevertheless, as they do after a mass deletion. Otherwise the job fails, and the steps that
it has made remain in effect.

RocksDB works in another thread, so requests are served meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from vaultdb import limits
from vaultdb.errors import InsufficientStorage, IoFailed, Rejected, Unavailable
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.background import NEVER_NS, POLL_NS
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.db.layout import KEYSPACE_END
from vaultdb.storage.db.tuning import MANUAL_MERGE_BYTES

_WAIT_NS = 60 * NS_PER_S
"""How long a compaction job waits for log entries to be applied, for a flush, or for readers to release old files. It
is twice the time after which an idle scan releases its files.
"""
_STEP_TABLES = 6
"""The number of files of the bottom level that one step rewrites. Each step also costs a flush."""
_ROW_OVERHEAD_BYTES = 16
"""An upper estimate of what a table file adds to each record, including its share of the index and the filter."""


class FullCompaction:
    """Compacts the whole database on request, one job at a time. Close it after the last flush, and before the
    engine.
    """

    def __init__(self, engine: Engine, flusher: Flusher, disk_space: DiskSpace) -> None:
        self._engine = engine
        self._flusher = flusher
        self._disk_space = disk_space
        self._pool = ThreadPoolExecutor(max_workers=1, thread_name_prefix="compact")
        self._job: int | None = None
        self._steps: Iterator[int] | None = None
        """The running job as a generator, or None if no job is running. Each yielded number is a pause in
        nanoseconds.
        """
        self._is_rewriting = False
        self._progress = 0.0
        self._error: str | None = None
        self._now_ns = 0
        self.next_ns = NEVER_NS
        """The time at which `advance` next has work."""

    def poll(self, job: int, min_index: int) -> dict[str, Any]:
        """Return the state of the job with the id `job`. An unknown job is started once the previous one has ended."""
        if job != self._job and self._steps is None:
            self._job, self._steps = job, self._run(min_index)
            self._progress, self._error, self.next_ns = 0.0, None, 0
        return {"running": self._steps is not None, "progress": self._progress, "error": self._error}

    def advance(self, now_ns: int) -> None:
        """Continue the job, if there is one and its pause is over. Raises CorruptData or IoFailed."""
        if self._steps is None or now_ns < self.next_ns:
            return
        self._now_ns = now_ns
        try:
            self.next_ns = now_ns + next(self._steps)
        except (StopIteration, Rejected) as end:
            self._error = str(end) if isinstance(end, Rejected) else None
            self._steps, self.next_ns = None, NEVER_NS

    def close(self) -> None:
        """Abandon the running job. If RocksDB was compacting for it, all of RocksDB's background work is stopped for
        good.
        """
        if self._is_rewriting:
            self._is_rewriting = False
            self._engine.cancel_background_work()
        self._pool.shutdown(wait=True)

    def _run(self, min_index: int) -> Iterator[int]:
        engine = self._engine
        yield from self._wait(
            lambda: engine.position().applied_index >= min_index,
            "the node has not applied the latest writes yet; try again later",
        )
        pending = set(engine.purges)
        while not pending.isdisjoint(engine.purges):
            self._check_disk()
            yield POLL_NS
        index = engine.position().applied_index
        self._flusher.request_flush(index)
        yield from self._wait(
            lambda: self._flusher.flushed_index >= index,
            "timed out while flushing the database to disk; try again later",
        )
        low = b""
        while low < KEYSPACE_END:
            low, high = yield from self._plan_step(low)
            yield from self._rewrite(low, high)
            low = high + b"\x00"
            files = engine.tables()
            done_bytes = sum(one.size_bytes for one in files if one.last < low)
            self._progress = done_bytes / max(1, sum(one.size_bytes for one in files))
        obsolete = engine.obsolete_tables()
        yield from self._wait(
            lambda: obsolete.isdisjoint(engine.obsolete_tables()),
            "the database is compacted, but a running scan or state hash still keeps its old files; try again later",
        )

    def _wait(self, is_done: Callable[[], bool], message: str) -> Iterator[int]:
        """Pause until `is_done`. Raises Unavailable with `message` after _WAIT_NS."""
        deadline_ns = self._now_ns + _WAIT_NS
        while not is_done():
            self._check_disk()
            if self._now_ns >= deadline_ns:
                raise Unavailable(message)
            yield POLL_NS

    def _check_disk(self) -> None:
        if not self._disk_space.has_free_space():
            raise InsufficientStorage("cannot compact the database because the disk is full; free some space first")
        if self._engine.has_failed_in_background:
            raise Unavailable("cannot compact the database because a write failed; check the disk and the node's log")

    def _room_bytes(self) -> int:
        return self._disk_space.free_bytes() - self._disk_space.reserve_bytes

    def _plan_step(self, low: bytes) -> Generator[int, None, tuple[bytes, bytes]]:
        """Return the first and last key of the next range to compact, chosen so that the output fits on the disk. The
        range begins at `low` or earlier. Raise InsufficientStorage if no range fits.
        """
        self._check_disk()
        files = self._engine.tables()
        merge_bytes = min(sum(one.size_bytes for one in files), MANUAL_MERGE_BYTES)
        # A step flushes the memtable first.
        needed_bytes = max(self._engine.compaction_bytes, merge_bytes) + self._engine.memtable_bytes
        if needed_bytes <= self._room_bytes():
            bottom = max((one.level for one in files), default=0)
            ends = sorted(one.last for one in files if bottom and one.level == bottom and one.last >= low)
            return low, ends[_STEP_TABLES - 1] if len(ends) > _STEP_TABLES else KEYSPACE_END
        # One step over all keys writes only live records, and the tombstones that have not reached the bottom level.
        output_bytes = self._engine.memtable_bytes + sum(one.tombstone_bytes for one in files)
        after = None
        while output_bytes <= self._room_bytes():
            cursor = self._engine.scan_all(after)
            rows = cursor.take(limits.STEP_ROWS, limits.STEP_BYTES)
            cursor.close()
            if not rows:
                return b"", KEYSPACE_END
            after = rows[-1][0]
            output_bytes += sum(len(key) + len(stored) + _ROW_OVERHEAD_BYTES for key, stored in rows)
            yield 0
        raise InsufficientStorage(
            f"not enough disk space to compact the database: {-(-needed_bytes // limits.MIB)} MiB needed,"
            f" {max(0, self._room_bytes()) // limits.MIB} MiB available (excluding reserved space)"
        )

    def _rewrite(self, low: bytes, high: bytes) -> Iterator[int]:
        self._is_rewriting = True
        step = self._pool.submit(self._engine.compact, low, high)
        while not step.done():
            yield POLL_NS
        self._is_rewriting = False
        try:
            step.result()
        except IoFailed as error:
            raise Unavailable(str(error)) from error
        if self._engine.has_failed_in_background:  # RocksDB reports a failed compaction in no other way
            raise Unavailable("cannot compact the database because a write failed; check the disk and the node's log")
