"""Reports what takes up space, and compacts this node.

A compaction runs in a task of its own, which clients poll. It has consensus start a new log segment, so that the old
ones can be deleted, and has storage rewrite the database (storage/db/full_compaction.py). Both requests are safe to
repeat, so the task simply polls with them, and survives a restart of either process.
"""

from __future__ import annotations

import asyncio
import secrets
from base64 import b64encode
from functools import partial
from typing import Any

from vaultdb.api.gateway.ipc.channel import IpcChannel, MakeRequest
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.gateway.reads import ReadBatcher
from vaultdb.api.gateway.stages import CONSENSUS, STORAGE, in_stage
from vaultdb.api.model import admin_replies
from vaultdb.api.model.admin import UsageSpec
from vaultdb.api.model.concurrency import LimitOf
from vaultdb.api.model.results import Fields
from vaultdb.errors import InsufficientStorage, Unavailable, VaultError
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.wire import ipc

QUERIES_MAX = 8
_POLL_S = 0.1
LOG_WAIT_MS = 30_000
"""How long a compaction waits for the new log segment, and then for the deletion of the old ones."""


class SpaceManager:
    """Implements the operations that concern space. Its methods raise Rejected."""

    def __init__(
        self, consensus: IpcChannel, storage: IpcChannel, reads: ReadBatcher, timeout_ms: int, limit_of: LimitOf
    ) -> None:
        self._consensus = consensus
        self._storage = storage
        self._reads = reads
        self._timeout_ms = timeout_ms
        self._usage_limit = limit_of(QUERIES_MAX, "key usage queries")
        self._limit = limit_of(QUERIES_MAX, "disk usage queries")
        self._task: asyncio.Task[None] | None = None
        self._compaction: admin_replies.Compaction = {"state": "idle", "progress": 0.0, "error": None}

    async def usage(self, spec: UsageSpec) -> Fields:
        with await self._usage_limit.acquire():
            return await self._usage(spec)

    async def disk(self) -> Fields:
        with await self._limit.acquire():
            return await self._query(self._storage, ipc.Disk)

    async def compact(self) -> admin_replies.Compaction:
        with await self._limit.acquire():
            await self._begin_compaction()
        return self.compaction()

    def compaction(self) -> admin_replies.Compaction:
        return self._compaction.copy()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _usage(self, spec: UsageSpec) -> Fields:
        deadline_ns = deadline_after_ms(self._timeout_ms)
        with in_stage(CONSENSUS):
            index = await self._reads.index(spec.level, deadline_ns)
        request = partial(
            ipc.Usage, min_index=index.index, min_revision=spec.level.min_revision, deadline_ns=deadline_ns,
            prefix=spec.prefix, start=spec.start, separator=spec.separator, by_name=spec.by_name, limit=spec.limit,
        )  # fmt: skip
        with in_stage(STORAGE):
            found = await self._query(self._storage, request, deadline_ns)
        if not found["applied_index"] and index.age_ms is None:
            raise self._reads.no_state_error()
        entries = [
            {**_text("name", name), "folder": is_folder, "keys": keys, "bytes": size_bytes, "accuracy": accuracy}
            for name, is_folder, keys, size_bytes, accuracy in found["entries"]
        ]
        return {
            "prefix": spec.prefix.decode(),
            **{name: found[name] for name in ("revision", "keys", "bytes", "accuracy")},
            "entries": entries,
            "other": {name: found[name] - sum(entry[name] for entry in entries) for name in ("keys", "bytes")},
            **({"next": None} if found["next"] is None else _text("next", found["next"])),
        }

    async def _begin_compaction(self) -> None:
        """Start a compaction that covers every write and purge that was acknowledged before the call. A compaction that
        is already running is replaced, because it might not cover the latest of those changes.
        """
        disk = await self._query(self._storage, ipc.Disk)
        if disk["free_bytes"] < disk["reserve_bytes"]:
            raise InsufficientStorage(f"the disk of {disk['node']} is full; free some space first")
        index = (await self._reads.probe(deadline_after_ms(self._timeout_ms))).applied_index
        self.close()
        self._compaction = {"state": "running", "progress": 0.0, "error": None}
        self._task = asyncio.create_task(self._compact(index))

    async def _compact(self, index: int) -> None:
        try:
            segment_index = await self._await_log(
                index,
                "segment_index",
                "the log could not be compacted, because it did not start a new segment in time; try again",
            )
            request = partial(ipc.Compact, job=secrets.randbits(63), min_index=segment_index)
            while (state := await self._query(self._storage, request))["running"]:
                self._compaction["progress"] = round(state["progress"], 3)
                await asyncio.sleep(_POLL_S)
            if state["error"] is not None:
                raise Unavailable(state["error"])
            await self._await_log(
                index,
                "base_index",
                "the database was compacted, but the log was kept because a member or the archive still needs it",
            )
        except VaultError as error:
            self._compaction |= {"state": "failed", "error": str(error)}
            logger("api").warning("compaction failed", error=str(error))
        else:
            self._compaction |= {"state": "done", "progress": 1.0}
            logger("api").info("compaction finished", index=index)

    async def _await_log(self, index: int, field: str, message: str) -> int:
        """Repeatedly ask the consensus process to start a new log segment (RollLog), until the log index in the
        reply's field `field` has reached `index`. Return that log index. Raises Unavailable with `message` after
        LOG_WAIT_MS.
        """
        deadline_ns = deadline_after_ms(LOG_WAIT_MS)
        while (reached := (await self._query(self._consensus, partial(ipc.RollLog, index=index)))[field]) < index:
            if monotonic_ns() >= deadline_ns:
                raise Unavailable(message)
            await asyncio.sleep(_POLL_S)
        return int(reached)

    async def _query(self, channel: IpcChannel, request: MakeRequest, deadline_ns: int = 0) -> Fields:
        def on_timeout(_sent: bool) -> ipc.Document:
            process = "storage" if channel is self._storage else "consensus"
            raise Unavailable(f"the {process} process of this node did not answer in time")

        query = IpcQuery(deadline_ns or deadline_after_ms(self._timeout_ms), request, on_timeout)
        channel.submit(query)
        return (await query.future).fields


def _text(name: str, content: bytes) -> dict[str, Any]:
    """Return the field `name`, or `name_base64` if the content is not UTF-8."""
    try:
        return {name: content.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(content).decode()}
