"""A mixin that adds the coroutines `read` and `write` of `Node` to any class that implements `KeyAccess`."""

from __future__ import annotations

from vaultdb.api.http.endpoints import batches
from vaultdb.api.http.endpoints.batches import BatchItems
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import KeyAccess, read, write
from vaultdb.api.model.results import ReadResult, WriteResult
from vaultdb.kv.commands import Command


class AwaitableKeys:
    async def read(self: KeyAccess, key: bytes, *, level: ConsistencyLevel) -> ReadResult:
        return (await read(self, (key,), level)).result(with_lease=self.reveals_leases)

    async def write(
        self: KeyAccess, command: Command, *, queued: bool, once: IdempotencyKey | None = None
    ) -> WriteResult:
        return await write(self, command, once, queued=queued)

    async def batch(self: KeyAccess, items: BatchItems, idempotency_key: IdempotencyKey | None) -> list[str]:
        return await batches.execute_as_json(self, items, idempotency_key)
