"""Searches the changes that retention rules keep (key_history.py).

These are indexed by key, and may go back further than the event history.
"""

from __future__ import annotations

from typing import Any

from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.history.key_history import KeyHistory
from vaultdb.storage.history.search import ANSWER_BYTES_MAX, HistoryQuery, ReadCurrent, RecordedTimes, State

_SLICE_KEYS = 50
_ROW_FRAMING_BYTES = 16


class RetainedValueSearch:
    """Finds the state of one retained key at a revision."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery) -> None:
        state = retained.state_at(query.start, query.revision)
        self.rows: list[Any] = [[query.start, state, None]]
        self.next: Any = None
        self.is_known = type(state) is not int

    def advance(self) -> bool:
        return True


class RetainedVersionsSearch:
    """Lists the changes of one retained key up to a revision, newest first."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery, view: DatabaseView) -> None:
        times = RecordedTimes(view)
        last = view.position.revision if query.revision < 0 else query.revision
        changes, is_all = retained.changes(query.start, last, query.rows_max, ANSWER_BYTES_MAX)
        self.rows: list[Any] = [
            [revision, clock_ms, value, times.recorded_ms(revision, clock_ms) if clock_ms else 0, author]
            for revision, clock_ms, value, author in changes
        ]
        before = changes[-1].revision - 1 if changes else last
        is_cut = type(retained.state_at(query.start, before)) is int
        self.next: Any = None if is_all or is_cut or not changes else before
        self.known_from = before + 1 if changes and is_cut else 0
        """The revision of the last row if the change before it was removed or erased, or else 0."""
        self.unknown_until = before if is_cut else -1
        """The rule has dropped the key's changes up to this revision; -1 if the rows end for another reason."""

    def advance(self) -> bool:
        return True


class RetainedRangeSearch:
    """Lists the retained keys that existed at a revision, or those that differ between it and `until`."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery, until: int | None, present: ReadCurrent) -> None:
        """With `until` None, the search lists keys. Otherwise it lists differences."""
        self.rows: list[Any] = []
        self.next: Any = None
        self._retained = retained
        self._query = query
        self._until = until
        self._read_current = present
        self._start = query.start
        self._bytes = 0

    def advance(self) -> bool:
        span = self._start, self._query.end
        found, rest = self._retained.keys(*span, self._query.revision, _SLICE_KEYS)
        before = dict(found)
        after = {} if self._until is None else dict(self._retained.keys(*span, self._until, _SLICE_KEYS)[0])
        for key in sorted(before.keys() | after.keys()):
            row = self._key(key, before[key]) if self._until is None else self._difference(key, before, after)
            if row is None:
                continue
            if type(row) is int:
                self.rows, self.next = [], row
                return True
            self._bytes += _ROW_FRAMING_BYTES + len(key)
            self._bytes += sum(len(state[0]) for state in (before.get(key), after.get(key)) if type(state) is list)
            if len(self.rows) == self._query.rows_max or (self.rows and self._bytes > ANSWER_BYTES_MAX):
                self.next = key
                return True
            self.rows.append(row)
        if rest is None:
            return True
        self._start = rest
        return False

    @staticmethod
    def _key(key: bytes, state: State) -> list[Any] | int | None:
        return [key, *state] if type(state) is list else state

    def _difference(self, key: bytes, before: dict[bytes, State], after: dict[bytes, State]) -> list[Any] | None:
        earlier, later = before.get(key), after.get(key)
        if earlier == later and type(later) is not int:
            return None
        if type(later) is list and (present := self._read_current(key)) is not None and present[1] == later[1]:
            later = [*present]
        return [key, earlier, later]
