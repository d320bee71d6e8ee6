"""The complete implementation of `Node` in an api process."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from functools import partial

from vaultdb.api.auth.write_audit import WriteAudit
from vaultdb.api.gateway.backup import Backup, BackupManager
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import STATUS_TIMEOUT_MS, Gateway
from vaultdb.api.gateway.ipc.channel import IpcTransport
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.results import Fields, OnOutcomes, Recheck
from vaultdb.api.status import cluster_health, report
from vaultdb.config import LogLevel, NodeConfig
from vaultdb.kv.commands import Command
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.contention import CpuContention
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.lease import SharedLease

_HEALTH_CHECKS_MAX = 4
"""The maximum number of concurrent cluster health checks. Each contacts every member."""


class LocalNode(Gateway):
    """Extends the gateway with status, load, health checks, backups, the log level and the write audit."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: IpcTransport,
        storage: IpcTransport,
        config: NodeConfig,
        supervision: SupervisorLink,
        counters: ApiCounters,
        process_stats: Callable[[], Fields],
    ) -> None:
        """`process_stats` returns the `api` section of the status page."""
        is_shared = config.config.api.shared_memory_reads
        super().__init__(
            loop,
            consensus,
            storage,
            config.config.api,
            instance_id=secrets.randbits(63),
            counters=counters,
            applied=AppliedTable.of(supervision.shared),
            cache=CacheReader.of(supervision.cache_memory) if is_shared else None,
            lease=SharedLease.of(supervision.lease_memory) if is_shared else None,
            commands_in_use=supervision.commands_in_use,
            is_contended=CpuContention().check,
        )
        self.backups = BackupManager(self, config.checkpoints_dir, config.config.disk.reserve_bytes)
        self.readiness.rebuild = partial(report.rebuild_state, config.supervisor_status_path)
        # Probes confirm the contact with the leader, so a healthy node must send several within the cut-off.
        self.readiness.interval_ns = min(self.readiness.interval_ns, config.config.security.cut_off_ms * NS_PER_MS // 3)
        self._config = config
        prefixes = config.config.security.audit_writes
        self._write_audit = WriteAudit(prefixes) if prefixes else None
        self._process_stats = process_stats
        self._supervision = supervision
        self._admin.on_log_level = self._set_log_level
        self._health_check_limit = self.concurrency_limit(_HEALTH_CHECKS_MAX, "cluster health checks")

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
        recheck: Recheck | None = None,
    ) -> None:
        if self._write_audit is not None:
            callback = self._write_audit.wrap_callback(commands, by, callback)
        super().propose(commands, callback, idempotency_keys, queued=queued, by=by, recheck=recheck)

    async def status(self) -> Fields:
        readiness = self.readiness
        if not (readiness.has_result or self.closed):  # the node has just started
            await asyncio.wait((readiness.probe(),), timeout=STATUS_TIMEOUT_MS / 1000)
        statuses = await self.process_statuses()
        if (reason := report.unready_reason(statuses)) is not None:
            readiness.mark_not_ready(reason)
        supervisor = report.read_supervisor(self._config.supervisor_status_path)
        return report.compose(self._config, statuses, self._process_stats(), supervisor, readiness.not_ready())

    async def load(self, may_read: Callable[[bytes], bool] = lambda _: True) -> Fields:
        return {"node": self._config.name} | self._counters.load.report(may_read)

    def _set_log_level(self, level: LogLevel) -> Fields:
        self._supervision.set_log_level(level)
        return {"level": level, "configured": self._config.config.logging.level}

    async def health(self, token: str) -> Fields:
        """Check the health of the whole cluster, and return the problems found. Raises Rejected."""
        with await self._health_check_limit.acquire():
            return await cluster_health.check_cluster(self._config, await self.status(), token)

    async def backup(self, *, is_stale: bool) -> Backup:
        return await self.backups.begin(is_stale=is_stale)
