"""The node of this api process, with everything that `Node` requires."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from functools import partial

from vaultdb.api import health, status
from vaultdb.api.access.written import WriteAudit
from vaultdb.api.backup import Backup, Backups
from vaultdb.api.gateway import STATUS_TIMEOUT_MS, Gateway
from vaultdb.api.node.lane import Transport
from vaultdb.api.node.writes import Names, OnOutcomes
from vaultdb.api.requests.cluster_requests import LOG_LEVEL, AdminRequest
from vaultdb.api.requests.results import Counters, Fields
from vaultdb.api.requests.token_requests import TokenPlan
from vaultdb.api.room import Room
from vaultdb.config import NodeConfig
from vaultdb.errors import Unavailable
from vaultdb.kv.commands import Command
from vaultdb.supervision import Supervision
from vaultdb.wire.applied import AppliedTable
from vaultdb.wire.lease import Lease

_EXAMINATIONS_MAX = 4
"""Each asks every member."""


class LocalNode(Gateway):
    """Implements `Node` with the gateway to the other processes and with what this process has itself."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: Transport,
        storage: Transport,
        config: NodeConfig,
        supervision: Supervision,
        counters: Counters,
        own_figures: Callable[[], Fields],
    ) -> None:
        """`own_figures` returns what the process knows about itself."""
        super().__init__(
            loop,
            consensus,
            storage,
            config.config.api,
            instance_id=secrets.randbits(63),
            counters=counters,
            applied=AppliedTable.of(supervision.shared),
            lease=Lease.of(supervision.shared),
            commands_in_use=supervision.commands_in_use,
        )
        self.backups = Backups(self, config.checkpoints_dir, config.config.disk.reserve_bytes)
        self.readiness.rebuild = partial(status.rebuild, config.supervisor_status_path)
        self._config = config
        prefixes = config.config.security.audit_writes
        self._write_audit = WriteAudit(prefixes) if prefixes else None
        self._own_figures = own_figures
        self._supervision = supervision
        self._examinations = Room(_EXAMINATIONS_MAX, "examinations of the cluster's health are under way")

    def propose(
        self, commands: Sequence[Command], then: OnOutcomes, names: Names = None, *, queued: bool = False, by: str = ""
    ) -> None:
        if self._write_audit is not None:
            then = self._write_audit.follow(commands, by, then)
        super().propose(commands, then, names, queued=queued, by=by)

    async def status(self) -> Fields:
        readiness = self.readiness
        if not (readiness.is_known or self.closed):  # the node has just started
            await asyncio.wait((readiness.examine(),), timeout=STATUS_TIMEOUT_MS / 1000)
        siblings = await self.siblings()
        if (reason := status.doubt(siblings)) is not None:
            readiness.doubt(reason)
        supervisor = status.read_supervisor(self._config.supervisor_status_path)
        return status.compose(self._config, siblings, self._own_figures(), supervisor, readiness.unready())

    async def admin(self, request: AdminRequest) -> Fields:
        if request.operation != LOG_LEVEL:
            return await super().admin(request)
        self._supervision.order_log_level(request.argument)
        return {"level": request.argument, "configured": self._config.config.logging.level}

    async def health(self, token: str) -> Fields:
        """Raises Busy."""
        with self._examinations:
            return await health.examine(self._config, await self.status(), token)

    async def tokens(self, _plan: TokenPlan, _body: bytes) -> tuple[int, Fields]:
        """Raises Unavailable: without authentication, anybody who reaches this node could take any rights. Another node
        may require tokens.
        """
        raise Unavailable("this node takes requests without tokens; `tokens = true` in [security] changes that")

    async def backup(self, *, is_stale: bool) -> Backup:
        return await self.backups.begin(is_stale=is_stale)
