"""Clients that take turns with the Python client, as holders of a lock and as elected leaders.

The holder writes, and each write is fenced by the lock. The checkers see a turn as separate commands: it begins,
writes, and ends.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass

from bench.chaos.requests import Hand
from bench.checkers.history import Changes, End, Holding, Lease, Operation, State, put
from vaultdb.client import AsyncClient, Key, Lock
from vaultdb.errors import Unknown, VaultError
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

LOCK, ELECTION = "lock/chaos", "lock/election/chaos"
FENCED = "fenced"
_TTL_S = 2.0
_WAIT_S = 5.0
_WRITES_MAX = 6


@dataclass(frozen=True)
class Acquire:
    key: str
    owner: str
    """Unique to this turn. It is also the name of the turn's lease."""

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    @property
    def lease(self) -> Lease:
        return Lease(self.owner, int(_TTL_S * NS_PER_S))

    def step(self, state: State) -> tuple[object, Changes]:
        return (False, {}) if self.key in state else (True, put({self.key: self.owner}, self.lease))


@dataclass(frozen=True)
class WriteFenced:
    """Writes only if the lock is held. The answer is whether it was."""

    key: str
    owner: str
    value: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key, FENCED))

    def step(self, state: State) -> tuple[object, Changes]:
        return (True, put({FENCED: self.value})) if state.get(self.key) == self.owner else (False, {})


class Turns:
    """The turns of one client."""

    def __init__(self, client: AsyncClient[str], hand: Hand) -> None:
        self._client = client
        self._hand = hand
        self.operations: list[Operation] = []
        self.holdings: list[Holding] = []

    async def take(self, key: str) -> None:
        """Waits for the lock, writes a few times, and releases it. Raises VaultError if the lock cannot be acquired."""
        turn = Acquire(key, self._hand.value())
        operation = Operation(self._hand.client, turn, monotonic_ns(), renews=turn.lease)
        async with AsyncExitStack() as held:
            try:
                lock = await held.enter_async_context(self._lock(turn))
            except Unknown:
                self.operations.append(operation)
                raise
            self._done(operation, True, lock.token)
            from_ns = until_ns = monotonic_ns()
            for _ in range(self._hand.generator.randint(1, _WRITES_MAX)):
                await self._write(turn, lock)
                until_ns = monotonic_ns() if lock.is_held else until_ns
            self.holdings.append(Holding(key, self._hand.client, lock.token, from_ns, until_ns))
            self.operations.append(Operation(self._hand.client, End(turn.owner, turn.keys), monotonic_ns()))

    def _lock(self, turn: Acquire) -> AbstractAsyncContextManager[Lock]:
        if turn.key == ELECTION:
            return self._client.elect("chaos", turn.owner, ttl_s=_TTL_S, wait_s=_WAIT_S)
        return self._client.lock("chaos", owner=turn.owner, ttl_s=_TTL_S, wait_s=_WAIT_S)

    async def _write(self, turn: Acquire, lock: Lock) -> None:
        command = WriteFenced(turn.key, turn.owner, self._hand.value())
        operation = Operation(self._hand.client, command, monotonic_ns())
        try:
            done = await self._client.txn(lock.held, then=[Key(FENCED).put(command.value)])
        except Unknown:
            self.operations.append(operation)
        except VaultError:
            return  # nothing happened
        else:
            self._done(operation, done.succeeded, done.revision)

    def _done(self, operation: Operation, answer: bool, revision: int) -> None:
        operation.returned_ns, operation.answer, operation.revision = monotonic_ns(), answer, revision
        self.operations.append(operation)
