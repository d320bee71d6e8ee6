"""Executes administrative requests. They share no limit with the requests of ordinary clients."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.api.gateway import archiving, retention
from vaultdb.api.gateway.space import SpaceManager
from vaultdb.api.model import admin, admin_replies
from vaultdb.api.model.admin import ArchiverClaim
from vaultdb.api.model.results import Fields
from vaultdb.config import LogLevel
from vaultdb.kv.encoding.retention import PrefixRule

REQUESTS_MAX = 4
"""The maximum number of membership requests in flight. The leader makes one change at a time."""
ARCHIVER_REQUESTS_MAX = 16


class NodeAdministration:
    """Implements `Administration`, which documents the methods."""

    def __init__(self, node: archiving.ArchiveSource, space: SpaceManager, check_open: Callable[[], None]) -> None:
        self._node = node
        self._space = space
        self._check_open = check_open
        self._limit = node.concurrency_limit(REQUESTS_MAX, "membership requests")
        self._archiver_limit = node.concurrency_limit(ARCHIVER_REQUESTS_MAX, "archiver requests")
        self.on_log_level: Callable[[LogLevel], Fields] | None = None
        """Sets the log level of all processes, if the node has a supervisor."""

    async def change_members(self, changes: list[Fields]) -> Fields:
        return await self._ask(admin.CHANGE, changes)

    async def transfer_leadership(self, member_id: int | None) -> Fields:
        return await self._ask(admin.TRANSFER, admin.ANY_MEMBER if member_id is None else member_id)

    async def upgrade(self) -> Fields:
        return await self._ask(admin.UPGRADE)

    async def set_log_level(self, level: LogLevel) -> Fields:
        return await self._ask(admin.LOG_LEVEL, level) if self.on_log_level is None else self.on_log_level(level)

    async def retention_rules(self) -> admin_replies.Rules:
        return await retention.list_rules(self._node)

    async def set_retention(self, rule: PrefixRule) -> admin_replies.RuleSet:
        retention.check_supported(await self._ask(admin.VERSIONS))
        return await retention.set_rule(self._node, rule)

    async def delete_retention(self, prefix: bytes) -> admin_replies.RuleRemoved:
        retention.check_supported(await self._ask(admin.VERSIONS))
        return await retention.delete_rule(self._node, prefix)

    async def purge(self, key: bytes, *, by: str = "") -> admin_replies.Purged:
        retention.check_supported(await self._ask(admin.VERSIONS))
        return await retention.purge(self._node, key, by)

    async def disk(self) -> Fields:
        self._check_open()
        return await self._space.disk()

    async def compact(self) -> admin_replies.Compaction:
        self._check_open()
        return await self._space.compact()

    async def compaction(self) -> admin_replies.Compaction:
        self._check_open()
        return self._space.compaction()

    async def read_log(self, after: int | None) -> Fields:
        self._check_open()
        with await self._archiver_limit.acquire():
            return await archiving.read_log(self._node, after)

    async def claim_archiver(self, claim: ArchiverClaim) -> admin_replies.Archiver:
        with await self._archiver_limit.acquire():
            return await archiving.claim(self._node, claim)

    async def release_archiver(self, owner: str) -> admin_replies.Released:
        with await self._archiver_limit.acquire():
            return await archiving.release(self._node, owner)

    async def report_archiver(self, report: Fields) -> Fields:
        with await self._archiver_limit.acquire():
            return await self._node.ask_consensus(admin.ARCHIVER_REPORT, report)

    async def _ask(self, operation: str, argument: object = None) -> Fields:
        with await self._limit.acquire():
            return await self._node.ask_consensus(operation, argument)
