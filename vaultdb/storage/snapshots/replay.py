"""Applies a log to a database that no node is using: a base from an archive, or a copy of a stopped node's database."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.encoding import rows
from vaultdb.kv.failures import TOO_MUCH_AT_ONCE, CommandFailed
from vaultdb.kv.machine import AppliedPosition, Result, StateMachine, Store
from vaultdb.runtime.checkpoint import load
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.entries import decode_time
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.history import clock_steps
from vaultdb.storage.history.retention_worker import complete_rules
from vaultdb.storage.snapshots.inspection import link_database, open_read_only
from vaultdb.storage.snapshots.installation import confirm

_NO_NODE = -1
"""A node id that no real node has, used when replaying a log. Command results are collected only for the node that
proposed the commands, so with this id none are collected.
"""


class Until(NamedTuple):
    """Where a replay stops. Without any limit, it applies all entries that it is given."""

    index: int | None = None  # type: ignore[assignment]  # shadows the unused tuple.index
    """The index of the last log entry to apply."""
    revision: int | None = None
    """The revision at which the replay stops. One log entry can hold many commands, so the replay may stop in the
    middle of an entry, right after the command or expiry that creates this revision.
    """
    time_ms: int | None = None
    """The wall-clock time at which the replay stops. Log entries that were written later are not applied."""


NO_LIMIT = Until()


class Replay:
    """Opens the database in a directory, and applies entries to it in place. Close it afterwards.

    If the directory has a manifest, the database is checked against it, and the manifest is deleted. All methods may
    raise CorruptData or IoFailed.
    """

    def __init__(self, database: Path, settings: StorageSettings, until: Until = NO_LIMIT) -> None:
        self.engine = Engine(database, settings, auto_compaction=False)
        try:
            confirm(database, self.engine.position())
            self._machine = _BoundedMachine(CachedStore(self.engine, ValueCache(settings.cache_bytes)), until)
        except BaseException:
            self.close()
            raise
        self._applier = Applier(self._machine, _NO_NODE, StorageCounters())
        self._memtable_bytes = settings.memtable_bytes

    @property
    def position(self) -> AppliedPosition:
        """How far the replay has come, even if `run` has raised an error."""
        return AppliedPosition(self._machine.applied_index, self._machine.revision, self._machine.clock_ms)

    @property
    def time_ms(self) -> int:
        """The wall-clock time of the last applied log entry, or 0 if the cluster did not yet record such times."""
        return self._machine.time_ms

    def run(self, entries: Iterable[tuple[int, bytes]], on_entries: Callable[[int], None] = lambda _: None) -> bool:
        """Apply the (index, payload) pairs, and return whether the limit was reached before they ended.

        Entries that the database has already are skipped, and a gap raises CorruptData. `on_entries` is called with the
        number of entries applied since its last call.
        """
        machine, reported = self._machine, self._machine.applied_index
        batch_bytes = 0
        complete_rules(self.engine, self._make_room)
        with contextlib.suppress(_LaterEntry):
            for index, payload in () if machine.is_at_limit else entries:
                if not self._applier.apply(index, [payload]):
                    raise CorruptData(
                        f"cannot replay the log: entries {machine.applied_index + 1} to {index - 1} are missing"
                    )
                if machine.is_at_limit:
                    break
                batch_bytes += len(payload)
                if self._applier.is_full or batch_bytes >= limits.ENTRY_BATCH_BYTES:
                    self._write()
                    on_entries(machine.applied_index - reported)
                    reported, batch_bytes = machine.applied_index, 0
        self._write()
        on_entries(machine.applied_index - reported)
        return machine.is_at_limit

    def is_ambiguous(self, time_ms: int, following: Iterable[tuple[int, bytes]]) -> bool:
        """Return whether a clock step makes it uncertain that this state, at which `run` stopped, is that of `time_ms`.

        `following` yields the (index, payload) pairs after it. They are read until clock_steps.HORIZON_MS has passed.
        """
        machine = self._machine
        with contextlib.closing(self.engine.view_with_history()) as view:
            earlier = clock_steps.periods_until(
                view, machine.revision + 1, machine.clock_ms, lambda revision: machine.period_starts.get(revision, 0)
            )
        later = []
        offset, clock_ms, next_ms = machine.offset, machine.clock_ms, 0
        for index, payload in following:
            stamp_ms, behind_ms = decode_time(index, payload)
            if behind_ms is not None:
                offset = rows.TimeRow(behind_ms, 0 if offset is None else offset.recorded_ms(clock_ms))
                later.append(clock_steps.ClockPeriod(*offset, partial(max, clock_ms, stamp_ms)))
            clock_ms = max(clock_ms, stamp_ms)
            next_ms = next_ms or clock_ms
            if clock_ms > next_ms + clock_steps.HORIZON_MS:
                break
        return clock_steps.is_ambiguous(time_ms, machine.clock_ms, next_ms, earlier, later)

    def checkpoint(self, target: Path) -> AppliedPosition:
        """Copy the database to the new directory `target`, with hard links where possible, and return its position."""
        self.engine.flush()
        return self.engine.checkpoint(target)

    def close(self) -> None:
        self.engine.close()

    def _write(self) -> None:
        self._applier.write()
        self._make_room()
        # A rule's history starts when its values are copied. If that were left to the node, it would start at the end.
        complete_rules(self.engine, self._make_room)

    def _make_room(self) -> None:
        if self.engine.memtable_bytes >= self._memtable_bytes:
            self.engine.flush()
        if not self.engine.auto_compaction and self.engine.would_stall_writes:
            self.engine.set_auto_compaction(True)  # the next write waits for the compaction


class _LaterEntry(Exception):
    """Raised to stop a replay when the next log entry was written after the requested time."""


class _BoundedMachine(StateMachine):
    """A state machine that stops applying at the log index, revision or time given by `until`."""

    def __init__(self, store: Store, until: Until) -> None:
        super().__init__(store)
        self._until = until
        self._has_seen_later_entry = False
        (stored,) = store.rows((rows.TIME,))
        self.offset = None if stored is None else rows.parse_time(stored)
        self.period_starts: dict[int, int] = {}
        """The log time of each replayed change of the clock offset, by the first revision to which it applies."""

    @property
    def time_ms(self) -> int:
        return 0 if self.offset is None else self.offset.recorded_ms(self.clock_ms)

    @property
    def is_at_limit(self) -> bool:
        index, revision, _ = self._until
        return (
            self._has_seen_later_entry
            or (index is not None and self.applied_index >= index)
            or (revision is not None and self.revision >= revision)
        )

    def begin(
        self,
        index: int,
        stamp_ms: int,
        behind_ms: int | None = None,
        *,
        is_small: bool = False,
        keep_leases: bool = False,
    ) -> None:
        _, revision, time_ms = self._until
        offset = self.offset if behind_ms is None else rows.TimeRow(behind_ms, self.time_ms)
        if time_ms is not None and offset is not None and offset.recorded_ms(max(self.clock_ms, stamp_ms)) > time_ms:
            self._has_seen_later_entry = True
            raise _LaterEntry
        self.offset = offset
        if behind_ms is not None:
            self.period_starts[self.revision + 1] = stamp_ms
        if revision == self.revision + 1:  # an expiry may make two revisions, of which only the first is wanted
            self.write()
        super().begin(index, stamp_ms, behind_ms, is_small=is_small, keep_leases=keep_leases)
        if revision is not None and self.revision > revision:
            self.revert()
            super().begin(index, stamp_ms, behind_ms, is_small=is_small, keep_leases=True)

    def apply(self, requests: object, *, continues_proposal: bool = False, is_origin: bool = True) -> list[Result]:
        if self._until.revision is None or type(requests) is not list:
            return super().apply(requests, continues_proposal=continues_proposal, is_origin=is_origin)
        results: list[Result] = []
        at = 0
        while at < len(requests) and (count := (self._until.revision - self.revision + 1) // 2) > 0:
            # A request makes at most two revisions, so only the last of these can reach the limit.
            part = requests[at : at + count]
            results += super().apply(part, continues_proposal=continues_proposal, is_origin=is_origin)
            at, continues_proposal = at + count, True
        return results

    def _expire_overdue(self, keys: list[bytes], holder: bytes) -> list[bytes]:
        expired = super()._expire_overdue(keys, holder)
        if self.revision == self._until.revision:
            raise CommandFailed(TOO_MUCH_AT_ONCE)  # This failure is not stored as the result of the command.
        return expired


class ReplayLog(NamedTuple):
    """A log with the entries (base_index, last_index], which may include uncommitted ones."""

    base_index: int
    last_index: int
    payloads: Callable[[int], list[bytes]]
    """Returns the payloads of one or more entries, starting at the given index."""


class ReplayResult(NamedTuple):
    position: AppliedPosition
    stored_index: int
    """The index that the database had applied before the replay. Entries up to it are known to be committed."""


def replay(
    node_dir: Path, entries: ReplayLog, settings: StorageSettings, target: Path, on_entries: Callable[[int], None]
) -> ReplayResult:
    """Apply `entries` to a copy of the database in the data directory `node_dir`, and checkpoint it at `target`.

    The copy is made beside `target` and links to the original's tables, which stay unchanged. `on_entries` is called
    with the number of entries of each step. Raise CorruptData if the database and the log are damaged or do not fit
    together, or IoFailed.
    """
    with tempfile.TemporaryDirectory(prefix=".db-", dir=target.parent) as name:
        view = Path(name)
        database = _find_database(node_dir, entries)
        if database is not None:
            link_database(database, view)
        with contextlib.closing(Replay(view, settings)) as copy:
            stored_index = copy.position.applied_index
            if not entries.base_index <= stored_index <= entries.last_index:
                raise CorruptData(
                    f"the database in {node_dir} is at index {stored_index}, but its log holds entries"
                    f" {entries.base_index + 1} to {entries.last_index}: either the database or the log was lost or"
                    " replaced"
                )
            on_entries(stored_index - entries.base_index)
            copy.run(_entries_after(entries, stored_index), on_entries)
            return ReplayResult(copy.checkpoint(target), stored_index)


def _entries_after(entries: ReplayLog, index: int) -> Iterator[tuple[int, bytes]]:
    while index < entries.last_index:
        payloads = entries.payloads(index + 1)
        yield from enumerate(payloads, index + 1)
        index += len(payloads)


def _find_database(node_dir: Path, entries: ReplayLog) -> Path | None:
    """Return the directory of the database that the node would open, or None if it never created one.

    Normally that is the installed database. If the log starts after that database ends, it is the newest snapshot from
    a peer that fits the log.
    """
    installed = next((path for path in (node_dir / "db", node_dir / "db.replaced") if path.exists()), None)
    if entries.base_index == 0 or (installed is not None and _index_of(installed) >= entries.base_index):
        return installed
    received = []
    for path in (node_dir / "received").glob("*"):
        with contextlib.suppress(CorruptData, OSError):  # still being received, or being deleted
            if "." not in path.name and entries.base_index <= (index := load(path).index) <= entries.last_index:
                received.append((index, path))
    return max(received)[1] if received else installed


def _index_of(database: Path) -> int:
    with open_read_only(database) as engine:
        return engine.position().applied_index
