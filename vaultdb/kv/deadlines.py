"""The index of deadlines in log time, in rows that sort by them.

A row of the kind "d" may be stale, since a plain put over a key with a deadline does not look for it: whoever takes a
row compares it with the deadline that the data itself tells.
"""

from __future__ import annotations

from typing import NamedTuple

from vaultdb.kv import rows
from vaultdb.kv.state import ReplicatedState

_KINDS = (rows.DATA, rows.IDEMPOTENCY_KEYS, rows.LEASES, rows.SESSIONS)


class DeadlineEntry(NamedTuple):
    deadline_ms: int
    kind: bytes
    name: bytes
    note: bytes


class DeadlineIndex:
    """The index. What it keeps in memory only saves looking: the first row of each kind, or a key before it."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self._first_rows: dict[bytes, bytes] = {}
        self._stale_kinds: set[bytes] = set()
        self.reload()

    def reload(self) -> None:
        """The rows are not those that this object has seen."""
        self._first_rows = {kind: rows.expiry(kind, 0, b"") for kind in _KINDS}
        self._stale_kinds = set(_KINDS)

    @property
    def next_due_ms(self) -> int:
        """The lowest deadline of all; 0: there is none."""
        while self._stale_kinds:
            self._refresh_first_row(self._stale_kinds.pop())
        return min(map(_deadline_ms, self._first_rows.values()), default=0)

    def has(self, kind: bytes) -> bool:
        return kind in self._first_rows

    def add(self, kind: bytes, deadline_ms: int, name: bytes, note: bytes = b"") -> None:
        """`note` comes back in Due."""
        row = rows.expiry(kind, deadline_ms, name)
        self._state.set_row(row, note)
        self._first_rows[kind] = min(self._first_rows.get(kind, row), row)

    def remove(self, kind: bytes, deadline_ms: int, name: bytes) -> None:
        row = rows.expiry(kind, deadline_ms, name)
        self._state.set_row(row, None)
        if row <= self._first_rows.get(kind, row):
            self._stale_kinds.add(kind)

    def due(self, limit: int) -> list[DeadlineEntry]:
        """The first `limit` whose deadline has come, of all kinds together, lowest first."""
        clock_ms = self._state.clock_ms
        found: list[DeadlineEntry] = []
        for kind in _KINDS:
            if kind in self._first_rows and _deadline_ms(self._first_rows[kind]) <= clock_ms:
                found += self._first(kind, limit, clock_ms)
        found.sort()
        return found[:limit]

    def oldest(self, kind: bytes, limit: int) -> list[DeadlineEntry]:
        """The first `limit` of one kind, whether they are due or not."""
        return self._first(kind, limit)

    def _first(self, kind: bytes, limit: int, until_ms: int = 2**64 - 2) -> list[DeadlineEntry]:
        # From the first on, not from 0: what was removed there, and is not written or not compacted, is passed over.
        start = self._first_rows.get(kind, rows.expiry(kind, 0, b""))
        found = self._state.rows_in(start, rows.expiry(kind, until_ms + 1, b""), limit)
        return [_parse_entry(kind, key, note) for key, note in found]

    def _refresh_first_row(self, kind: bytes) -> None:
        first = self._first(kind, 1)
        if first:
            self._first_rows[kind] = rows.expiry(kind, first[0].deadline_ms, first[0].name)
        else:
            self._first_rows.pop(kind, None)


def _parse_entry(kind: bytes, key: bytes, note: bytes) -> DeadlineEntry:
    deadline_ms, name = rows.parse_expiry(key)
    return DeadlineEntry(deadline_ms, kind, name, note)


def _deadline_ms(row: bytes) -> int:
    return rows.parse_expiry(row)[0]
