"""One key, one write or one batch, for callers that await. `Gateway` and `Guard` inherit these methods of `Node`."""

from __future__ import annotations

from vaultdb.api.node.node import Keys, read, write
from vaultdb.api.requests import batches
from vaultdb.api.requests.batches import Items
from vaultdb.api.requests.levels import Level
from vaultdb.api.requests.once import Once
from vaultdb.api.requests.results import ReadResult, WriteResult
from vaultdb.kv.commands import Command


class AwaitableKeys:
    async def read(self: Keys, key: bytes, *, level: Level) -> ReadResult:
        return (await read(self, (key,), level)).result(tells_lease=self.tells_leases)

    async def write(self: Keys, command: Command, *, queued: bool, once: Once | None = None) -> WriteResult:
        return await write(self, command, once, queued=queued)

    async def batch(self: Keys, items: Items, once: Once | None) -> list[str]:
        return await batches.perform(self, items, once)
