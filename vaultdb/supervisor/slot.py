"""The supervisor's record of one of a node's processes, which persists across its restarts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.policy import RestartPolicy
from vaultdb.supervisor.processes import Child
from vaultdb.supervisor.usage import ResourceUsage

ProcessMain = Callable[[NodeConfig, SupervisorLink], int]
REBUILD = "rebuild"
"""The name of the process that replaces damaged data (rebuild.py)."""


class ProcessSlot:
    """The supervisor's record of one of a node's processes: the running child, if any, and its past restarts."""

    def __init__(self, name: str, main: ProcessMain, policy: RestartPolicy) -> None:
        self.name = name
        self.main = main
        self.policy = policy
        self.child: Child | None = None
        self.usage: ResourceUsage | None = None
        self.restart_at_ns: int | None = None
        self.restarts = 0
        self.last_exit: int | None = None
        self.exit_message: str | None = None
        """The reason for the process's last exit: its own error message, or why the supervisor killed it."""

    @property
    def state(self) -> str:
        if self.child is None:
            return "stopped" if self.restart_at_ns is None else "waiting"
        if self.child.kill_reason is not None:
            return "hangs"  # a process that is blocked on a device cannot exit until that responds
        return "running" if self.child.has_sent_heartbeat else "starting"

    @property
    def is_needed(self) -> bool:
        """Whether the process is listed in the status. Only the rebuild process is omitted, while it is stopped."""
        return self.name != REBUILD or self.state != "stopped"

    def record(self, now_ns: int) -> dict[str, Any]:
        child = self.child
        process: dict[str, Any] = {"pid": None, "create_time": None, "start": None, "uptime_s": 0.0}
        if child is not None:
            process = {**child.identity.record(), "uptime_s": round(max(0, now_ns - child.started_ns) / NS_PER_S, 1)}
        usage = self.usage.record() if self.usage else {"rss_bytes": 0, "pss_bytes": 0, "cpu_percent": 0.0}
        return {
            "name": self.name, **process, "state": self.state, "restarts": self.restarts, "last_exit": self.last_exit,
            "last_words": self.exit_message, **usage,
        }  # fmt: skip
