"""Reconstructs a key range at an earlier revision, by reading the current keys and undoing later changes."""

from __future__ import annotations

from typing import Any

from vaultdb import limits
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.db.layout import DATA, data_range, decode
from vaultdb.storage.history.search import ANSWER_BYTES_MAX, DiffSearch, HistoryQuery, ReadCurrent, ReadRetained, State

_EXAMINED_MAX = 10_000
"""The most current keys, and the most changed keys, that one page examines. The page may then have few rows or none."""
_SLICE_KEYS = 500
_SLICE_BYTES = 64 * limits.KIB
_ROW_FRAMING_BYTES = 16
_MESSAGES = DATA + limits.MESSAGE_PREFIX


class RangeSearch:
    """Lists the keys of a range that existed at a revision, with their values."""

    def __init__(
        self,
        view: DatabaseView,
        query: HistoryQuery,
        until: int,
        oldest: int,
        read_current: ReadCurrent,
        read_retained: ReadRetained | None,
    ) -> None:
        self.rows: list[Any] = []
        self.next: Any = None
        self._view = view
        self._query = query
        self._low, self._high = data_range(query.start, query.end or limits.KEYS_END)
        self._states: dict[bytes, State] = {}
        """The states of the keys at the requested revision, as far as they are known."""
        self._examined = self._bytes = 0
        self._until, self._oldest, self._read_current, self._read_retained = until, oldest, read_current, read_retained
        self._changes: DiffSearch | None = None

    def advance(self) -> bool:
        if self._changes is None:
            if self._take():
                end = self._query.end if self.next is None else self.next
                query = self._query._replace(end=end, rows_max=_EXAMINED_MAX)
                self._changes = DiffSearch(
                    self._view,
                    query,
                    self._until,
                    self._oldest,
                    self._read_current,
                    self._read_retained,
                    include_later=False,
                )
            return False
        if not self._changes.read_slice():
            return False
        self._undo_changes(self._changes)
        return True

    def _take(self) -> bool:
        """Collect a slice of the current keys that are unchanged since the revision. Return whether the page has
        enough.
        """
        rows, ended = self._view.take(self._low, self._high, _SLICE_KEYS, _SLICE_BYTES)
        self._examined += len(rows)
        for row, stored in rows:
            value, revision, *_ = decode(stored)
            if revision <= self._query.revision and not row.startswith(_MESSAGES):
                self._states[row[len(DATA) :]] = [value, revision]
                self._bytes += len(row) + len(value)
        if ended:
            return True
        self._low = rows[-1][0] + b"\x00"
        if (
            len(self._states) < self._query.rows_max
            and self._examined < _EXAMINED_MAX
            and self._bytes < ANSWER_BYTES_MAX
        ):
            return False
        self.next = self._low[len(DATA) :]
        return True

    def _undo_changes(self, changes: DiffSearch) -> None:
        if changes.next is not None:
            self.next = changes.next
        earlier = changes.earlier_states()
        self._states |= earlier
        size_bytes = 0
        for key in sorted(self._states):
            state = self._states[key]
            if self.next is not None and key >= self.next:
                return
            if state is None:
                continue
            if type(state) is not list:
                self.rows, self.next = [], max(one for one in earlier.values() if type(one) is int)
                return
            size_bytes += _ROW_FRAMING_BYTES + len(key) + len(state[0])
            if len(self.rows) == self._query.rows_max or (self.rows and size_bytes > ANSWER_BYTES_MAX):
                self.next = key
                return
            self.rows.append([key, *state])
