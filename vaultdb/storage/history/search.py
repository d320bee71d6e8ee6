"""Searches the event history for the states of keys at earlier revisions, on behalf of reader.py.

The history holds the new value of each change, and has no index. A search therefore reads it backwards from the newest
row until it has found everything. A reply has at most about ANSWER_BYTES_MAX, or a single row.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Protocol

from vaultdb import limits
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import Versioned
from vaultdb.kv.store import EVENT_BOUND, REVISION_FIELD, VALUE_FIELD, Author, bound_keys, is_expiry, marked_keys
from vaultdb.storage.db.event_history import ERASED
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.db.layout import history_key, history_part_key, history_revision
from vaultdb.storage.history.states import as_bound, stored_value
from vaultdb.wire.codec import unpack
from vaultdb.wire.history import KeyState, SearchResult
from vaultdb.wire.ipc import HistoryQuery

ANSWER_BYTES_MAX = 1 * limits.MIB
_ROW_FRAMING_BYTES = 16
_TRUNCATION_SLACK = 1.5
"""The factor by which a search may exceed its limits on keys and bytes before it drops the excess. Dropping requires
sorting all keys, so it must be rare.
"""

ReadCurrent = Callable[[bytes], Versioned | None]
"""A function that reads the latest value of a key, which may be newer than the query's snapshot.

The snapshot is an iterator, and is not used for this because seeking to a deleted key would skip over all tombstones
that follow it.
"""
ReadRetained = Callable[[bytes, int, int], KeyState]
"""A function (key, revision, default) that returns the key's state at that revision from the changes that retention
rules keep, or `default` if no rule covered the key then.
"""
_Change = tuple[int, int, bytes, Any, Author | None, bool, bool]
"""(revision, clock_ms, key, value, author, whether it has a TTL or lease, whether it is a marked string). The value is
bytes, None for a deletion, or ERASED.
"""


class _ChangeCursor:
    """Iterates over the changes of a key range up to a revision, newest first. Published messages are left out."""

    def __init__(self, view: DatabaseView, query: HistoryQuery, until: int, oldest: int) -> None:
        self._view = view
        self._low = history_key(oldest)
        self._start, self.end = query.start, query.end or limits.KEYS_END
        self._common_prefix = common_prefix(self._start, self.end)
        """The prefix that all keys of the range share. A stored group of events whose bytes do not contain it need not
        be unpacked.
        """
        self._until = until
        self._high = history_key(until + 1)
        self.reached = until + 1
        """The revision that the cursor has gone back to: all changes from it on have been returned."""

    def take(self) -> tuple[list[_Change], bool]:
        """Return the next few changes, newest first, and whether the history is exhausted."""
        rows, ended = self._view.take(self._low, self._high, limits.STEP_ROWS, limits.STEP_BYTES, reverse=True)
        if rows:
            self._high = rows[-1][0]
            first = history_revision(self._high)
            self.reached = first + 1 if self._high > history_part_key(first, 0) else first
        start, end, until = self._start, self.end, self._until
        changes: list[_Change] = []
        for _, packed in rows:
            for event in reversed(unpack(packed)) if self._common_prefix in packed else ():
                revision, clock_ms, flat, *rest = event
                author = rest[0] if rest else None
                bound, marked = (bound_keys(event), marked_keys(event)) if len(event) > EVENT_BOUND else ((), ())
                for key, value in zip(flat[::2], flat[1::2], strict=True) if revision <= until else ():
                    if start <= key < end and not key.startswith(limits.MESSAGE_PREFIX):
                        changes.append((revision, clock_ms, key, value, author, key in bound, key in marked))
        return changes, ended


def common_prefix(start: bytes, end: bytes) -> bytes:
    differs = (position for position, (one, other) in enumerate(zip(start, end, strict=False)) if one != other)
    return start[: next(differs, min(len(start), len(end)))]


def value_bytes(state: KeyState) -> int:
    """Return the size of the value in a key's state, or 0 if the key did not exist or its state is unknown."""
    return len(state[VALUE_FIELD]) if type(state) is list else 0


