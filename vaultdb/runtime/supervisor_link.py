"""The tie between a process and its supervisor: beats one way, the order to stop the other.

A process calls `heartbeat` from its main loop, so that a hung loop falls silent. The kernel kills a child whose
supervisor died (parent death signal); the check of the parent's pid covers the instant between fork and arming, and
systems without that signal.
"""

from __future__ import annotations

import ctypes
import gc
import mmap
import os
import signal
import sys
from types import FrameType
from typing import get_args

from vaultdb.config import LogLevel
from vaultdb.errors import ExitCode
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.versions import FIRST

HEARTBEAT_INTERVAL_MS = 250
"""A main loop must come round at least this often, idle or not."""
SHARED_BYTES = 512 * 1024
"""The least memory that the processes of a node share (wire/applied_table.py, wire/lease.py)."""
_CACHE_BYTES_PER_MARK = 256
"""Keys share marks of changes. With a mark for so many bytes of the api's cache, a write voids at most one or two
entries of other keys, on average.
"""
_STARTS_AT = 48
"""Where the supervisor tells in this memory how often the node was started; wire/applied_table.py has the words
before.
"""
_LOG_LEVEL_AT = 56
"""Where the api process tells the level that was ordered for the logs: its place in _LOG_LEVELS, from 1 on; else 0."""
_COMMANDS_AT = 80
"""Where storage tells the version of the commands that is in use (versions.py). wire/lease.py has the words before."""
_LOG_LEVELS = get_args(LogLevel)
_PR_SET_PDEATHSIG = 1
_YOUNG_OBJECTS = 20_000


def die_with_parent(signal_number: int = signal.SIGKILL) -> None:
    """Ask the kernel to signal this process when the thread that forked it ends. Linux only; elsewhere a no-op."""
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal_number, 0, 0, 0)


def shared_bytes(cache_bytes: int) -> int:
    """The memory that the processes share if the api process has a cache of this size."""
    return SHARED_BYTES + cache_bytes // _CACHE_BYTES_PER_MARK * 8


def publish_start_count(shared: mmap.mmap, starts: int) -> None:
    """To the processes that share the memory: the starts of the last hour."""
    shared[_STARTS_AT : _STARTS_AT + 8] = starts.to_bytes(8, sys.byteorder)


def apply_log_level(shared: mmap.mmap) -> None:
    """Log at the level that was ordered for the processes that share the memory, if one was."""
    if level_number := shared[_LOG_LEVEL_AT]:
        logs.set_level(_LOG_LEVELS[level_number - 1])


class SupervisorLink:
    """Owned by one process, made right after its fork. `heartbeat_fd` is the non-blocking write end of a pipe to the
    supervisor.
    """

    def __init__(self, heartbeat_fd: int, parent_pid: int, shared: mmap.mmap | None = None) -> None:
        """`shared`: memory that all processes of the node see, begun with zeros and kept over their restarts."""
        self.shared = shared
        self._fd = heartbeat_fd
        self._parent_pid = parent_pid
        self._next_heartbeat_ns = 0
        self.stopping = False
        """True once SIGTERM came: finish what is at hand and return from `run`."""

    def recent_starts(self) -> int:
        """How often the node was started in the last hour, and its processes again."""
        return int.from_bytes(self.shared[_STARTS_AT : _STARTS_AT + 8], sys.byteorder) if self.shared else 0

    def set_log_level(self, level: LogLevel) -> None:
        """For all processes of the node, until the node is restarted."""
        logs.set_level(level)
        if self.shared is not None:
            self.shared[_LOG_LEVEL_AT] = _LOG_LEVELS.index(level) + 1

    def publish_commands_version(self, version: int) -> None:
        """To the api process: entries from now on are applied with this version of the commands."""
        if self.shared is not None:
            self.shared[_COMMANDS_AT] = version

    def commands_in_use(self) -> int:
        """The version of the commands that this node's storage has told, or an earlier one."""
        return max(FIRST.commands, 0 if self.shared is None else self.shared[_COMMANDS_AT])

    def install_signal_handlers(self) -> None:
        """Take SIGTERM as the order to stop, leave a terminal's signals to the supervisor, die with the supervisor."""
        signal.signal(signal.SIGTERM, self._on_stop)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        die_with_parent()
        self._exit_if_orphaned()

    def heartbeat(self) -> None:
        """Tell the supervisor that the loop turns; cheap to call each turn. Exits when the supervisor is gone."""
        now_ns = monotonic_ns()
        if now_ns < self._next_heartbeat_ns:
            return
        self._next_heartbeat_ns = now_ns + HEARTBEAT_INTERVAL_MS * NS_PER_MS
        self._exit_if_orphaned()
        if self.shared is not None:
            apply_log_level(self.shared)
        try:
            os.write(self._fd, b".")
        except BlockingIOError:
            pass  # a full pipe has beats enough
        except BrokenPipeError:
            sys.exit(ExitCode.ORPHANED)

    def _exit_if_orphaned(self) -> None:
        if os.getppid() != self._parent_pid:
            sys.exit(ExitCode.ORPHANED)

    def _on_stop(self, _signal: int, _frame: FrameType | None) -> None:
        self.stopping = True


def tune_garbage_collector() -> None:
    """Requests make no reference cycles: look for some rarely, and never among what start-up left behind.

    To be called once by a process that has opened everything.
    """
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
