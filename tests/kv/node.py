"""A single replica for tests, which applies and writes one entry at a time."""

from __future__ import annotations

from typing import Any

from tests.kv.memory_store import MemoryStore
from vaultdb.kv.machine import FAILED, StateMachine
from vaultdb.versions import FIRST, Versions

FINGERPRINT = b"f" * 16


def as_decoded(value: Any) -> Any:
    """Return `value` with lists in place of tuples, as the state machine gets it from msgpack."""
    return [as_decoded(item) for item in value] if isinstance(value, list | tuple) else value


def by_key(key: bytes, fingerprint: bytes = FINGERPRINT) -> list[Any]:
    return [0, key, fingerprint]


def by_session(session: bytes, sequence: int, lowest: int = 1, fingerprint: bytes = FINGERPRINT) -> list[Any]:
    return [1, session, sequence, lowest, fingerprint]


class Node:
    def __init__(self, store: MemoryStore | None = None, in_use: Versions = FIRST) -> None:
        self.store = MemoryStore(in_use) if store is None else store
        self.machine = StateMachine(self.store)

    def do(self, command: Any, *, once: Any = None, at: int = 0) -> list[Any]:
        """Apply a command as a separate entry at log time `at`, and return [outcome, revision, count, ...]."""
        request = [7, command] if once is None else [7, command, once]
        (result,) = self.entry(request, at=at)
        assert result[0] == 7
        return result[1:]

    def code(self, command: Any, *, once: Any = None, at: int = 0) -> str:
        """Apply a command that must fail without changing the data or the history, and return its error code."""
        before = dict(self.store.data), list(self.store.events)
        outcome, revision, count, body, _ = self.do(command, once=once, at=at)
        assert (outcome, revision, count) == (FAILED, self.machine.revision, 0)
        assert (self.store.data, self.store.events) == before
        code, message, _ = body
        assert message
        return str(code)

    def entry(self, *requests: Any, at: int = 0) -> list[list[Any]]:
        self.machine.begin(self.machine.applied_index + 1, at)
        results: list[list[Any]] = [[*result] for result in self.machine.apply(as_decoded(requests))]
        self.machine.write()
        return results

    def value(self, key: bytes) -> bytes | None:
        versioned = self.store.data.get(key)
        return None if versioned is None else versioned[0]

    def restart(self) -> None:
        self.machine = StateMachine(self.store)
