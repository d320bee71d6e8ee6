"""An in-memory replacement for the storage engine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import TypeVar

from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import AppliedPosition, Changes, Event, Versioned
from vaultdb.kv.store import NO_ROWS
from vaultdb.versions import FIRST, Versions

Value = TypeVar("Value")


class MemoryStore:
    """A Store that keeps its state in dictionaries, and never trims its history."""

    def __init__(self, in_use: Versions = FIRST) -> None:
        self.data: dict[bytes, Versioned] = {}
        self.bookkeeping: dict[bytes, bytes] = {} if in_use == FIRST else {rows.FORMAT: rows.formats(in_use)}
        self.events: list[Event] = []
        self.at = AppliedPosition()

    def position(self) -> AppliedPosition:
        return self.at

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        return [self.data.get(key) for key in keys]

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        return [key for key in keys if key in self.data]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        return [key for key, _ in _range(self.data, start, end, limit)]

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.bookkeeping.get(key) for key in keys]

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return _range(self.bookkeeping, start, end, limit)

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        _update(self.data, changes)
        _update(self.bookkeeping, rows)
        self.events += events
        self.at = position

    def copy(self) -> MemoryStore:
        """Return a copy of the state without the event history."""
        twin = MemoryStore()
        twin.data, twin.bookkeeping, twin.at = dict(self.data), dict(self.bookkeeping), self.at
        return twin


def _range(rows: Mapping[bytes, Value], start: bytes, end: bytes, limit: int) -> list[tuple[bytes, Value]]:
    within = sorted(key for key in rows if start <= key and (not end or key < end))
    return [(key, rows[key]) for key in islice(within, limit)]


def _update(rows: dict[bytes, Value], changes: Mapping[bytes, Value | None]) -> None:
    for key, value in changes.items():
        if value is None:
            rows.pop(key, None)
        else:
            rows[key] = value
