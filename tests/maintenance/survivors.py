"""Builds the data directories of surviving nodes: each has a log, and a database that may lag behind it."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.storage.databases import apply_all
from vaultdb.config import Config, StorageSettings
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.new_log import create_log
from vaultdb.kv.commands import put
from vaultdb.kv.machine import StateMachine
from vaultdb.raft.membership import NOBODY_YET
from vaultdb.raft.messages import NOBODY, Entry, EntryKind
from vaultdb.raft.state import HardState
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.wire.codec import pack

CLUSTER_ID = "ab" * 16
_CLOCK_MS = 1_790_000_000_000
_SEGMENT_BYTES = 2_000
"""The segments are small, so the log has several, like that of a node that has run for a while."""
_ENTRIES_AT_ONCE = 10
"""The number of entries per log write. A write may overwrite earlier entries."""
FINGERPRINT = b"f" * 16


def entry(index: int, term: int = 2) -> Entry:
    """Return an entry that puts the key `index`, with the idempotency key `once-<index>`."""
    request = [index, put([(b"%d" % index, b"of term %d" % term)]), [0, b"once-%d" % index, FINGERPRINT]]
    proposal = [0, 7, 1, pack([request])]
    return Entry(term, index, EntryKind.COMMAND, pack([_CLOCK_MS + index, [proposal]]))


def values_in(database: Path) -> dict[bytes, tuple[Any, ...]]:
    """Return the value and revision of each key in the database."""
    engine = Engine(database, StorageSettings())
    try:
        keys = engine.keys_in(b"", b"", 100_000)
        return {key: tuple(found or ()) for key, found in zip(keys, engine.read(keys), strict=True)}
    finally:
        engine.close()


def leave(
    config: Config,
    node: int,
    entries: Sequence[Entry],
    *,
    applied: int,
    commit: int | None = None,
    cluster_id: str = CLUSTER_ID,
) -> Path:
    """Create and return the data directory of `node`, with `entries` in its log and the first `applied` in its
    database.
    """
    mine = config.node(node)
    create_log(mine.log_dir, config.cluster.name, node, config.nodes, cluster_id, 0)
    log = WriteAheadLog(mine.log_dir, config.cluster.name, node, NOBODY_YET)
    tail = log.tail()
    for at in range(0, len(entries), _ENTRIES_AT_ONCE):
        some = entries[at : at + _ENTRIES_AT_ONCE]
        hard_state = HardState(some[-1].term, NOBODY, min(some[-1].index, applied if commit is None else commit))
        log.written(tail.write(hard_state, some, _SEGMENT_BYTES))
    tail.close()
    log.close()
    engine = Engine(mine.database_dir, StorageSettings())
    applier = Applier(StateMachine(CachedStore(engine, ValueCache(1 << 20))), node, StorageCounters())
    apply_all(applier, 1, [one.payload for one in entries[:applied]])
    engine.flush()
    engine.close()
    mine.lock_path.touch()
    return mine.data_dir
