"""The state of a node that does not run, as far as its log goes: a checkpoint of it, made beside its database."""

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
"""Whose commands get their results. Nobody waits for any."""


class ReplayLog(NamedTuple):
    """A log, committed or not: it holds (base_index, last_index]."""

    base_index: int
    last_index: int
    payloads: Callable[[int], list[bytes]]
    """Of some entries from this index on, at least of one."""


class ReplayResult(NamedTuple):
    position: AppliedPosition
    stored_index: int
    """Up to which the database had them already: they were committed."""


def replay(
    node_dir: Path, entries: ReplayLog, settings: StorageSettings, target: Path, on_entries: Callable[[int], None]
) -> ReplayResult:
    """Make `target`, a checkpoint of what the database in the data directory `node_dir` becomes with all `entries`.
    Tables of the original are links there. `on_entries` is told how many more it has.

    The work is done beside `target`, and the original stays as it is. Raises CorruptData when the two do not meet, or
    are damaged, and IoFailed.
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
            engine.set_auto_compaction(True)  # the next write waits for it
        on_entries(machine.applied_index - applied)


def _find_database(node_dir: Path, entries: ReplayLog) -> Path | None:
    """The one that the node would open: a received state, if the log begins after it and it was not installed yet. None
    where there is none, as on a node that never came to it.
    """
    installed = next((path for path in (node_dir / "db", node_dir / "db.replaced") if path.exists()), None)
    if entries.base_index == 0 or (installed is not None and _index_of(installed) >= entries.base_index):
        return installed
    received = []
    for path in (node_dir / "received").glob("*"):
        with contextlib.suppress(CorruptData, OSError):  # on its way, or being deleted
            if "." not in path.name and entries.base_index <= (index := load(path).index) <= entries.last_index:
                received.append((index, path))
    return max(received)[1] if received else installed


def _index_of(database: Path) -> int:
    with open_read_only(database) as engine:
        return engine.position().applied_index
