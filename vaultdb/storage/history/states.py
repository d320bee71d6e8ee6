"""Builds the states of keys in the result of a query, whose forms wire/history.py describes."""

from __future__ import annotations

from typing import Any

from vaultdb.kv.store import STRING_MARK, root_or_mark
from vaultdb.wire.history import StoredValue


def stored_value(value: bytes, revision: int, is_marked: bool) -> StoredValue:
    return [value, revision, 0, 0, STRING_MARK] if is_marked else [value, revision]


def as_bound(state: StoredValue) -> StoredValue:
    """Return the older value of a difference, with the note that it had a deadline or lease."""
    return [*state[:2], True, *state[3:]]


def key_row(key: bytes, state: StoredValue) -> list[Any]:
    """Return a row of the reply to KEYS."""
    return [key, *state[:2], True] if root_or_mark(state) else [key, *state[:2]]
