"""Stores the changes of the keys that retention rules cover (kv/encoding/retention.py), indexed by key.

These changes can outlive the event history. Each is one RocksDB record, written in the same batch as the data. A record
is therefore never ahead of the state, and a log entry that is applied again after a crash writes the same records.
revision_index.py orders the same changes by revision.

history/retention_worker.py copies the values that predate a rule, and removes the changes that a rule no longer keeps.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.kv.encoding import retention
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.kv.encoding.rows import parse_formats
from vaultdb.kv.machine import AppliedPosition, Changes, Event
from vaultdb.kv.store import (
    EVENT_AUTHOR,
    EVENT_BOUND,
    EVENT_CHANGES,
    EVENT_CLOCK_MS,
    EVENT_REVISION,
    VALUE_FIELD,
    bound_keys,
    marked_keys,
)
from vaultdb.storage.db.iterators import RawRow
from vaultdb.storage.db.layout import (
    COMPLETE_KEY,
    FORMAT_KEY,
    INDEXED,
    INDEXED_KEY,
    RETAINED,
    RETAINED_EXTENT,
    RETAINED_EXTENT_KEY,
    RETAINED_VALUE,
    REVISION_MAX,
    TIME_SAMPLES,
    retained_key,
    time_sample_key,
)
from vaultdb.storage.db.revision_index import RevisionIndex
from vaultdb.versions import COMMANDS_WITH_REMOVED_RULES
from vaultdb.wire.codec import pack, packer, unpack

UNKNOWN = pack(None)
"""The value that is stored in place of a retained change if the key's state is unknown from that revision until its
next retained change (layout.py).
"""
ROW_WEIGHT = 128
"""The fixed cost of reading or writing one RocksDB record, expressed as a number of bytes to add to its size."""
TIME_SAMPLE_INTERVAL_MS = 1_000
"""The minimum interval between two revisions whose times are stored for history queries. The times of the revisions in
between are not stored.
"""


class _Database(Protocol):
    """The methods of Engine that the retention store needs."""

    def position(self) -> AppliedPosition: ...

    def floor(self, key: bytes) -> bytes | None:
        """Return the last key at or before `key`."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]: ...

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]: ...

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write or delete RocksDB records that are not part of the replicated state."""


class RetainedExtent(NamedTuple):
    """The number and total size of the RocksDB records that retention rules keep: the changes of keys, and the times of
    revisions. The index by revision is not counted.
    """

    rows: int = 0
    bytes: int = 0

    @property
    def weight(self) -> int:
        """An estimate of the work to read or write these records: their size in bytes, plus a fixed cost for each
        record.
        """
        return self.bytes + ROW_WEIGHT * self.rows


class RetentionState(NamedTuple):
    """The retention rules, and the revision since which each of them has retained every change."""

    rules: list[PrefixRule]
    complete: dict[bytes, int | None]
    """For each prefix, the revision from which all changes are retained, or None while a new rule is still copying the
    current values.

    The prefix of a removed rule stays in this dictionary if another rule covers its keys, for as long as their history
    starts later than that of the covering rule's other keys.
    """


class RetentionUpdate(NamedTuple):
    """The changes that one write makes to the retention rules, and to the records that they keep."""

    rows: dict[bytes, bytes | None]
    extent: RetainedExtent
    rules: RetentionState
    next_sample_ms: int


class RetentionStore:
    """Writes the retained changes, and tracks the rules and the size of what they retain."""

    def __init__(self, db: _Database, rules: bytes | None) -> None:
        """Load the retention state from `db`. `rules` is the encoded list of retention rules, or None if none is
        stored.
        """
        self._db = db
        self._pack = packer()
        extent, complete, indexed = db.rows((RETAINED_EXTENT_KEY, COMPLETE_KEY, INDEXED_KEY))
        self.extent = RetainedExtent() if extent is None else RetainedExtent(*RETAINED_EXTENT.unpack(extent))
        self.added_weight = 0
        """The size of the retained records that writes have added since the database was opened, plus ROW_WEIGHT for
        each record.
        """
        self._set_rules(RetentionState(retention.decode_rules(rules), {} if complete is None else unpack(complete)))
        self.index = RevisionIndex(db, is_current=indexed == _indexed_state(db.position().revision, self.extent))
        self.index.add_sections(self.prefixes)
        self._next_sample_ms = self._time_sample(REVISION_MAX)[1] + TIME_SAMPLE_INTERVAL_MS

    def _set_rules(self, rules: RetentionState) -> None:
        self.rules, self.complete = rules
        self.prefixes = _prefixes(rules)
        """The prefixes of the keys whose changes are retained."""
        self._head_bytes = min(map(len, self.prefixes), default=0)
        self._heads = {prefix[: self._head_bytes] for prefix in self.prefixes}
        """The prefixes of the rules, each cut to the length of the shortest. One lookup in this set rules out most keys
        that no rule covers, however many rules there are.
        """

    def prepare(self, changes: Changes, events: Sequence[Event], revision: int) -> RetentionUpdate:
        """Return the update for a write of `changes` and `events` that ends at `revision`. Call `commit` once it has
        been written.
        """
        rows: dict[bytes, bytes | None] = {}
        rules, prefixes = RetentionState(self.rules, self.complete), self.prefixes
        if limits.RETENTION_KEY in changes:
            versioned = changes[limits.RETENTION_KEY]
            rules = self._with_rules(retention.decode_rules(None if versioned is None else versioned[VALUE_FIELD]))
            prefixes = _prefixes(rules)
            self.index.add_sections(prefixes)
        elif self._heads.isdisjoint([key[: self._head_bytes] for key in changes]):
            prefixes = ()  # no changed key can match, and this check is ten times as fast as `_add_changes`
        next_sample_ms = self._next_sample_ms
        if rules.rules and events and events[-1][EVENT_CLOCK_MS] >= next_sample_ms:
            next_sample_ms = self._add_time_samples(rows, events)
        if rules.rules and rules.rules is not self.rules and events:  # gives the start of a rule an exact time
            rows[time_sample_key(events[-1][EVENT_REVISION])] = events[-1][EVENT_CLOCK_MS].to_bytes(8, "big")
        index_rows = self._add_changes(rows, events, prefixes) if prefixes else {}
        size_bytes = sum(map(len, rows)) + sum(map(len, rows.values()))  # type: ignore[arg-type]  # none is removed
        extent = RetainedExtent(self.extent.rows + len(rows), self.extent.bytes + size_bytes)
        rows |= index_rows
        rows |= self._summary_rows(revision, extent)
        if rules.rules is not self.rules:
            rows[COMPLETE_KEY] = pack(rules.complete)
        return RetentionUpdate(rows, extent, rules, next_sample_ms)

    def _add_time_samples(self, rows: dict[bytes, bytes | None], events: Sequence[Event]) -> int:
        """Store in `rows` the times of about one of the `events` per second. Return the time on the replicated clock at
        which the next such sample is due.
        """
        next_sample_ms = self._next_sample_ms
        for revision, clock_ms, *_ in events:
            if clock_ms >= next_sample_ms:
                rows[time_sample_key(revision)] = clock_ms.to_bytes(8, "big")
                next_sample_ms = clock_ms + TIME_SAMPLE_INTERVAL_MS
        return next_sample_ms

    def _add_changes(
        self, rows: dict[bytes, bytes | None], events: Sequence[Event], prefixes: tuple[bytes, ...]
    ) -> dict[bytes, bytes]:
        """Add to `rows` a RocksDB record for each change in `events` whose key starts with one of `prefixes`. Return
        the records that index those changes by revision.
        """
        index_rows: dict[bytes, bytes] = {}
        pack_change, index_row = self._pack, self.index.new_row
        for event in events:
            flat, author = event[EVENT_CHANGES], event[EVENT_AUTHOR:EVENT_BOUND]
            bound, marked = (bound_keys(event), marked_keys(event)) if len(event) > EVENT_BOUND else ((), ())
            for key, value in (flat,) if len(flat) == 2 else zip(flat[::2], flat[1::2], strict=True):
                if key.startswith(prefixes) and key < limits.KEYS_END and not key.startswith(limits.MESSAGE_PREFIX):
                    is_bound = key in bound
                    rest = (*author, is_bound, True) if key in marked else (*author, True) if is_bound else author
                    rows[retained_key(key, event[EVENT_REVISION])] = pack_change((event[EVENT_CLOCK_MS], value, *rest))
                    index_rows[index_row(key, event[EVENT_REVISION])] = b""
        return index_rows

    def _summary_rows(self, revision: int, extent: RetainedExtent) -> dict[bytes, bytes | None]:
        """Return the records that every batch updates: the size of what is retained, and the state of the index."""
        indexed = _indexed_state(revision, extent) if self.index.is_complete else None
        return {RETAINED_EXTENT_KEY: RETAINED_EXTENT.pack(*extent), INDEXED_KEY: indexed}

    def commit(self, update: RetentionUpdate) -> None:
        """Record that `update` has been written."""
        self.added_weight += update.extent.weight - self.extent.weight
        self.extent = update.extent
        self._next_sample_ms = update.next_sample_ms
        if update.rules.rules is not self.rules:
            self._set_rules(update.rules)

    def replace(self, old: Iterable[RawRow], new: Mapping[bytes, bytes] | None = None) -> None:
        """Delete the RocksDB records `old`, and write the records `new`. The key of a new record must either be in
        `old` or not exist yet, so that the total size stays correct.
        """
        new = new or {}
        rows: dict[bytes, bytes | None] = {}
        count, size_bytes = self.extent
        for key, stored in old:
            rows[key] = None
            if key.startswith(RETAINED):
                rows |= dict.fromkeys(self.index.possible_rows(key))
            count -= 1
            size_bytes -= len(key) + len(stored)
        for key, stored in new.items():
            rows[key] = stored
            if key.startswith(RETAINED):
                rows |= dict.fromkeys(self.index.possible_rows(key)[:1], b"")
            count += 1
            size_bytes += len(key) + len(stored)
        if rows:
            extent = RetainedExtent(count, size_bytes)
            self._db.amend(rows | self._summary_rows(self._db.position().revision, extent))
            self.extent = extent

    def rebuild_index(self) -> bool:
        """Do a limited part of building the index by revision again, and return whether it is complete."""
        self.index.rebuild_slice()
        if self.index.is_complete:
            self._db.amend(self._summary_rows(self._db.position().revision, self.extent))
        return self.index.is_complete

    def mark_truncated(self, key: bytes, revision: int) -> None:
        """Record that the changes of `key` up to `revision` are about to be removed, so that its state before its
        oldest retained change is unknown.
        """
        row = retained_key(key, 0)
        if self._db.rows((row,)) == [None]:
            self.replace((), {row: UNKNOWN})
        self.index.record_removal(key, revision)

    def time_sample_row(self, revision: int, clock_ms: int) -> dict[bytes, bytes]:
        """Return a RocksDB record that stores the time of `revision`, so that the time stays known after a purge has
        erased that revision's change. The dictionary is empty if no record is needed.
        """
        is_needed = clock_ms and 0 < self.last_sampled_revision(revision) < revision
        return {time_sample_key(revision): clock_ms.to_bytes(8, "big")} if is_needed else {}

    def last_sampled_revision(self, revision: int) -> int:
        """Return the last revision at or before `revision` whose time is stored, or 0 if there is none."""
        return self._time_sample(revision)[0]

    def mark_complete(self, prefix: bytes, since: int) -> None:
        """Record that the changes of the keys with this prefix are complete from revision `since` on, and not
        before.
        """
        complete = _normalised({**self.complete, prefix: max(since, self.complete[prefix] or 0)}, self.prefixes)
        if complete != self.complete:
            self._db.amend({COMPLETE_KEY: pack(complete)})
            self.complete = complete

    def revision_at(self, clock_ms: int) -> int:
        """Return the last revision whose stored time is at or before `clock_ms` on the replicated clock, or 0 if there
        is none.

        Times are stored only about once a second, so the result may be up to a second older than the last revision
        before `clock_ms`.
        """
        low, high = 0, REVISION_MAX
        while low < high:
            middle = (low + high + 1) // 2
            revision, revision_ms = self._time_sample(middle)
            if revision_ms <= clock_ms:
                low = middle
            else:
                high = revision - 1
        return self._time_sample(low)[0]

    def _time_sample(self, revision: int) -> tuple[int, int]:
        """Return the last revision at or before `revision` whose time is stored, and that time, or (0, 0) if there is
        none.
        """
        key = self._db.floor(time_sample_key(revision))
        if key is None or not key.startswith(TIME_SAMPLES):
            return 0, 0
        return int.from_bytes(key[len(TIME_SAMPLES) :], "big"), int.from_bytes(self._db.rows((key,))[0] or b"", "big")

    def statistics(self) -> dict[str, int]:
        return {"rules": len(self.rules), "rows": self.extent.rows, "bytes": self.extent.bytes}

    def _with_rules(self, rules: list[PrefixRule]) -> RetentionState:
        """Return the retention state after the rules are replaced by `rules`. If the keys of a new rule were already
        covered by an earlier rule, the new rule inherits the revision from which their history is complete.
        """
        complete: dict[bytes, int | None] = {}
        for rule in rules:
            before = retention.longest_prefix(self.complete, rule.prefix)
            complete[rule.prefix] = None if before is None else self.complete[before]
        prefixes = [*complete]
        complete = _normalised(self.complete | complete, prefixes)
        if parse_formats(self._db.rows((FORMAT_KEY,))[0]).commands < COMMANDS_WITH_REMOVED_RULES:
            # Release 0.2.0 would not advance the prefix of a removed rule together with an outer rule that has an age.
            aging = {rule.prefix for rule in rules if rule.age_ms}
            for prefix in complete.keys() - set(prefixes):
                if (outer := retention.longest_prefix(prefixes, prefix)) in aging:
                    complete[outer] = max(complete[outer] or 0, complete.pop(prefix) or 0)
        return RetentionState(rules, complete)


def _indexed_state(revision: int, extent: RetainedExtent) -> bytes | None:
    """Return the value to store under INDEXED_KEY when the index by revision is complete, or None if nothing is
    retained.

    The value describes the current revision and the size of the retained records. If a release that ignores the index
    writes or prunes, the stored value no longer matches, which shows that the index is out of date.
    """
    return INDEXED.pack(revision, *extent) if extent.rows else None


def _prefixes(rules: RetentionState) -> tuple[bytes, ...]:
    return tuple(rule.prefix for rule in rules.rules)


def _normalised(complete: dict[bytes, int | None], prefixes: Collection[bytes]) -> dict[bytes, int | None]:
    """Return a copy of `complete` without the entries that are no longer needed. `complete` maps each key prefix to the
    revision at which its retained history starts.

    `prefixes` lists the prefixes of the active retention rules, whose entries are always kept. The entry of a removed
    rule is kept only if an active rule still covers its keys, and their history starts at a different revision than the
    history of the enclosing prefix.
    """
    found = {prefix: complete[prefix] for prefix in prefixes}
    for prefix in sorted(complete.keys() - found.keys()):
        outer, nearest = retention.longest_prefix(prefixes, prefix), retention.longest_prefix(found, prefix)
        if outer is not None and nearest is not None and (outer_since := found[outer]) is not None:
            since = max(outer_since, complete[prefix] or 0)  # the worker copies longer prefixes first
            if since != found[nearest]:
                found[prefix] = since
    return found


def is_deletion(packed: bytes) -> bool:
    """Return whether a stored retained change is the deletion of its key."""
    return packed != UNKNOWN and unpack(packed)[RETAINED_VALUE] is None
