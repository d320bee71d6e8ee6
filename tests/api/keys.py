"""An implementation of `KeyAccess` over the real state machine in memory, for tests that need no whole node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from tests.api.siblings import MachineStore
from vaultdb.api.gateway.writes import decode_failure
from vaultdb.api.model.idempotency import IdempotencyKey, IdempotencyKeys
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import OnOutcomes, OnValues, ReadValues, Versioned, WriteOutcome, WriteResult
from vaultdb.errors import VaultError
from vaultdb.kv.commands import Command
from vaultdb.kv.store import DONE, FAILED


class StoreKeys:
    """Records its calls: `messages` has the kind and size of each, and `levels` the level of each read."""

    reveals_leases = True

    def __init__(self, store: MachineStore | None = None) -> None:
        self.store = store or MachineStore()
        self.messages: list[tuple[str, int]] = []
        self.authors: list[str] = []
        """The token name that each write was proposed with."""
        self.levels: list[ConsistencyLevel] = []
        self.refusal: VaultError | None = None
        """If set, the error with which all reads and writes are rejected."""
        self.ending: VaultError | None = None
        """If set, the error that writes return although they are executed."""
        self.before_write: Callable[[], Any] = lambda: None
        self.cache: dict[bytes, bytes] | None = None
        """If set, the values that reads get without storage. Reads that need consensus still have to wait."""
        self.is_slow = False
        """Whether callbacks are held back until the test calls `answer`."""
        self._waiting: list[Callable[[], None]] = []

    @property
    def commands_in_use(self) -> int:
        return self.store.in_use.commands

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        return None if self.cache is None or level.needs_consensus else self._cached(keys)

    def reserve_reads(self, _count: int) -> Any:
        return self

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        self.levels.append(level)
        refusal = self.refusal or (self.store.failure if level.needs_consensus else None)
        if refusal is not None:
            self._later(lambda: callback(None, refusal))
        elif self.cache is not None:  # The values are cached, so storage is not read.
            self._later(lambda: callback(self._cached(keys), None))
        else:
            self.messages.append(("read", len(keys)))
            self._later(lambda: callback(self.values(keys, level), None))

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
    ) -> None:
        self.authors.append(by)
        self.messages.append(("write", len(commands)))
        if (refusal := self.refusal or self.store.failure) is not None:
            refused: list[WriteOutcome] = [refusal] * len(commands)
            self._later(lambda: callback(refused))
        elif queued and not self.store.queue_is_full:
            self._later(lambda: callback([WriteResult(0, 0, queued=True)] * len(commands)))
        else:
            self._later(lambda: callback([*map(self._write, commands, idempotency_keys or [None] * len(commands))]))

    def answer(self) -> None:
        """Run all callbacks that were held back, in order."""
        waiting, self._waiting = self._waiting, []
        for end in waiting:
            end()

    def values(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues:
        found: list[Versioned | None] = [self.store.data.get(key) for key in keys]
        self.store.reads += len(keys)
        self.store.linearizable_reads += level.needs_consensus
        return ReadValues(found, self.store.revision, self.store.applied, 0 if level.needs_consensus else None)

    def _cached(self, keys: Sequence[bytes]) -> ReadValues:
        assert self.cache is not None
        found = [(self.cache[key], 1) if key in self.cache else None for key in keys]
        return ReadValues(found, self.store.revision, self.store.applied)

    def _write(self, command: Command, once: IdempotencyKey | None) -> WriteOutcome:
        self.before_write()
        asked = [1, command] if once is None else [1, command, once.encode(command)]
        ((_, outcome, revision, count, *rest),) = self.store.apply([asked])
        if self.ending is not None:
            return self.ending
        if outcome == FAILED:
            return decode_failure(rest[0], revision, replayed=rest[1])
        assert outcome == DONE, command
        return WriteResult(revision, count, False, *rest)

    def _later(self, end: Callable[[], None]) -> None:
        if self.is_slow:
            self._waiting.append(end)
        else:
            asyncio.get_running_loop().call_soon(end)