def with_expiry(key: bytes, state: KeyState, read_current: ReadCurrent) -> KeyState:
    """Return `state`, a key's value and revision. If the key has not changed since that revision, its deadline and
    lease are appended.
    """
    if type(state) is not list:
        return state
    current = read_current(key)
    return [*current] if current is not None and current[REVISION_FIELD] == state[REVISION_FIELD] else state


class RecordedTimes:
    """Looks up the wall-clock times at which revisions were written (kv/state/recorded_time.py). Revisions must be
    passed in descending order.
    """

    def __init__(self, view: DatabaseView) -> None:
        self._view = view
        self._first = limits.MIB << 40
        """The first revision to which `_row` applies. `_row` caches the offset between the wall clock and the clock by
        which keys expire.
        """
        self._row: rows.TimeRow | None = None

    def recorded_ms(self, revision: int, clock_ms: int) -> int:
        """Return the wall-clock time of `revision`, or 0 if none was recorded. `clock_ms` is its time on the replicated
        clock.
        """
        if revision < self._first:
            found = self._view.last(rows.time_from(0), rows.time_from(revision + 1))
            self._first, self._row = 0, None
            if found is not None:
                key, packed = found
                self._first, self._row = int.from_bytes(key[rows.TIME_REVISION_AT :], "big"), rows.parse_time(packed)
        return self._row.recorded_ms(clock_ms) if self._row else 0


class HistorySearch(Protocol):
    """A search that runs a little at a time. Its `result` is complete once `advance` has returned True."""

    result: SearchResult

    def advance(self) -> bool:
        """Do a limited amount of work, and return whether the search is finished."""


@dataclass(slots=True)
class _StatePair:
    """The states of a changed key at the two revisions of a DiffSearch."""

    before: KeyState
    """The key's state at the earlier revision. Until that is found, this holds the revision of the oldest change seen
    so far.
    """
    after: KeyState
    was_bound: bool = False
    """Whether the key's value at the earlier revision had a TTL or lease. This is true if the value was written with
    either, or if the oldest change seen so far is the key's expiry.
    """


@dataclass(slots=True)
class ChangedKeys:
    """The states of all keys from `start` up to `next_key` that changed between a query's revision and `until`."""

    start: bytes
    next_key: bytes | None
    """The first key that is not covered, or None if the rest of the query's range is."""
    until: int
    keys: list[bytes]
    """The keys of `states`, sorted."""
    states: dict[bytes, _StatePair]
    erased: set[bytes]
    all_changed: tuple[bytes, bytes] = (b"", b"")
    """A range of RocksDB keys in which a RangeSearch found no existing key. Later pages skip the range, because it may
    have very many tombstones. That is safe: a key created there later is newer than the requested revision.
    """


