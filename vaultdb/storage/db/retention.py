"""Keeps the changes of some keys by key, beyond the history: those that a rule of retention names (kv/retention.py).

Each change is one row, written in the same batch as the data. So a row that is there is never ahead of the state, and
an entry that is applied again after a crash writes the same rows. What was before a rule is copied, and what it no
longer keeps is removed, by storage/history/retention_worker.py.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.kv import retention
from vaultdb.kv.machine import Changes, Event
from vaultdb.kv.retention import PrefixRule
from vaultdb.kv.rows import parse_formats
from vaultdb.storage.db.iterators import RawRow
from vaultdb.storage.db.layout import (
    COMPLETE_KEY,
    FORMAT_KEY,
    RETAINED_EXTENT,
    RETAINED_EXTENT_KEY,
    REVISION_MAX,
    TIME_SAMPLES,
    retained_key,
    time_sample_key,
)
from vaultdb.versions import COMMANDS_WITH_REMOVED_RULES
from vaultdb.wire.codec import pack, packer, unpack

UNKNOWN = pack(None)
"""The row that marks the state of a key as unknown until its next row (layout.py)."""
ROW_WEIGHT = 128
"""A row takes about as long as so many bytes, beside its own."""
TIME_SAMPLE_INTERVAL_MS = 1_000
"""A revision gets a moment if its log time is at least this much later than that of the last moment."""


class _Database(Protocol):
    """The database."""

    def floor(self, key: bytes) -> bytes | None:
        """The last key at or before `key`."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]: ...

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]: ...

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Change rows that are no part of the replicated state."""


class RetainedExtent(NamedTuple):
    rows: int = 0
    bytes: int = 0

    @property
    def weight(self) -> int:
        """The work of reading or writing these rows, in bytes."""
        return self.bytes + ROW_WEIGHT * self.rows


class RetentionState(NamedTuple):
    rules: list[PrefixRule]
    complete: dict[bytes, int | None]
    """By prefix, the revision from which on all changes are kept; None while present values are still to be copied. The
    prefix of a removed rule stays for as long as its keys have a shorter past than the other keys of the outer rule.
    """


class RetentionUpdate(NamedTuple):
    """What one write does here."""

    rows: dict[bytes, bytes | None]
    extent: RetainedExtent
    rules: RetentionState
    next_sample_ms: int


class RetentionStore:
    """The rules, and how much is kept under them."""

    def __init__(self, db: _Database, rules: bytes | None) -> None:
        """`rules`: what is stored under RETENTION_KEY."""
        self._db = db
        self._pack = packer()
        extent, complete = db.rows((RETAINED_EXTENT_KEY, COMPLETE_KEY))
        self.extent = RetainedExtent() if extent is None else RetainedExtent(*RETAINED_EXTENT.unpack(extent))
        self.added_weight = 0
        """Of the rows that writes have added since the database was opened."""
        self._set_rules(RetentionState(retention.decode_rules(rules), {} if complete is None else unpack(complete)))
        self._next_sample_ms = self._time_sample(REVISION_MAX)[1] + TIME_SAMPLE_INTERVAL_MS

    def _set_rules(self, rules: RetentionState) -> None:
        self.rules, self.complete = rules
        self.prefixes = _prefixes(rules)
        """Of the keys whose changes are kept."""
        self._head_bytes = min(map(len, self.prefixes), default=0)
        self._heads = {prefix[: self._head_bytes] for prefix in self.prefixes}
        """How these begin, all with the same length: however many rules there are, one look finds most other keys."""

    def prepare(self, changes: Changes, events: Sequence[Event]) -> RetentionUpdate | None:
        """What the write of `changes` and `events` adds. It happens with `commit`, once it is written."""
        rows: dict[bytes, bytes | None] = {}
        rules, prefixes = RetentionState(self.rules, self.complete), self.prefixes
        if limits.RETENTION_KEY in changes:
            versioned = changes[limits.RETENTION_KEY]
            rules = self._with_rules(retention.decode_rules(None if versioned is None else versioned[0]))
            prefixes = _prefixes(rules)
        elif self._heads.isdisjoint([key[: self._head_bytes] for key in changes]):  # a tenth of the time
            prefixes = ()
        next_sample_ms = self._next_sample_ms
        if rules.rules and events and events[-1][1] >= next_sample_ms:
            next_sample_ms = self._add_time_samples(rows, events)
        if rules.rules and rules.rules is not self.rules and events:  # so that the start of a rule has an exact time
            rows[time_sample_key(events[-1][0])] = events[-1][1].to_bytes(8, "big")
        if prefixes:
            self._add_changes(rows, events, prefixes)
        if not rows and rules.rules is self.rules:
            return None
        size_bytes = sum(map(len, rows)) + sum(map(len, rows.values()))  # type: ignore[arg-type]  # none is removed
        extent = RetainedExtent(self.extent.rows + len(rows), self.extent.bytes + size_bytes)
        rows[RETAINED_EXTENT_KEY] = RETAINED_EXTENT.pack(*extent)
        if rules.rules is not self.rules:
            rows[COMPLETE_KEY] = pack(rules.complete)
        return RetentionUpdate(rows, extent, rules, next_sample_ms)

    def _add_time_samples(self, rows: dict[bytes, bytes | None], events: Sequence[Event]) -> int:
        """Returns when the next one is due."""
        next_sample_ms = self._next_sample_ms
        for revision, clock_ms, *_ in events:
            if clock_ms >= next_sample_ms:
                rows[time_sample_key(revision)] = clock_ms.to_bytes(8, "big")
                next_sample_ms = clock_ms + TIME_SAMPLE_INTERVAL_MS
        return next_sample_ms

    def _add_changes(
        self, rows: dict[bytes, bytes | None], events: Sequence[Event], prefixes: tuple[bytes, ...]
    ) -> None:
        pack_change = self._pack
        for event in events:
            flat = event[2]
            for key, value in (flat,) if len(flat) == 2 else zip(flat[::2], flat[1::2], strict=True):
                if key.startswith(prefixes) and key < limits.KEYS_END and not key.startswith(limits.MESSAGE_PREFIX):
                    rows[retained_key(key, event[0])] = pack_change((event[1], value, *event[3:]))

    def commit(self, update: RetentionUpdate) -> None:
        """`step` is written."""
        self.added_weight += update.extent.weight - self.extent.weight
        self.extent = update.extent
        self._next_sample_ms = update.next_sample_ms
        if update.rules.rules is not self.rules:
            self._set_rules(update.rules)

    def replace(self, old: Iterable[RawRow], new: Mapping[bytes, bytes] | None = None) -> None:
        """Remove the `old` rows, and write `new` ones, which are either among the old ones or not there yet."""
        new = new or {}
        rows: dict[bytes, bytes | None] = {}
        count, size_bytes = self.extent
        for key, stored in old:
            rows[key] = None
            count -= 1
            size_bytes -= len(key) + len(stored)
        for key, stored in new.items():
            rows[key] = stored
            count += 1
            size_bytes += len(key) + len(stored)
        if rows:
            extent = RetainedExtent(count, size_bytes)
            self._db.amend({**rows, RETAINED_EXTENT_KEY: RETAINED_EXTENT.pack(*extent)})
            self.extent = extent

    def mark_truncated(self, key: bytes) -> None:
        """Note that it is not known what `key` was before the first change that is kept."""
        row = retained_key(key, 0)
        if self._db.rows((row,)) == [None]:
            self.replace((), {row: UNKNOWN})

    def time_sample_row(self, revision: int, clock_ms: int) -> dict[bytes, bytes]:
        """The row that preserves the log time of a change that is being erased, if one is needed."""
        is_needed = clock_ms and 0 < self.last_sampled_revision(revision) < revision
        return {time_sample_key(revision): clock_ms.to_bytes(8, "big")} if is_needed else {}

    def last_sampled_revision(self, revision: int) -> int:
        """The last revision up to this one that has a moment, or 0."""
        return self._time_sample(revision)[0]

    def mark_complete(self, prefix: bytes, since: int) -> None:
        """All changes of the keys with this prefix are kept from the revision `since` on, and none before."""
        complete = _normalised({**self.complete, prefix: max(since, self.complete[prefix] or 0)}, self.prefixes)
        if complete != self.complete:
            self._db.amend({COMPLETE_KEY: pack(complete)})
            self.complete = complete

    def revision_at(self, clock_ms: int) -> int:
        """A revision at which log time was not later: the last one, or of the second before. 0: none is known."""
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
        """The last revision up to this one whose log time is kept, and that; or zeros."""
        key = self._db.floor(time_sample_key(revision))
        if key is None or not key.startswith(TIME_SAMPLES):
            return 0, 0
        return int.from_bytes(key[len(TIME_SAMPLES) :], "big"), int.from_bytes(self._db.rows((key,))[0] or b"", "big")

    def statistics(self) -> dict[str, int]:
        return {"rules": len(self.rules), "rows": self.extent.rows, "bytes": self.extent.bytes}

    def _with_rules(self, rules: list[PrefixRule]) -> RetentionState:
        """The new rules. Where another one kept the changes before, they are as complete as they were."""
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


def _prefixes(rules: RetentionState) -> tuple[bytes, ...]:
    return tuple(rule.prefix for rule in rules.rules)


def _normalised(complete: dict[bytes, int | None], prefixes: Collection[bytes]) -> dict[bytes, int | None]:
    """`complete` without those prefixes of removed rules that make no difference. `prefixes` are those of the rules."""
    found = {prefix: complete[prefix] for prefix in prefixes}
    for prefix in sorted(complete.keys() - found.keys()):
        outer, nearest = retention.longest_prefix(prefixes, prefix), retention.longest_prefix(found, prefix)
        if outer is not None and nearest is not None and (outer_since := found[outer]) is not None:
            since = max(
                outer_since, complete[prefix] or 0
            )  # it is complete too: storage/history/retention_worker.py takes the longest first
            if since != found[nearest]:
                found[prefix] = since
    return found


def is_deletion(packed: bytes) -> bool:
    """Whether a kept row records the deletion of its key."""
    return packed != UNKNOWN and unpack(packed)[1] is None
