"""Reads the changes that retention rules keep for each key (db/retention.py).

Each rule has all changes from some revision on. Earlier states of a key are unknown here, but the event history may
still have them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.store import REVISION_FIELD, is_expiry
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.event_history import ERASED
from vaultdb.storage.db.iterators import DatabaseView, RawRow
from vaultdb.storage.db.layout import (
    COMPLETE_KEY,
    GAPS_KEY,
    TIME_SAMPLES,
    TIME_SAMPLES_END,
    parse_retained_key,
    retained_key,
    retained_range,
    retained_revision,
    retained_start,
    time_sample_key,
)
from vaultdb.storage.db.retention import UNKNOWN
from vaultdb.storage.history.states import as_bound, stored_value
from vaultdb.wire.codec import pack, unpack
from vaultdb.wire.history import KeyState

_TWO_ROWS_BYTES_MAX = 16 * limits.KIB


class RetainedChange(NamedTuple):
    revision: int
    clock_ms: int
    """The time of the change on the replicated clock, or 0 if it is unknown."""
    value: Any
    """The new value, which is bytes, None if the key was deleted, or ERASED if it was purged."""
    author: Any = None
    is_bound: bool = False
    """Whether the value was written with a TTL or lease."""
    is_marked: bool = False
    """Whether the value is a marked string (kv/encoding/hashes.py)."""


class RestoreGap(NamedTuple):
    """The revisions that were lost when a backup was restored."""

    backup_revision: int
    """The last revision in the backup."""
    restored_revision: int
    """The revision that the same state has in the restored cluster."""
    restored_ms: int
    """The wall-clock time of the restore."""


class KeyHistory:
    """Reads the changes that retention rules have kept, from a snapshot that `Engine.view_with_history` returned."""

    def __init__(self, view: DatabaseView) -> None:
        self._view = view
        self._complete: dict[bytes, int | None] = _read_meta(view, COMPLETE_KEY) or {}
        self._gaps = [RestoreGap(*gap) for gap in _read_meta(view, GAPS_KEY) or ()]

    def complete_since(self, start: bytes, end: bytes) -> int | None:
        """Return the revision from which all changes of the keys in [start, end) are retained.

        Return None if no rule covers the range, or if a new rule is still copying the current values. An `end` of b""
        is no upper bound.
        """
        covering = [prefix for prefix in self._complete if _is_within(start, end, prefix)]
        if not covering or _is_within(start, end, limits.MESSAGE_PREFIX):
            return None
        outer = max(covering, key=len)
        found = [
            since
            for prefix, since in self._complete.items()
            if prefix.startswith(outer) and (start.startswith(prefix) or (start < prefix and (not end or prefix < end)))
        ]
        return None if None in found else max(since for since in found if since is not None)

    def gap(self, revision: int) -> RestoreGap | None:
        """Return the range of revisions lost in a restore that contains `revision` or ends at it, or None."""
        return next((gap for gap in self._gaps if gap.backup_revision < revision <= gap.restored_revision), None)

    def state_at(self, key: bytes, revision: int) -> KeyState:
        """Return the state that `key` had at `revision`. A retention rule must cover the key."""
        since = self._key_complete_since(key)
        state = self._find(key, max(revision, since))
        return since if revision < since and type(state) is not int else state

    def state_if_retained(self, key: bytes, revision: int, unknown: int) -> KeyState:
        """Return the state of `key` at `revision`: [value, revision of that value], or None if the key did not exist.
        The list has True as a third item if the value had a TTL or lease.

        If no retention rule covered the key at `revision`, return the argument `unknown`. If the state was pruned or
        purged, return the next revision at which it is known.
        """
        since = self.complete_since(key, key + b"\x00")
        return unknown if since is None or revision < since else self.mark_if_bound(key, self._find(key, revision))

    def mark_if_bound(self, key: bytes, state: KeyState) -> KeyState:
        """Return `state`, a [value, revision] of `key`, with True as a third item if that value was written with a
        TTL or lease, or later expired. A state without a value is returned unchanged.
        """
        if type(state) is not list:
            return state
        row = retained_key(key, state[REVISION_FIELD])
        written = _change_in(self._view.last(row, row + b"\x00"))
        following = _change_in(self._view.last(retained_start(key), row))
        return as_bound(state) if written.is_bound or is_expiry(following.author) else state

    def changes(self, key: bytes, until: int, rows_max: int, bytes_max: int) -> tuple[list[RetainedChange], bool]:
        """Return the changes of a retained key up to revision `until`, newest first, and whether no older ones are
        known.

        The list has at most `rows_max` changes and `bytes_max` bytes, except that one change is always allowed.
        """
        since = self._key_complete_since(key)
        found: list[RetainedChange] = []
        rows, ended = self._view.take(retained_key(key, until), retained_key(key, 0) + b"\x00", rows_max, bytes_max)
        for row, packed in rows:
            change = unpack(packed)
            if change is None:
                return found, True
            found.append(RetainedChange(retained_revision(row), *change))
            if found[-1].revision <= since:  # this is the key's state when the rule began
                return found, True
        return found, ended

    def keys(
        self, start: bytes, end: bytes, revision: int, keys_max: int
    ) -> tuple[list[tuple[bytes, KeyState]], bytes | None]:
        """Return the states at `revision` of the retained keys in [start, end), without keys that did not exist then.

        At most `keys_max` keys are examined. The second result is the key at which to continue, or None at the end.
        """
        found: list[tuple[bytes, KeyState]] = []
        low, high = retained_range(start, end)
        following, since = start, self.complete_since(start, end)
        for _ in range(keys_max):
            # The state is usually in one of the key's two newest rows, which saves a second seek.
            rows, _ = self._view.take(low, high, 2, _TWO_ROWS_BYTES_MAX)
            if not rows:
                return found, None
            key, _ = parse_retained_key(rows[0][0])
            if key.startswith(limits.MESSAGE_PREFIX):  # release 0.2.0 retained messages
                following = commands.end_of_prefix(limits.MESSAGE_PREFIX)
            else:
                following = key + b"\x00"
                newest, oldest = retained_key(key, revision), retained_key(key, 0)
                row = next((row for row in rows if newest <= row[0] <= oldest), None)
                if row is None or row[1] == UNKNOWN or since is None or revision < since:
                    state = self.state_at(key, revision)
                else:
                    state = _state_in(*row)
                if state is not None:
                    found.append((key, state))
            low = retained_start(following)
        return found, following

    def time_sample(self, revision: int) -> tuple[int, int]:
        """Return the last revision at or before `revision` whose time is stored, and that time, or (0, 0) if there is
        none.
        """
        found = self._view.last(time_sample_key(0), time_sample_key(revision + 1))
        if found is None:
            return 0, 0
        key, clock_ms = found
        return int.from_bytes(key[len(TIME_SAMPLES) :], "big"), int.from_bytes(clock_ms, "big")

    @property
    def first_sampled_revision(self) -> int | None:
        """The first revision whose time is stored, or None if no time is stored."""
        rows, _ = self._view.take(TIME_SAMPLES, TIME_SAMPLES_END, 1, limits.MIB)
        return int.from_bytes(rows[0][0][len(TIME_SAMPLES) :], "big") if rows else None

    def _key_complete_since(self, key: bytes) -> int:
        since = self.complete_since(key, key + b"\x00")
        assert since is not None, "the key must be covered by a retention rule"
        return since

    def _find(self, key: bytes, revision: int) -> KeyState:
        rows, _ = self._view.take(retained_key(key, revision), retained_key(key, 0) + b"\x00", 1, limits.MIB)
        if not rows:
            return None
        row, packed = rows[0]
        if packed != UNKNOWN:
            return _state_in(row, packed)
        while (later := self._view.last(retained_start(key), row)) is not None:
            row, packed = later
            if packed != UNKNOWN:
                return retained_revision(row)
        return None  # the newest value is never erased, so the key did not exist


def retained_changes(
    engine: Engine, start: bytes, end: bytes, after: int, until: int
) -> Iterator[tuple[int, bytes, RetainedChange | None]]:
    """Yield (revision, key, change) for the retained changes of the keys in [start, end) with revisions in (after,
    until], sorted by revision and key. The index by revision must be complete.

    Consecutive purged values of a key appear as a single change, which has the value ERASED and no time.

    For an index record that was examined but does not match, `change` is None. This lets the caller limit its work.
    """
    for revision, key in engine.retention.index.entries(start, end, after, until):
        change = None
        # The changes of a removed rule, and the messages that release 0.2.0 retained, stay until they are pruned.
        if start <= key < end and key.startswith(engine.retention.prefixes):
            (packed,) = engine.rows((retained_key(key, revision),))
            if packed is not None and not key.startswith(limits.MESSAGE_PREFIX):
                change = RetainedChange(revision, *(unpack(packed) or (0, ERASED)))
        yield revision, key, change


def with_gap(engine: Engine, gap: RestoreGap) -> dict[bytes, bytes]:
    """Return the RocksDB record that lists the revisions lost in restores, with `gap` appended. The caller writes
    it.
    """
    (stored,) = engine.rows((GAPS_KEY,))
    return {GAPS_KEY: pack([*([] if stored is None else unpack(stored)), gap])}


def _state_in(row: bytes, packed: bytes) -> KeyState:
    change = _change_in((row, packed))
    return None if change.value is None else stored_value(change.value, change.revision, change.is_marked)


def _change_in(row: RawRow | None) -> RetainedChange:
    """Decode a retained change from its RocksDB (key, value) pair. Return a change with revision 0 if `row` is None, or
    only says that the key's state is unknown.
    """
    if row is None or row[1] == UNKNOWN:
        return RetainedChange(0, 0, None)
    return RetainedChange(retained_revision(row[0]), *unpack(row[1]))


def _read_meta(view: DatabaseView, key: bytes) -> Any:
    """Return the unpacked metadata that is stored under the raw RocksDB key `key`, or None if there is none."""
    rows, _ = view.take(key, key + b"\x00", 1, limits.MIB)
    return next((unpack(packed) for _, packed in rows), None)


def _is_within(start: bytes, end: bytes, prefix: bytes) -> bool:
    if not start.startswith(prefix):
        return False
    last = commands.end_of_prefix(prefix)
    return not last or (end != b"" and end <= last)
