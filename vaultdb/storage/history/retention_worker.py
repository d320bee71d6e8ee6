"""Schedules the background jobs for retention rules (db/retention.py) and purges (purge_job.py).

A new rule needs the current values of its keys, which are their states before their first retained change. These values
are copied from a snapshot of the database that was taken after the rule took effect. Once all are copied, the rule's
history is complete from the revision of that snapshot. After a restart, the copy starts again with a new snapshot.
Changes that rules no longer keep are removed in pruning passes (prune_job.py). After a downgrade and a new upgrade,
the index by revision is built again first.

Jobs run one short step at a time, and those that no query waits for take at most a twentieth of the time. That
limit alone would let fast writers fill the disk. So for each byte of changes that a write adds, a running pruning pass
also examines three bytes (_READ_FACTOR) of stored changes. It has therefore examined them all before they have grown by
a third. This keeps the stored changes at no more than about twice the size of those that the rules keep.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Protocol

from vaultdb import limits
from vaultdb.errors import IoFailed
from vaultdb.kv.encoding.retention import prefix_ranges
from vaultdb.kv.store import STRING_MARK, root_or_mark
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.storage.background import PAUSE_FACTOR, POLL_NS
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import RawRow, key_after
from vaultdb.storage.db.layout import (
    DATA,
    data_range,
    decode,
    retained_key,
    retained_range,
    retained_revision,
)
from vaultdb.storage.history.prune_job import PruneJob
from vaultdb.storage.history.purge_job import PurgeJob
from vaultdb.wire.codec import pack

PASS_INTERVAL_NS = 60 * NS_PER_S
_PASS_PAUSE_FACTOR = 9
"""After a pruning pass, the next one waits at least this many times as long as the pass took."""
_GROWTH_ONE_IN = 8
_GROWTH_WEIGHT_MIN = 8 * limits.MIB
"""A pruning pass starts early once the retained changes have grown both by this many bytes and by 1 / _GROWTH_ONE_IN of
their total size. Each change counts with its size plus a fixed cost.
"""
_READ_FACTOR = 3
_PAUSE_NS = NS_PER_S
"""The time between two checks for work or for free disk space."""
_KEYS_END = DATA + limits.KEYS_END


class _Job(Protocol):
    def advance(self) -> bool:
        """Do one step, and return whether the job is finished."""

    def close(self) -> None: ...


class RetentionWorker:
    """Runs one background job at a time. Close it before the engine."""

    def __init__(
        self,
        engine: Engine,
        has_free_space: Callable[[], bool],
        clock: Callable[[], int] = monotonic_ns,
        would_stall: Callable[[], bool] = lambda: False,
    ) -> None:
        """Nothing is written while `has_free_space` returns False. `clock` measures how long a job has worked, which
        decides the pause after it. The worker also pauses while `would_stall` returns True. By default, its writes
        block instead until RocksDB's background threads have caught up.
        """
        self._engine = engine
        self._has_free_space = has_free_space
        self._clock = clock
        self._would_stall = would_stall
        self._rules, self._purges = engine.retention.rules, engine.purges
        self._job: _Job | None = None
        self._pass: PruneJob | None = None
        """The current or most recent prune pass."""
        self._first_row = b""
        """The RocksDB key at which the next pruning pass starts. A purge interrupts a pass, and if passes always began
        again at the first key, they might never reach the last keys.
        """
        self._pass_began_ns = self._next_pass_ns = 0
        self._added_before = 0
        """The value of `RetentionStore.added_weight` when the last pruning pass began."""
        self._removed_before = 0
        """The total number of records that all pruning passes except the latest have removed."""
        self._next_ns = 0
        self._may_write = True

    @property
    def next_ns(self) -> int:
        """The time at which `advance` next has work."""
        return 0 if self.has_new_work or (self._may_write and self._is_behind) else self._next_ns

    @property
    def has_new_work(self) -> bool:
        """Whether the rules or the pending purges have changed since the last step."""
        return self._rules is not self._engine.retention.rules or self._purges is not self._engine.purges

    def advance(self, now_ns: int) -> None:
        """Do the work that is due. Raises CorruptData or IoFailed."""
        if now_ns < self.next_ns:
            return
        if self.has_new_work:
            if self._pass is not None and self._job is self._pass:
                self._first_row = self._pass.resume_key
            self.close()  # a running backfill could bring back a value that is to be purged
            self._rules, self._purges, self._next_pass_ns = self._engine.retention.rules, self._engine.purges, now_ns
        would_stall = self._would_stall()
        self._next_ns = now_ns + (POLL_NS if would_stall else _PAUSE_NS)
        self._may_write = not would_stall and self._has_free_space()
        if not self._may_write:
            return
        if self._job is None:
            self._job = self._next_job(now_ns)
        if self._job is not None:
            begun_ns = self._clock()
            try:
                self._run_job(self._job, now_ns)
            except IoFailed:
                if self._has_free_space():
                    raise
                self.close()  # the job has moved past a slice that was not written, so it must restart
                self._next_pass_ns = now_ns
                return
            self._next_ns = now_ns
            if not self._purges and self._engine.retention.index.is_complete:  # history queries wait for both
                self._next_ns += PAUSE_FACTOR * (self._clock() - begun_ns)

    def _run_job(self, job: _Job, now_ns: int) -> None:
        """Advance the job once, and keep advancing it for as long as pruning lags behind recent writes."""
        while not job.advance():
            if not self._is_behind:
                return
        if job is self._pass:
            self._next_pass_ns = max(self._next_pass_ns, now_ns + _PASS_PAUSE_FACTOR * (now_ns - self._pass_began_ns))
        self.close()

    @property
    def _is_behind(self) -> bool:
        """Whether writes add retained changes faster than the scheduled pruning examines them."""
        retention = self._engine.retention
        added = retention.added_weight - self._added_before
        if self._job is None:
            return added >= _GROWTH_WEIGHT_MIN and added * _GROWTH_ONE_IN >= retention.extent.weight
        return self._job is self._pass and self._pass.read_weight < _READ_FACTOR * added

    def close(self) -> None:
        """Abandon the current job, and release its snapshot of the database if it has one."""
        if self._job is not None:
            self._job.close()
            self._job = None

    def statistics(self) -> dict[str, int]:
        retention = self._engine.retention
        return {
            **retention.statistics(),
            "rules_incomplete": [*retention.complete.values()].count(None),
            "removed_total": self._removed,
        }

    def _next_job(self, now_ns: int) -> _Job | None:
        if self._purges:
            return PurgeJob(self._engine)
        retention = self._engine.retention
        if not retention.index.is_complete:
            return _IndexJob(self._engine)
        if backfill := _next_backfill(self._engine):
            return backfill
        if not self._is_behind and (now_ns < self._next_pass_ns or not retention.extent.rows):
            return None
        self._pass_began_ns, self._next_pass_ns = now_ns, now_ns + PASS_INTERVAL_NS
        self._added_before, self._removed_before = retention.added_weight, self._removed
        self._pass = PruneJob(self._engine, self._first_row)
        self._first_row = b""
        return self._pass

    @property
    def _removed(self) -> int:
        return self._removed_before + (0 if self._pass is None else self._pass.removed)


def complete_rules(engine: Engine, after_slice: Callable[[], None]) -> None:
    """Copy the current values for all new rules without pausing, in a database that no node is using."""
    while job := _next_backfill(engine):
        with closing(job):
            while not job.advance():
                after_slice()


def _next_backfill(engine: Engine) -> _BackfillJob | None:
    waiting = [prefix for prefix, since in engine.retention.complete.items() if since is None]
    return _BackfillJob(engine, max(waiting, key=len)) if waiting else None


class _IndexJob:
    """Builds the index by revision again. The index keeps track of the progress, so a purge may interrupt the job."""

    def __init__(self, engine: Engine) -> None:
        self._retention = engine.retention

    def advance(self) -> bool:
        return self._retention.rebuild_index()

    def close(self) -> None:
        """Do nothing: the job holds no resources."""


class _BackfillJob:
    """Copies the current values of the keys that a new retention rule covers. It first removes the changes that earlier
    rules kept for those keys.
    """

    def __init__(self, engine: Engine, prefix: bytes) -> None:
        self._engine = engine
        self._prefix = prefix
        self._view = engine.view()
        key_ranges = [
            (start, end)
            for start, end, range_prefix in prefix_ranges(engine.retention.prefixes)
            if range_prefix == prefix
        ]
        self._steps: list[tuple[Callable[[], tuple[list[RawRow], bool]], bytes, bytes]] = [
            *((self._clear, *retained_range(*key_range)) for key_range in key_ranges),
            *((self._copy, *data_range(*key_range)) for key_range in key_ranges),
        ]
        """The remaining work, as (method, low, high): each method still has to process that range of RocksDB keys."""
        self._low = self._high = b""

    def advance(self) -> bool:
        if not self._steps:
            self._engine.retention.mark_complete(self._prefix, self._view.position.revision)
            return True
        step, self._low, self._high = self._steps.pop(0)
        rows, ended = step()
        if not ended:
            self._steps.insert(0, (step, key_after(rows), self._high))
        return False

    def _clear(self) -> tuple[list[RawRow], bool]:
        rows, ended = self._engine.take(self._low, self._high, limits.STEP_ROWS, limits.STEP_BYTES)
        revision = self._view.position.revision
        self._engine.retention.replace([(key, stored) for key, stored in rows if retained_revision(key) <= revision])
        return rows, ended

    def _copy(self) -> tuple[list[RawRow], bool]:
        rows, ended = self._view.take(self._low, min(self._high, _KEYS_END), limits.STEP_ROWS, limits.STEP_BYTES)
        copied: dict[bytes, bytes] = {}
        for key, stored in rows:
            value, revision, *_ = found = decode(stored)
            is_marked = root_or_mark(found) == STRING_MARK
            change = (0, value, None, False, True) if is_marked else (0, value)
            copied[retained_key(key[len(DATA) :], revision)] = pack(change)
        self._engine.retention.replace((), copied)
        return rows, ended

    def close(self) -> None:
        self._view.close()
