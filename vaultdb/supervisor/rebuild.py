"""Schedules a node's `rebuild` process, which replaces damaged data if `cluster.auto_rebuild` allows it.

When a process finds damage, the supervisor keeps the api process, which reports the problem, and stops the other two.
Two programs then run as `rebuild`, one after the other:

    replace    moves the data aside and has the cluster readmit the node. Then all processes start without data
    rejoin     runs alongside them until the node has all data, and its vote if it had one

Both can be repeated after an interruption at any point, and are retried once a minute while they fail. A marker file
(`NodeConfig.rebuild_path`) exists from the first step to the last, so a node that is stopped in between resumes.
"""

from __future__ import annotations

from vaultdb.config import NodeConfig
from vaultdb.errors import ExitCode
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.supervisor.slot import ProcessMain, ProcessSlot

_RETRY_NS = 60 * NS_PER_S


class RebuildScheduler:
    """Decides which rebuild program runs next, and when. The supervisor starts it."""

    def __init__(self, node: NodeConfig, slot: ProcessSlot, replace: ProcessMain, rejoin: ProcessMain) -> None:
        self._path = node.rebuild_path
        self._slot = slot
        self._replace = replace
        self._rejoin = rejoin
        self._log = logs.logger("supervisor")
        self._is_replaced = False
        """True from the moment the node's damaged data has been moved aside until the node has caught up with the
        cluster again.
        """
        self._last_message: str | None = None

    def resume(self, now_ns: int) -> None:
        """Resume a rebuild that was interrupted. Call this when the node starts."""
        if self._path.exists():
            self._slot.main, self._slot.restart_at_ns = self._rejoin, now_ns

    def begin(self, damage: str | None, now_ns: int) -> None:
        """Start a rebuild because of `damage`. No process may be using the data any more."""
        self._log.error("data is damaged or lost; rebuilding the node", error=damage)
        self._slot.main, self._slot.exit_message = self._replace, None
        self._slot.restart_at_ns = now_ns + (_RETRY_NS if self._is_replaced else 0)

    def ended(self, exit_code: int, now_ns: int) -> bool:
        """Handle the exit of a rebuild program. Return whether all other processes must restart on the replaced
        data.
        """
        slot, self._last_message, previous_message = self._slot, self._slot.exit_message, self._last_message
        if exit_code == ExitCode.CLEAN and slot.main is self._replace:
            slot.main, slot.restart_at_ns, self._is_replaced = self._rejoin, now_ns, True
            return True
        if exit_code == ExitCode.CLEAN:
            self._is_replaced = False
            self._log.info("rebuild finished")
            return False
        slot.restart_at_ns = now_ns + _RETRY_NS
        if slot.exit_message != previous_message:
            self._log.error("rebuild failed; retrying", reason=slot.exit_message)
        return False
