"""Searches the changes that retention rules keep (key_history.py).

These are indexed by key, and may go back further than the event history.
"""

from __future__ import annotations

from typing import Any

from vaultdb import limits
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.history.key_history import KeyHistory
from vaultdb.storage.history.search import (
    ANSWER_BYTES_MAX,
    ReadCurrent,
    RecordedTimes,
    value_bytes,
    with_expiry,
)
from vaultdb.storage.history.states import key_row
from vaultdb.wire.history import KeyState, SearchResult
from vaultdb.wire.ipc import HistoryQuery

_ROW_FRAMING_BYTES = 16


class RetainedValueSearch:
    """Finds the state of one retained key at a revision."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery) -> None:
        state = retained.state_at(query.start, query.revision)
        self.result = SearchResult([[query.start, state, None]])
        self.is_known = type(state) is not int

    def advance(self) -> bool:
        return True


class RetainedVersionsSearch:
    """Lists the changes of one retained key up to a revision, newest first."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery, view: DatabaseView) -> None:
        times = RecordedTimes(view)
        last = view.position.revision if query.revision < 0 else query.revision
        changes, is_complete = retained.changes(query.start, last, query.rows_max, ANSWER_BYTES_MAX)
        rows = [
            [revision, clock_ms, value, times.recorded_ms(revision, clock_ms) if clock_ms else 0, author]
            for revision, clock_ms, value, author, _, _ in changes
        ]
        before = changes[-1].revision - 1 if changes else last
        is_truncated = type(retained.state_at(query.start, before)) is int
        self.result = SearchResult(rows, next_revision=None if is_complete or is_truncated or not changes else before)
        self.complete_from = before + 1 if changes and is_truncated else 0
        """The revision of the oldest listed change if the change before it was removed or erased, or else 0."""
        self.unknown_until = before if is_truncated else -1
        """The revision up to which the key's changes have been pruned or purged, if that is what ends the result.
        Otherwise -1.
        """

    def advance(self) -> bool:
        return True


class RetainedRangeSearch:
    """Lists the retained keys that existed at a revision, or those that differ between it and `until`."""

    def __init__(self, retained: KeyHistory, query: HistoryQuery, until: int | None, read_current: ReadCurrent) -> None:
        """Prepare the search. If `until` is None, it lists the keys that existed at `query.revision`. Otherwise it
        lists the keys that differ between that revision and the revision `until`.
        """
        self.result = SearchResult()
        self._retained = retained
        self._query = query
        self._until = until
        self._read_current = read_current
        self._start = query.start
        self._bytes = 0

    def advance(self) -> bool:
        span = self._start, self._query.end
        found, rest = self._retained.keys(*span, self._query.revision, limits.STEP_ROWS)
        before = dict(found)
        after = {} if self._until is None else dict(self._retained.keys(*span, self._until, limits.STEP_ROWS)[0])
        for key in sorted(before.keys() | after.keys()):
            row = self._key_row(key, before[key]) if self._until is None else self._difference(key, before, after)
            if row is None:
                continue
            if type(row) is int:
                self.result = SearchResult(known_from=row)
                return True
            self._bytes += _ROW_FRAMING_BYTES + len(key)
            self._bytes += value_bytes(before.get(key)) + value_bytes(after.get(key))
            if len(self.result.rows) == self._query.rows_max or (self.result.rows and self._bytes > ANSWER_BYTES_MAX):
                self.result.next_key = key
                return True
            self.result.rows.append(row)
        if rest is None:
            return True
        self._start = rest
        return False

    @staticmethod
    def _key_row(key: bytes, state: KeyState) -> list[Any] | int | None:
        """Return the row of the result if `state` holds a value. Otherwise return `state` unchanged:
        None if the key did not exist, or a revision number if the key's state is unknown before that revision.
        """
        return key_row(key, state) if type(state) is list else state

    def _difference(self, key: bytes, before: dict[bytes, KeyState], after: dict[bytes, KeyState]) -> list[Any] | None:
        earlier, later = before.get(key), after.get(key)
        if earlier == later and type(later) is not int:
            return None
        return [key, self._retained.mark_if_bound(key, earlier), with_expiry(key, later, self._read_current)]
