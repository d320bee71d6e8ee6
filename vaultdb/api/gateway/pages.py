"""Reads the pages of collections. A page never changes, so reading one needs no read index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.gateway.reads import ReadBatcher
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import Versioned
from vaultdb.errors import Busy, Unavailable
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.wire import ipc
from vaultdb.wire.cache import CacheReader


class StoredPages:
    """Implements `PageReader`, which documents the methods."""

    def __init__(
        self,
        storage: IpcChannel,
        reads: ReadBatcher,
        cache: CacheReader | None,
        timeout_ns: int,
        keys: Sequence[bytes],
        view: int = 0,
    ) -> None:
        self._storage = storage
        self._reads = reads
        self._cache = cache
        self._timeout_ns = timeout_ns
        self._keys = keys
        self._view = view

    @property
    def has_view(self) -> bool:
        return bool(self._view)

    def cached(self, addresses: Sequence[bytes]) -> list[bytes | None]:
        if self._cache is None or (cached := self._cache.lookup(addresses, 0, 0, [])) is None:
            return [None] * len(addresses)
        return [None if found is None else found[VALUE_FIELD] for found in cached[0]]

    async def fetch(self, addresses: Sequence[bytes]) -> list[bytes | None]:
        return await self._read(addresses, are_keys=False)

    async def open_view(self, level: ConsistencyLevel) -> list[Versioned | None]:
        index = await self._reads.index(level, monotonic_ns() + self._timeout_ns)
        return await self._read(self._keys, index.index, level.min_revision, are_keys=True)

    def close(self) -> None:
        if self._view:
            self._storage.notify(ipc.Release(self._view))
            self._view = 0

    async def _read(self, names: Sequence[bytes], index: int = 0, revision: int = 0, *, are_keys: bool) -> list[Any]:
        def request(instance_id: int, batch: int) -> ipc.ReadPages:
            part = [*names[len(found) : len(found) + limits.STEP_ROWS]]
            return ipc.ReadPages(instance_id, batch, index, revision, deadline_ns, self._view, are_keys, part)

        def on_timeout(sent: bool) -> ipc.PagesReply:
            raise Unavailable(self._reads.timeout_message(sent, revision))

        found: list[Any] = []
        while len(found) < len(names):
            deadline_ns = monotonic_ns() + self._timeout_ns
            query = IpcQuery(deadline_ns, request, on_timeout)
            self._storage.submit(query)
            reply = await query.future
            if reply.view == ipc.BUSY_VIEWS:
                raise Busy("too many scans and long reads are in progress on this node; try again later")
            if reply.view == ipc.NO_VIEW:
                raise Busy("the snapshot that the command was reading is no longer available; send it again")
            self._view = reply.view
            found += reply.found
            if not are_keys:
                break
        return found
