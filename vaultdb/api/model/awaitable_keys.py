"""A mixin that adds awaitable `read` and `write` methods to the callback-based interface `KeyAccess`."""

from __future__ import annotations

from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import KeyAccess, read, write
from vaultdb.api.model.results import ReadResult, WriteResult
from vaultdb.kv.commands import Command


class AwaitableKeys:
    async def read(self: KeyAccess, key: bytes, *, level: ConsistencyLevel) -> ReadResult:
        return (await read(self, (key,), level)).result(with_lease=self.reveals_leases)

    async def write(
        self: KeyAccess, command: Command, *, queued: bool, idempotency_key: IdempotencyKey | None = None
    ) -> WriteResult:
        return await write(self, command, idempotency_key, queued=queued)
