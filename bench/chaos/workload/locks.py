"""Clients that compete for a lock or an election through the Python client.

The holder writes, and each write is fenced by the lock. The checkers see the acquisition, each write and the release as
separate operations.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass, replace

from bench.chaos.workload.base import WorkloadState
from bench.checkers.history import Changes, EndOp, LockHold, ModelLease, RecordedOp, State, put
from vaultdb.client import AsyncClient, Key, Lock
from vaultdb.errors import Unknown, VaultError
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

LOCK, ELECTION = "lock/chaos", "lock/election/chaos"
FENCED = "fenced"
TTL_S = 2.0
_WAIT_S = 5.0
_WRITES_MAX = 6
_DISCARD_NS = int((2 / 3 - 1 / 4) * TTL_S * NS_PER_S)
"""The least time after which the client gives up a lock that it has just created. It begins with two thirds of the
lease or more, and needs a quarter to be left.
"""


@dataclass(frozen=True)
class AcquireOp:
    key: str
    owner: str
    """A value that is unique to this acquisition. It is also the name of the lock's lease in the model."""
    is_discarded: bool = False
    """Whether this is an earlier attempt of a successful call, which had a lease of its own."""

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    @property
    def lease(self) -> ModelLease:
        return ModelLease(self.owner + " (discarded)" * self.is_discarded, int(TTL_S * NS_PER_S))

    def step(self, state: State) -> tuple[object, Changes]:
        return (False, {}) if self.key in state else (True, put({self.key: self.owner}, self.lease))


def discarded_attempts(client: int, acquire: AcquireOp, invoked_ns: int) -> list[RecordedOp]:
    """Returns the acquisitions and releases that a call which ends now may have made without reporting them, because
    their replies came too late. A quick call has none.
    """
    count = (monotonic_ns() - invoked_ns) // _DISCARD_NS
    return [RecordedOp(client, one, invoked_ns) for one in (acquire, EndOp(acquire.lease.name, acquire.keys)) * count]


def unconfirmed_attempts(operation: RecordedOp) -> list[RecordedOp]:
    """Returns the discarded attempts of a call that reports no revision. Nothing tells their leases from that of
    `operation`, so if there may be any, the model no longer treats it as one lease with one time to live.
    """
    assert isinstance(operation.command, AcquireOp)
    if attempts := discarded_attempts(operation.client, operation.command, operation.invoked_ns):
        operation.renews = None
    return attempts


@dataclass(frozen=True)
class WriteFencedOp:
    """Writes only if `owner` holds the lock. The output is whether the write took effect."""

    key: str
    owner: str
    value: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key, FENCED))

    def step(self, state: State) -> tuple[object, Changes]:
        return (True, put({FENCED: self.value})) if state.get(self.key) == self.owner else (False, {})


class LockClient:
    """A client that acquires locks, writes while it holds them, and records both."""

    def __init__(self, client: AsyncClient[str], workload: WorkloadState) -> None:
        self._client = client
        self._workload = workload
        self.operations: list[RecordedOp] = []
        self.lock_holds: list[LockHold] = []

    async def hold(self, key: str) -> None:
        """Waits for the lock, writes a few times, and releases it. Raises VaultError if the lock cannot be acquired."""
        acquire = AcquireOp(key, self._workload.value())
        operation = RecordedOp(self._workload.client, acquire, monotonic_ns(), renews=acquire.lease)
        async with AsyncExitStack() as stack:
            try:
                lock = await stack.enter_async_context(self._lock(acquire))
            except VaultError as error:
                if isinstance(error, Unknown):
                    self.operations.append(operation)
                self.operations += unconfirmed_attempts(operation)
                raise
            self._complete(operation, True, lock.token)
            discarded = replace(acquire, is_discarded=True)
            self.operations += discarded_attempts(operation.client, discarded, operation.invoked_ns)
            from_ns = until_ns = monotonic_ns()
            for _ in range(self._workload.rng.randint(1, _WRITES_MAX)):
                await self._write(acquire, lock)
                until_ns = monotonic_ns() if lock.is_held else until_ns
            self.lock_holds.append(LockHold(key, self._workload.client, lock.token, from_ns, until_ns))
            self.operations.append(
                RecordedOp(self._workload.client, EndOp(acquire.owner, acquire.keys), monotonic_ns())
            )

    def _lock(self, acquire: AcquireOp) -> AbstractAsyncContextManager[Lock]:
        if acquire.key == ELECTION:
            return self._client.elect("chaos", acquire.owner, ttl_s=TTL_S, wait_s=_WAIT_S)
        return self._client.lock("chaos", owner=acquire.owner, ttl_s=TTL_S, wait_s=_WAIT_S)

    async def _write(self, acquire: AcquireOp, lock: Lock) -> None:
        command = WriteFencedOp(acquire.key, acquire.owner, self._workload.value())
        operation = RecordedOp(self._workload.client, command, monotonic_ns())
        try:
            txn = await self._client.txn(lock.held, then=[Key(FENCED).put(command.value)])
        except Unknown:
            self.operations.append(operation)
        except VaultError:
            return  # the write had no effect
        else:
            self._complete(operation, txn.succeeded, txn.revision)

    def _complete(self, operation: RecordedOp, output: bool, revision: int) -> None:
        operation.returned_ns, operation.output, operation.revision = monotonic_ns(), output, revision
        self.operations.append(operation)
