"""The process `rebuild` of a node, which replaces damaged data if `cluster.auto_rebuild` allows it.

When a process finds damage, the supervisor keeps the api process, which tells what is wrong, and stops the other two.
Then two programs run as `rebuild`, one after the other:

    replace    moves the data aside, and lets the cluster take the node in anew. Then all processes start from nothing
    rejoin     runs beside them until the node has all data, and the vote that it had

Both can be repeated wherever they were interrupted, and are, once a minute, while they cannot do their work. A file
exists from the first step to the last (`NodeConfig.rebuild_path`), so a node that was stopped meanwhile goes on.
"""

from __future__ import annotations

from vaultdb.config import NodeConfig
from vaultdb.errors import ExitCode
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.supervisor.slot import ProcessMain, ProcessSlot

_RETRY_NS = 60 * NS_PER_S


class RebuildScheduler:
    """Says which program runs next, and when. The supervisor runs it."""

    def __init__(self, node: NodeConfig, slot: ProcessSlot, replace: ProcessMain, rejoin: ProcessMain) -> None:
        self._path = node.rebuild_path
        self._slot = slot
        self._replace = replace
        self._rejoin = rejoin
        self._log = logs.logger("supervisor")
        self._is_replaced = False
        """The data was, and has not been complete since."""
        self._last_message: str | None = None

    def resume(self, now_ns: int) -> None:
        """The node starts: go on if it was stopped in the middle."""
        if self._path.exists():
            self._slot.main, self._slot.restart_at_ns = self._rejoin, now_ns

    def begin(self, damage: str | None, now_ns: int) -> None:
        """There is damage, and nothing runs on the data any more."""
        self._log.error("data is damaged or lost, so the node is rebuilt", error=damage)
        self._slot.main, self._slot.exit_message = self._replace, None
        self._slot.restart_at_ns = now_ns + (_RETRY_NS if self._is_replaced else 0)

    def ended(self, exit_code: int, now_ns: int) -> bool:
        """One of the programs has. Returns whether all other processes are to start from nothing."""
        slot, self._last_message, previous_message = self._slot, self._slot.exit_message, self._last_message
        if exit_code == ExitCode.CLEAN and slot.main is self._replace:
            slot.main, slot.restart_at_ns, self._is_replaced = self._rejoin, now_ns, True
            return True
        if exit_code == ExitCode.CLEAN:
            self._is_replaced = False
            self._log.info("the node is rebuilt")
            return False
        slot.restart_at_ns = now_ns + _RETRY_NS
        if slot.exit_message != previous_message:
            self._log.error("the node is not rebuilt yet", reason=slot.exit_message)
        return False
