"""Searches the event history for the states of keys at earlier revisions, on behalf of reader.py.

The history holds the new value of each change, and has no index. A search therefore reads it backwards from the newest
row until it has found everything. A reply has at most about ANSWER_BYTES_MAX, or a single row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, NamedTuple, Protocol

from vaultdb import limits
from vaultdb.kv import rows
from vaultdb.kv.machine import Versioned
from vaultdb.kv.store import Author
from vaultdb.storage.db.event_history import ERASED
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.db.layout import HISTORY, history_key
from vaultdb.wire.codec import unpack

ANSWER_BYTES_MAX = 1 * limits.MIB
_SLICE_ROWS_MAX = 500
_SLICE_BYTES = 64 * limits.KIB
_SLICE_KEYS = 100
_ROW_FRAMING_BYTES = 16

ReadCurrent = Callable[[bytes], Versioned | None]
"""Reads the latest value of a key, which may be newer than the query's view.

The view is not used for this, because seeking to a deleted key would skip over all tombstones that follow it.
"""
State = list[Any] | int | None
"""Of a key at some revision: [value, revision], or None if there was no such key. The present state goes on with
deadline and lease if the key is bound to one. An int: it is not kept, and the first change that is, has that revision.
"""
ReadRetained = Callable[[bytes, int, int], State]
"""Reads the state of a key at a revision from the retained changes. Returns its last argument if no rule covers it."""


class HistoryQuery(NamedTuple):
    """A HISTORY_QUERY message. `instance_id` and `batch` are echoed in the reply."""

    min_index: int
    min_revision: int
    deadline_ns: int
    sender: bytes
    instance_id: int
    batch: int
    kind: int
    start: bytes
    end: bytes
    revision: int
    until: int
    rows_max: int


class _ChangeCursor:
    """Iterates over the changes of a key range up to a revision, newest first. Published messages are left out."""

    def __init__(self, view: DatabaseView, query: HistoryQuery, until: int, oldest: int) -> None:
        self._view = view
        self._low = history_key(oldest)
        self._start, self._end = query.start, query.end or limits.KEYS_END
        self._common_prefix = _common_prefix(self._start, self._end)
        """The prefix that all keys of the range share. A row that does not contain it need not be unpacked."""
        self._until = until
        self._high = history_key(until + 1)
        self.reached = until + 1
        """All changes from this revision on have been returned."""

    def take(self) -> tuple[list[tuple[int, int, bytes, Any, Author | None]], bool]:
        """Return the next slice of changes, and whether the history is exhausted.

        A change is (revision, clock_ms, key, value, author), where the value may be None or ERASED.
        """
        rows, ended = self._view.take(self._low, self._high, _SLICE_ROWS_MAX, _SLICE_BYTES, reverse=True)
        if rows:
            self._high = rows[-1][0]
            self.reached = int.from_bytes(self._high[len(HISTORY) :], "big")
        start, end, until = self._start, self._end, self._until
        return [
            (revision, clock_ms, key, value, author[0] if author else None)
            for _, packed in rows
            if self._common_prefix in packed
            for revision, clock_ms, flat, *author in reversed(unpack(packed))
            if revision <= until
            for key, value in zip(flat[::2], flat[1::2], strict=True)
            if start <= key < end and not key.startswith(limits.MESSAGE_PREFIX)
        ], ended


def _common_prefix(start: bytes, end: bytes) -> bytes:
    differs = (place for place, (one, other) in enumerate(zip(start, end, strict=False)) if one != other)
    return start[: next(differs, min(len(start), len(end)))]


class RecordedTimes:
    """Looks up the recorded times of revisions (kv/recorded_time.py). Revisions must be passed in descending order."""

    def __init__(self, view: DatabaseView) -> None:
        self._view = view
        self._first = limits.MIB << 40
        """The first revision that `_row` applies to."""
        self._row: rows.TimeRow | None = None

    def recorded_ms(self, revision: int, clock_ms: int) -> int:
        """Return the recorded time of `revision`, whose log time is `clock_ms`, or 0 if none was recorded."""
        if revision < self._first:
            found = self._view.last(rows.time_from(0), rows.time_from(revision + 1))
            self._first = int.from_bytes(found[0][rows.TIME_REVISION_AT :], "big") if found else 0
            self._row = rows.parse_time(found[1]) if found else None
        return self._row.recorded_ms(clock_ms) if self._row else 0


class HistorySearch(Protocol):
    rows: list[Any]
    next: Any
    """The key or revision where the rest begins, if there is any."""

    def advance(self) -> bool:
        """Process one slice, and return whether the search is finished."""


class DiffSearch:
    """Finds the keys of a range that changed between two revisions, with their states at both."""

    def __init__(
        self,
        view: DatabaseView,
        query: HistoryQuery,
        until: int,
        oldest: int,
        present: ReadCurrent,
        read_retained: ReadRetained | None = None,
        *,
        include_later: bool = True,
    ) -> None:
        """`read_retained` supplies states that are older than the history.

        Without `include_later`, only the states at the earlier revision are collected.
        """
        self.rows: list[Any] = []
        self.next: Any = None
        self._read_current = present
        self._changes = _ChangeCursor(view, query, until, oldest)
        self._revision = query.revision
        self._keys_max = query.rows_max
        self._history_is_complete = oldest == 1
        self._read_retained = read_retained
        self._include_later = include_later
        self._current = view.position.revision
        self._erased: set[bytes] = set()
        """The keys whose earlier state was purged."""
        self._states: dict[bytes, list[State]] = {}
        """For each changed key, its state at the earlier revision as far as it is known, and at the later one."""
        self._unresolved = 0
        """The number of keys whose earlier state has not been found yet."""
        self._bytes = 0
        self._keys_to_emit: Iterator[bytes] | None = None
        """The keys that still have to be added to `rows`, or None while the history is being read."""

    def advance(self) -> bool:
        if self._keys_to_emit is None:
            if self.read_slice():
                self._keys_to_emit = iter(sorted(self._states))
            return False
        keys = [*islice(self._keys_to_emit, _SLICE_KEYS)]
        self.rows += map(self._row, keys)
        return not keys

    def read_slice(self) -> bool:
        """Read a slice of the history. Return True once all states are found, or the history is exhausted."""
        changes, ended = self._changes.take()
        for revision, _, key, value, _ in changes:
            states = self._states.get(key)
            state: State = None if value is None else [value, revision]
            if value is ERASED:
                state = self._current
            if revision <= self._revision:
                if states is None or type(states[0]) is not int or key in self._erased:
                    continue
                self._unresolved -= 1
                if value is ERASED:
                    self._erased.add(key)
                    continue
                states[0] = state
            elif states is not None:
                if value is not ERASED:
                    states[0] = revision
                continue
            elif self.next is None or key < self.next:
                self._states[key] = [
                    self._current if value is ERASED else revision,
                    state if self._include_later else None,
                ]
                self._unresolved += 1
                self._bytes += _ROW_FRAMING_BYTES + len(key)
                if not self._include_later:
                    continue
            else:
                continue
            self._bytes += len(value or b"")
        if len(self._states) > self._keys_max or self._bytes > ANSWER_BYTES_MAX:
            self._truncate()
        return ended or not (self._unresolved or self._changes.reached > self._revision + 1)

    def earlier_states(self) -> dict[bytes, State]:
        """Return the state of each changed key at the earlier revision."""
        return {key: self._before(key) for key in self._states}

    def _before(self, key: bytes) -> State:
        state = self._states[key][0]
        if type(state) is not int or key in self._erased:
            return state
        if self._history_is_complete:
            return None
        return state if self._read_retained is None else self._read_retained(key, self._revision, state)

    def _row(self, key: bytes) -> list[Any]:
        before, after = self._before(key), self._states[key][1]
        if type(after) is list and (present := self._read_current(key)) is not None and present[1] == after[1]:
            after = [*present]
        return [key, before, after]

    def _truncate(self) -> None:
        """Drop the greatest keys until the reply fits its limits. The next query continues with them."""
        self._bytes = 0
        kept: dict[bytes, list[State]] = {}
        for key in sorted(self._states):
            states = self._states[key]
            size_bytes = _ROW_FRAMING_BYTES + len(key) + sum(len(one[0]) for one in states if type(one) is list)
            if len(kept) == self._keys_max or (kept and self._bytes + size_bytes > ANSWER_BYTES_MAX):
                self.next = key
                break
            kept[key] = states
            self._bytes += size_bytes
        self._states = kept
        self._unresolved = sum(type(before) is int and key not in self._erased for key, (before, _) in kept.items())


class ValueSearch:
    """Finds the state of one key at a revision, as a difference from its current state."""

    def __init__(self, view: DatabaseView, query: HistoryQuery, until: int, oldest: int, present: ReadCurrent) -> None:
        self.rows: list[Any] = []
        self.next: Any = None
        self._differences: DiffSearch | None = None
        found = present(query.start)
        if found is None or found[1] > query.revision:
            self._differences = DiffSearch(view, query, until, oldest, present)
        else:
            self.rows = [[query.start, [*found], [*found]]]

    def advance(self) -> bool:
        if self._differences is None:
            return True
        is_done = self._differences.advance()
        self.rows = self._differences.rows
        return is_done


class VersionsSearch:
    """Lists the changes of one key up to a revision, newest first. A value older than the history ends the list."""

    def __init__(
        self,
        view: DatabaseView,
        query: HistoryQuery,
        until: int,
        oldest: int,
        present: ReadCurrent,
        first: State = None,
    ) -> None:
        """`first` is the state of the key when its retention rule began."""
        self._older = [(first[1], 0, query.start, first[0], None)] if type(first) is list and first[1] < oldest else []
        self.rows: list[Any] = []
        self.next: Any = None
        self.known_from = 0
        """The revision of the last row if the change before it was erased, or else 0."""
        self._changes: _ChangeCursor | None = None
        self._rows_max, self._oldest = query.rows_max, oldest
        self._bytes = 0
        self._times = RecordedTimes(view)
        found = present(query.start)
        if found is None or found[1] >= oldest:
            last = query.revision if query.revision >= 0 else until
            self._changes = _ChangeCursor(view, query, last, oldest)
        else:
            self.rows = [[found[1], 0, found[0], 0, None]]

    def advance(self) -> bool:
        if self._changes is None:
            return True
        changes, ended = self._changes.take()
        for revision, clock_ms, _, value, author in [*changes, *self._older] if ended else changes:
            if value is ERASED:
                self.known_from = self.rows[-1][0] if self.rows else 0
                return True  # all earlier values were erased too
            self._bytes += _ROW_FRAMING_BYTES + len(value or b"")
            if len(self.rows) == self._rows_max or (self.rows and self._bytes > ANSWER_BYTES_MAX):
                self.next = max(revision, self._oldest - 1)
                return True
            self.rows.append(
                [revision, clock_ms, value, clock_ms and self._times.recorded_ms(revision, clock_ms), author]
            )
        return ended
