"""Replays the log of a stopped node onto a copy of its database, and saves the result as a checkpoint."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import AppliedPosition, StateMachine
from vaultdb.runtime.checkpoint import load
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.snapshots.inspection import link_database, open_read_only
from vaultdb.storage.snapshots.installation import confirm

_NO_NODE = -1
"""The node id under which a log is replayed. The applier collects only the results of its own node's proposals, so with
this id it collects none.
"""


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
        engine = Engine(view, settings, auto_compaction=False)
        try:
            confirm(view, engine.position())
            stored_index = engine.position().applied_index
            if not entries.base_index <= stored_index <= entries.last_index:
                raise CorruptData(
                    f"the database in {node_dir} stands at index {stored_index}, but its log holds"
                    f" ({entries.base_index}, {entries.last_index}]: one of them was lost or replaced"
                )
            on_entries(stored_index - entries.base_index)
            _apply(engine, entries, settings, on_entries)
            engine.flush()
            return ReplayResult(engine.checkpoint(target), stored_index)
        finally:
            engine.close()


def _apply(engine: Engine, entries: ReplayLog, settings: StorageSettings, on_entries: Callable[[int], None]) -> None:
    machine = StateMachine(CachedStore(engine, ValueCache(settings.cache_bytes)))
    applier = Applier(machine, _NO_NODE, StorageCounters())
    while (applied := machine.applied_index) < entries.last_index:
        applier.apply(applied + 1, entries.payloads(applied + 1))
        applier.write()
        while applier.has_backlog:
            applier.apply_backlog()
            applier.write()
        if engine.memtable_bytes >= settings.memtable_bytes:
            engine.flush()
        if engine.would_stall_writes:
            engine.set_auto_compaction(True)  # the next write waits for the compaction
        on_entries(machine.applied_index - applied)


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