class DiffSearch:
    """Finds the keys of a range that changed between two revisions, with their states at both."""

    def __init__(
        self,
        view: DatabaseView,
        query: HistoryQuery,
        until: int,
        oldest: int,
        read_current: ReadCurrent,
        read_retained: ReadRetained | None = None,
        *,
        include_later: bool = True,
        known: ChangedKeys | None = None,
        bytes_max: int = ANSWER_BYTES_MAX,
    ) -> None:
        """Prepare a search for the keys that changed between `query.revision` and `until`.

        `read_retained` looks up states that are older than the event history. If `include_later` is false, only the
        states at `query.revision` are collected. `known` holds the changed keys that an earlier search found in this
        range, so that only newer changes have to be read.
        """
        self.result = SearchResult()
        self._read_current = read_current
        self._changes = _ChangeCursor(view, query, until, oldest)
        self._start, self._revision, self._until = query.start, query.revision, until
        self._keys_max, self._bytes_max = query.rows_max, bytes_max
        self._known = known or ChangedKeys(query.start, None, query.revision, [], {}, set())
        if self._known.next_key is not None and self._known.next_key < self._changes.end:
            self.result.next_key = self._changes.end = self._known.next_key
        self._history_is_complete = oldest == 1
        self._read_retained = read_retained
        self._include_later = include_later
        self._current = view.position.revision
        self._erased: set[bytes] = set()
        """The keys whose earlier state was purged."""
        self._states: dict[bytes, _StatePair] = {}
        self._unresolved = 0
        """The number of keys whose earlier state has not been found yet."""
        self._bytes = 0
        self._keys_to_emit: Iterator[bytes] | None = None
        """The keys that still have to be added to the result, or None while the history is being read."""

    def advance(self) -> bool:
        if self._keys_to_emit is None:
            if self.read_slice():
                self._keys_to_emit = iter(sorted(self._states))
            return False
        keys = [*islice(self._keys_to_emit, limits.STEP_ROWS)]
        self.result.rows += map(self._row, keys)
        return not keys

    def read_slice(self) -> bool:
        """Read the next part of the history, going backwards. Return True once the earlier state of every changed key
        is found, or the history is exhausted.
        """
        changes, ended = self._changes.take() if self._needs_more else ([], True)
        known = self._known.states
        for revision, _, key, value, author, is_bound, is_marked in changes:
            states = self._states.get(key)
            state: KeyState = self._current if value is ERASED else None
            if value is not None and value is not ERASED:
                state = stored_value(value, revision, is_marked)
            if revision <= self._revision:
                if states is None or type(states.before) is not int or key in self._erased:
                    continue
                self._unresolved -= 1
                if value is ERASED:
                    self._erased.add(key)
                    continue
                states.before = state
                states.was_bound |= is_bound
            elif states is not None:
                states.was_bound = is_expiry(author)
                if value is not ERASED:
                    states.before = revision
                continue
            elif key not in known:
                self._states[key] = _StatePair(
                    before=self._current if value is ERASED else revision,
                    after=state if self._include_later else None,
                    was_bound=is_expiry(author),
                )
                self._unresolved += 1
                self._bytes += _ROW_FRAMING_BYTES + len(key)
                if not self._include_later:
                    continue
            else:
                continue
            self._bytes += len(value or b"")
        is_done = ended or not self._needs_more
        if (is_done and self._add_known()) or self._exceeds(1 if is_done else _TRUNCATION_SLACK):
            self._truncate()
        return is_done

    def changed_keys(self) -> ChangedKeys:
        """Return what was found, for the searches of later pages. `read_slice` must have returned True."""
        keys = sorted(self._states)
        return ChangedKeys(self._start, self.result.next_key, self._until, keys, self._states, self._erased)

    @property
    def _needs_more(self) -> bool:
        return self._unresolved > 0 or self._changes.reached > self._known.until + 1

    def _exceeds(self, factor: float) -> bool:
        return len(self._states) > factor * self._keys_max or self._bytes > factor * self._bytes_max

    def _add_known(self) -> bool:
        """Add this page's changed keys from the result of an earlier search, plus one more key to show where the next
        page starts. Return whether any key was added.
        """
        known = self._known
        first = bisect_left(known.keys, self._start)
        keys = known.keys[first : min(first + self._keys_max + 1, bisect_left(known.keys, self._changes.end))]
        self._states.update(zip(keys, map(known.states.__getitem__, keys), strict=True))
        self._erased |= known.erased.intersection(keys)
        return bool(keys)

    def earlier_states(self) -> dict[bytes, KeyState]:
        """Return the state of each changed key at the earlier revision."""
        return {key: self._before(key) for key in self._states}

    def _before(self, key: bytes) -> KeyState:
        state = self._states[key].before
        if type(state) is not int or key in self._erased:
            return state
        if self._history_is_complete:
            return None
        return state if self._read_retained is None else self._read_retained(key, self._revision, state)

    def _row(self, key: bytes) -> list[Any]:
        before, after = self._before(key), self._states[key].after
        if type(before) is list and self._states[key].was_bound:
            before = as_bound(before)
        return [key, before, with_expiry(key, after, self._read_current)]

    def _truncate(self) -> None:
        """Drop the greatest keys until the reply fits its limits. The next query continues with them."""
        self._bytes = 0
        kept: dict[bytes, _StatePair] = {}
        for key in sorted(self._states):
            states = self._states[key]
            size_bytes = _ROW_FRAMING_BYTES + len(key) + value_bytes(states.before) + value_bytes(states.after)
            if len(kept) == self._keys_max or (kept and self._bytes + size_bytes > self._bytes_max):
                self.result.next_key = self._changes.end = key
                break
            kept[key] = states
            self._bytes += size_bytes
        self._states = kept
        self._unresolved = sum(type(pair.before) is int and key not in self._erased for key, pair in kept.items())


