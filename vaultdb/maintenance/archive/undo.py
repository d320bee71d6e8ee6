"""Reads the keys of a prefix at a moment in an archive, for `export` and `revert`, and finds those purged since.

A purge changes nothing in an archive, but it leaves a permanent record in the state (storage/db/purge.py). The records
are therefore taken from the archive's latest state. If that is behind the running cluster, the cluster is asked too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.kv.encoding.hashes import decode_hash
from vaultdb.kv.store import REVISION_FIELD, STRING_MARK, Versioned, root_or_mark
from vaultdb.maintenance.archive import replay
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import open_store
from vaultdb.runtime import clock
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import (
    DATA,
    PURGE_RECORDS,
    data_range,
    decode,
    purge_record_key,
    purge_record_revision,
)
from vaultdb.storage.snapshots.replay import NO_LIMIT

_CATCH_UP_MS = 5_000
"""How long to wait for the archive to reach the cluster's revision."""
_POLL_MS = 250
_REVISION_BYTES = 8


class Cluster(Protocol):
    """The running cluster."""

    def revision(self, prefix: str) -> int:
        """Return the current revision, with the right to read `prefix`."""

    def last_purge(self, key: str) -> tuple[int, int]:
        """Return the revisions of the key's last purge and of its last change, each 0 if there is none."""


class ArchivedKey(NamedTuple):
    key: str
    value: bytes
    revision: int
    is_bound: bool
    """Whether the key had a ttl or a lease."""
    is_marked: bool
    """Whether the value is a Redis string that would be a hash without its mark (kv/encoding/hashes.py)."""


class ArchivedKeys:
    """The keys of a prefix at one revision."""

    def __init__(self, engine: Engine, prefix: str, purges: list[_Purges], cluster: Cluster | None) -> None:
        """Read the keys with `prefix` from the restored database `engine`.

        `purges` holds the archive's records of purges, which are requests to erase a key's old values. If those records
        may be incomplete, pass the running cluster as `cluster`, and it is asked about each key. Otherwise pass None.
        """
        self.revision = engine.position().revision
        self._engine, self._prefix, self._purges, self._cluster = engine, prefix, purges, cluster

    def __iter__(self) -> Iterator[ArchivedKey]:
        """Yield the keys in order, including the purged ones. Bytes that are not UTF-8 become surrogates."""
        for key, found in _keys(self._engine, self._prefix):
            value, revision = found[:2]
            is_marked = root_or_mark(found) == STRING_MARK and decode_hash(value) is not None
            yield ArchivedKey(key.decode(errors="surrogateescape"), value, revision, any(found[2:4]), is_marked)

    def is_purged(self, one: ArchivedKey) -> bool:
        """Return whether a later purge may have erased this value. A value that is still current was never erased."""
        answers = (source.last_purge(one.key) for source in (*self._purges, self._cluster) if source is not None)
        return any(purged > self.revision and changed != one.revision for purged, changed in answers)


@contextmanager
def archived_keys(
    location: str, timeline_name: str | None, moment: int | datetime | None, prefix: str, cluster: Cluster | None,
    warn: Callable[[str], None],
) -> Iterator[ArchivedKeys]:  # fmt: skip
    """Yield the keys of `prefix` at `moment`. They are kept in TMPDIR meanwhile. Raises the errors of replay.py."""

    def on_damaged_base(error: CorruptData) -> None:
        warn(f"a base backup cannot be used: {error}")

    store, until = open_store(location), replay.until_of(moment)
    timeline = replay.choose_timeline(store, until, timeline_name)
    later = _timelines_from(timeline)
    wanted = 0 if cluster is None else cluster.revision(prefix)
    _wait_for(later[-1], wanted)
    purges: list[_Purges] = []
    is_complete = False
    with replay.replayed(timeline, until, StorageSettings(), on_damaged_base=on_damaged_base) as (state, _):
        for one in later:
            try:
                if one is timeline and until == NO_LIMIT:
                    purges.append(_Purges(state.engine, prefix))
                else:
                    with replay.replayed(one, NO_LIMIT, StorageSettings(), on_damaged_base=on_damaged_base) as latest:
                        purges.append(_Purges(latest[0].engine, prefix))
                is_complete |= one.bases()[0].revision <= wanted <= purges[-1].revision
            except CorruptData as error:
                if cluster is None:
                    raise CorruptData(
                        "cannot check which keys were purged, because the archive is damaged. Start the cluster, so"
                        f" that it can be asked instead. Cause: {error}"
                    ) from error
                warn(f"the archive's latest state cannot be read: {error}")
        if cluster is not None and not is_complete:
            warn("the archive is behind the cluster, so each key is checked for purges separately, which is slow")
        yield ArchivedKeys(state.engine, prefix, purges, None if is_complete else cluster)


class _Purges:
    """The purges that are recorded in the latest state of a timeline."""

    def __init__(self, engine: Engine, prefix: str) -> None:
        self.revision = engine.position().revision
        self._purged: dict[bytes, int] = {}
        """The revision of the last purge of each key, by `_record_name`."""
        for row, _ in engine.iterate(PURGE_RECORDS, PURGE_RECORDS + limits.KEYS_END):  # each key's newest comes first
            self._purged.setdefault(row[:-_REVISION_BYTES], purge_record_revision(row))
        keys = _keys(engine, prefix) if self._purged else ()
        self._current = {key: found[REVISION_FIELD] for key, found in keys if _record_name(key) in self._purged}

    def last_purge(self, key: str) -> tuple[int, int]:
        """Return the revisions of the key's last purge and of its current value, or (0, 0) if it was never purged."""
        if not self._purged:
            return 0, 0
        raw = key.encode(errors="surrogateescape")
        return self._purged.get(_record_name(raw), 0), self._current.get(raw, 0)


def _timelines_from(timeline: Timeline) -> list[Timeline]:
    """Return `timeline` (an archived cluster history), followed by the timelines that end at a later time or a higher
    revision, sorted by their end times. They matter because a cluster that was restored from `timeline` may have purged
    keys. A timeline that consists of a single backup is left out unless it ends last.
    """
    others = [one for one in replay.restorable_timelines(timeline.store) if one.name != timeline.name]
    ends = {one: replay.end_of(one) for one in (timeline, *others)} if others else {}
    later = [
        one
        for one in sorted(others, key=lambda one: ends[one].time_ms)
        if ends[one].time_ms > ends[timeline].time_ms
        or (one.name > timeline.name and ends[one].revision > ends[timeline].revision)  # A clock may have jumped.
    ]
    return [timeline, *(one for one in later if one is later[-1] or one.bases()[0] != ends[one])]


def _wait_for(timeline: Timeline, revision: int) -> None:
    deadline_ns = clock.deadline_after_ms(_CATCH_UP_MS)
    end = replay.end_of(timeline)
    while end.revision < revision and clock.ms_until(deadline_ns) > 0:
        clock.sleep_ms(_POLL_MS)
        end = replay.end_of(timeline, end)


def _record_name(key: bytes) -> bytes:
    """Return the prefix of the database keys under which the purges of `key` are recorded."""
    return purge_record_key(key, 0)[:-_REVISION_BYTES]


def _keys(engine: Engine, prefix: str) -> Iterator[tuple[bytes, Versioned]]:
    """Yield each key of a client that starts with `prefix`, with its stored value."""
    for row, stored in engine.iterate(*data_range(prefix.encode(), prefix.encode() + limits.KEYS_END)):
        if not (key := row[len(DATA) :]).startswith(limits.MESSAGE_PREFIX):
            yield key, decode(stored)
