"""Increments a counter with GET and SET, which redis-py protects either with its lock or with WATCH."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import LockNotOwnedError, RedisError, ResponseError, WatchError

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, REFUSED, UNKNOWN, ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.writes import ExchangeOp
from bench.checkers.history import UNMODELLED_PREFIX, LockHold, RecordedOp
from vaultdb.runtime.clock import monotonic_ns

_LOCK, LOCKED, WATCHED = f"{UNMODELLED_PREFIX}lock", f"{UNMODELLED_PREFIX}locked", "watched"
_PAUSE_S = 0.01
_KEY_CHANGED = "Watched variable changed."
"""redis-py also raises WatchError, with another message, for a lost connection."""


class RedisPyClient:
    """A client that moves to the next node after each error."""

    def __init__(self, addresses: Sequence[MachineAddress], workload: WorkloadState, record: ClientRecord) -> None:
        never = Retry(NoBackoff(), 0)
        self._nodes = [Redis(host=node.host, port=node.native, retry=never, socket_timeout=10) for node in addresses]
        self._cursor = workload.client
        self._workload = workload
        self._record = record

    @property
    def _redis(self) -> Redis:
        return self._nodes[self._cursor % len(self._nodes)]

    async def increment_locked(self) -> None:
        """Increments LOCKED under a lock without a timeout. The new value is recorded as the fencing token."""
        token = self._workload.value().encode()
        while not await self._retry(lambda: self._redis.lock(_LOCK).acquire(blocking=False, token=token)):
            if await self._retry(lambda: self._redis.get(_LOCK)) == token:
                break  # An earlier attempt acquired the lock, but its reply was lost.
            await asyncio.sleep(_PAUSE_S)
        since_ns, value = monotonic_ns(), int(await self._retry(lambda: self._redis.get(LOCKED)) or 0) + 1
        await self._retry(lambda: self._redis.set(LOCKED, value))
        self._record.lock_holds.append(LockHold(_LOCK, self._workload.client, value, since_ns, monotonic_ns()))
        with contextlib.suppress(LockNotOwnedError):  # An earlier attempt released it, but its reply was lost.
            await self._retry(lambda: self._redis.lock(_LOCK).do_release(token))

    async def _retry(self, call: Callable[[], Awaitable[Any]]) -> Any:
        while True:
            try:
                return await call()
            except LockNotOwnedError:
                raise
            except RedisError:
                self._cursor += 1
                await asyncio.sleep(_PAUSE_S)

    async def increment_watched(self) -> None:
        """Tries once to increment WATCHED, which must exist, in a transaction that also writes a unique key."""
        mark, operation, outcome = f"mark/{self._workload.value()}", None, DONE
        try:
            async with self._redis.pipeline() as pipeline:
                await pipeline.watch(WATCHED)
                value = int(await pipeline.get(WATCHED) or 0)
                command = ExchangeOp(WATCHED, mark, str(value), str(value + 1))
                operation = RecordedOp(self._workload.client, command, monotonic_ns())
                pipeline.multi()  # type: ignore[no-untyped-call]
                for key in (WATCHED, mark):
                    await pipeline.set(key, command.value)  # This only queues the command.
                await pipeline.execute()
                operation.returned_ns, operation.output = monotonic_ns(), True
        except RedisError as error:
            is_conflict = isinstance(error, WatchError) and str(error) == _KEY_CHANGED
            is_rejected = isinstance(error, ResponseError) and not str(error).startswith("UNKNOWN")
            outcome = REFUSED if operation is None or is_conflict or is_rejected else UNKNOWN
            self._cursor += not is_conflict
        self._record.outcomes["EXEC", outcome] += 1
        if operation is not None and outcome != REFUSED:
            self._record.operations.append(operation)