class ValueSearch:
    """Finds the state of one key at a revision. If the key has changed since, a DiffSearch finds its earlier state in
    the event history.
    """

    def __init__(
        self, view: DatabaseView, query: HistoryQuery, until: int, oldest: int, read_current: ReadCurrent
    ) -> None:
        self.result = SearchResult()
        self._differences: DiffSearch | None = None
        found = read_current(query.start)
        if found is None or found[REVISION_FIELD] > query.revision:
            self._differences = DiffSearch(view, query, until, oldest, read_current)
        else:
            self.result.rows = [[query.start, [*found], [*found]]]

    def advance(self) -> bool:
        if self._differences is None:
            return True
        is_done = self._differences.advance()
        self.result.rows = self._differences.result.rows
        return is_done


class VersionsSearch:
    """Lists the changes of one key up to a revision, newest first. If the key's value from before the start of the
    event history is known, it comes last.
    """

    def __init__(
        self,
        view: DatabaseView,
        query: HistoryQuery,
        until: int,
        oldest: int,
        read_current: ReadCurrent,
        first: KeyState = None,
    ) -> None:
        """Prepare a search for the changes of the key `query.start`. `first` is the state that the key had when a
        retention rule began to cover it, or None if there is no such rule or the key did not exist then.
        """
        self._older: list[_Change] = []
        """The change that wrote the value which the key had when its retention rule began, as a list of one item. The
        list is empty if there is no such change, or if the event history contains it.
        """
        if type(first) is list and first[REVISION_FIELD] < oldest:
            self._older.append((first[REVISION_FIELD], 0, query.start, first[VALUE_FIELD], None, False, False))
        self.result = SearchResult()
        self.complete_from = 0
        """The revision of the oldest listed change if the change before it was erased, or else 0."""
        self._last_revision = 0
        self._changes: _ChangeCursor | None = None
        self._rows_max, self._oldest = query.rows_max, oldest
        self._bytes = 0
        self._times = RecordedTimes(view)
        found = read_current(query.start)
        if found is None or found[REVISION_FIELD] >= oldest:
            last = query.revision if query.revision >= 0 else until
            self._changes = _ChangeCursor(view, query, last, oldest)
        else:
            self.result.rows = [[found[REVISION_FIELD], 0, found[VALUE_FIELD], 0, None]]

    def advance(self) -> bool:
        if self._changes is None:
            return True
        changes, ended = self._changes.take()
        for revision, clock_ms, _, value, author, _, _ in [*changes, *self._older] if ended else changes:
            if value is ERASED:
                self.complete_from = self._last_revision
                return True  # all earlier values were erased too
            self._bytes += _ROW_FRAMING_BYTES + len(value or b"")
            if len(self.result.rows) == self._rows_max or (self.result.rows and self._bytes > ANSWER_BYTES_MAX):
                self.result.next_revision = max(revision, self._oldest - 1)
                return True
            self._last_revision = revision
            self.result.rows.append(
                [revision, clock_ms, value, clock_ms and self._times.recorded_ms(revision, clock_ms), author]
            )
        return ended
