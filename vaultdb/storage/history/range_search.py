"""Reconstructs a key range at an earlier revision, by reading the current keys and undoing later changes."""

from __future__ import annotations

from msgspec.structs import replace

from vaultdb import limits
from vaultdb.kv.store import STRING_MARK, VALUE_FIELD, root_or_mark
from vaultdb.storage.db.iterators import DatabaseView, key_after
from vaultdb.storage.db.layout import DATA, data_range, decode
from vaultdb.storage.history.search import (
    ANSWER_BYTES_MAX,
    ChangedKeys,
    DiffSearch,
    ReadCurrent,
    ReadRetained,
)
from vaultdb.storage.history.states import key_row, stored_value
from vaultdb.wire.history import KeyState, SearchResult
from vaultdb.wire.ipc import HistoryQuery

_EXAMINED_MAX = 10_000
"""The limit on the keys that are examined for one page. It applies separately to the keys that exist now and to the
keys that have changed since the requested revision. If it is reached, the page may list few keys or none.
"""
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
        *,
        known: ChangedKeys | None = None,
    ) -> None:
        self.result = SearchResult()
        self._view = view
        self._query = query
        self._low, self._high = data_range(query.start, query.end or limits.KEYS_END)
        self._states: dict[bytes, KeyState] = {}
        """The states of the keys at the requested revision, as far as they are known."""
        self._examined = self._bytes = 0
        self._until, self._oldest, self._read_current, self._read_retained = until, oldest, read_current, read_retained
        self._known = known
        if known is not None and known.all_changed[0] <= self._low < known.all_changed[1]:
            self._low = known.all_changed[1]
        self._changes: DiffSearch | None = None

    def advance(self) -> bool:
        if self._changes is None:
            if self._take():
                end = self._query.end if self.result.next_key is None else self.result.next_key
                query = replace(self._query, end=end, rows_max=_EXAMINED_MAX)
                self._changes = DiffSearch(
                    self._view,
                    query,
                    self._until,
                    self._oldest,
                    self._read_current,
                    self._read_retained,
                    include_later=False,
                    known=self._known,
                )
            return False
        if not self._changes.read_slice():
            return False
        self._undo_changes(self._changes)
        return True

    def _take(self) -> bool:
        """Read some more current keys, and collect those that have not changed since the requested revision. Return
        whether enough have been read for one page.
        """
        rows, ended = self._view.take(self._low, self._high, limits.STEP_ROWS, limits.STEP_BYTES)
        if self._known is not None and not self._examined and self._low > self._known.all_changed[1]:
            self._known.all_changed = self._low, rows[0][0] if rows else self._high
        self._examined += len(rows)
        for row, stored in rows:
            value, revision, *_ = found = decode(stored)
            if revision <= self._query.revision and not row.startswith(_MESSAGES):
                self._states[row[len(DATA) :]] = stored_value(value, revision, root_or_mark(found) == STRING_MARK)
                self._bytes += len(row) + len(value)
        if ended:
            return True
        self._low = key_after(rows)
        if (
            len(self._states) < self._query.rows_max
            and self._examined < _EXAMINED_MAX
            and self._bytes < ANSWER_BYTES_MAX
        ):
            return False
        self.result.next_key = self._low[len(DATA) :]
        return True

    def _undo_changes(self, changes: DiffSearch) -> None:
        if changes.result.next_key is not None:
            self.result.next_key = changes.result.next_key
        earlier = changes.earlier_states()
        self._states |= earlier
        size_bytes = 0
        for key in sorted(self._states):
            state = self._states[key]
            if self.result.next_key is not None and key >= self.result.next_key:
                return
            if state is None:
                continue
            if type(state) is not list:
                self.result = SearchResult(known_from=max(since for since in earlier.values() if type(since) is int))
                return
            size_bytes += _ROW_FRAMING_BYTES + len(key) + len(state[VALUE_FIELD])
            if len(self.result.rows) == self._query.rows_max or (self.result.rows and size_bytes > ANSWER_BYTES_MAX):
                self.result.next_key = key
                return
            self.result.rows.append(key_row(key, state))
