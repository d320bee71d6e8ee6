"""The index of deadlines: bookkeeping rows that are sorted by the time at which a key, lease or session expires.

The row of a data key may be stale, because a plain put over a key with a deadline does not remove it. Callers must
compare such a row with the deadline stored in the value.
"""

from __future__ import annotations

from typing import NamedTuple

from vaultdb.kv.encoding import rows
from vaultdb.kv.state.overlay import ReplicatedState

_LIFETIMES = (rows.DATA, rows.IDEMPOTENCY_KEYS, rows.LEASES, rows.SESSIONS)
_KINDS = (*_LIFETIMES, rows.OWNERS, rows.RESERVATIONS, rows.GARBAGE, rows.KEYED_GARBAGE, rows.UPLOADS, rows.HOLDS)


class DeadlineEntry(NamedTuple):
    """The time at which something expires. `kind` says whether `name` is a data key, idempotency key, lease or
    session.
    """

    deadline_ms: int
    kind: bytes
    name: bytes
    note: bytes


class DeadlineIndex:
    """A stored index of the times at which keys, leases and sessions expire.

    To save lookups, it caches a lower bound of the earliest deadline of each kind.
    """

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self._first_rows: dict[bytes, bytes] = {}
        self._stale_kinds: set[bytes] = set()
        self._next_due_ms: int | None = None
        """The cached result of `next_due_ms`, or None if the first rows may have changed."""
        self.reload()

    def reload(self) -> None:
        """Discard the cache, because the stored deadlines were changed without going through this object."""
        self._first_rows = {kind: rows.expiry(kind, 0, b"") for kind in _KINDS}
        self._stale_kinds = set(_KINDS)
        self._next_due_ms = None

    @property
    def next_due_ms(self) -> int:
        """The earliest deadline of any kind, or 0 if there is none."""
        if self._next_due_ms is None:
            while self._stale_kinds:
                self._refresh_first_row(self._stale_kinds.pop())
            self._next_due_ms = min(map(_deadline_ms, self._first_rows.values()), default=0)
        return self._next_due_ms

    def has(self, kind: bytes) -> bool:
        return kind in self._first_rows

    def may_be_due(self, kind: bytes) -> bool:
        """Return whether a deadline of this kind may have passed, without searching the index."""
        return kind in self._first_rows and _deadline_ms(self._first_rows[kind]) <= self._state.clock_ms

    def add(self, kind: bytes, deadline_ms: int, name: bytes, note: bytes = b"") -> None:
        """Add a deadline. `note` is stored with it, and returned in its DeadlineEntry."""
        row = rows.expiry(kind, deadline_ms, name)
        self._state.set_row(row, note)
        if row <= self._first_rows.get(kind, row):
            self._first_rows[kind], self._next_due_ms = row, None

    def remove(self, kind: bytes, deadline_ms: int, name: bytes) -> None:
        row = rows.expiry(kind, deadline_ms, name)
        self._state.set_row(row, None)
        if row <= self._first_rows.get(kind, row):
            self._stale_kinds.add(kind)
            self._next_due_ms = None

    def due(self, limit: int, kinds: tuple[bytes, ...] = _LIFETIMES) -> list[DeadlineEntry]:
        """Return the first `limit` entries of these kinds whose deadline has passed, earliest first."""
        clock_ms = self._state.clock_ms
        found: list[DeadlineEntry] = []
        for kind in kinds:
            if self.may_be_due(kind):
                found += self._first(kind, limit, clock_ms)
        found.sort()
        return found[:limit]

    def oldest(self, kind: bytes, limit: int) -> list[DeadlineEntry]:
        """Return the first `limit` entries of one kind, whether they are due or not."""
        return self._first(kind, limit)

    def _first(self, kind: bytes, limit: int, until_ms: int = 2**64 - 2) -> list[DeadlineEntry]:
        # Start at the cached first row, not at 0, to avoid skipping over removed rows that are not compacted yet.
        start = self._first_rows.get(kind, rows.expiry(kind, 0, b""))
        found = self._state.rows_in(start, rows.expiry(kind, until_ms + 1, b""), limit)
        if found:
            self._first_rows[kind], self._next_due_ms = found[0][0], None
        return [_parse_entry(kind, key, note) for key, note in found]

    def _refresh_first_row(self, kind: bytes) -> None:
        if not self._first(kind, 1):
            self._first_rows.pop(kind, None)


def _parse_entry(kind: bytes, key: bytes, note: bytes) -> DeadlineEntry:
    deadline_ms, name = rows.parse_expiry(key)
    return DeadlineEntry(deadline_ms, kind, name, note)


def _deadline_ms(row: bytes) -> int:
    return rows.parse_expiry(row)[0]
