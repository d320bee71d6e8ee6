"""The link between a process and its supervisor: the process sends heartbeats, and the supervisor can stop it.

A process calls `heartbeat` from its main loop, so the heartbeats stop if that loop hangs. If the supervisor dies, the
kernel kills the process with the parent death signal. The process also checks its parent's pid, which covers the moment
before that signal is set up, and systems that lack it.
"""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import get_args

from vaultdb import limits
from vaultdb.config import LogLevel
from vaultdb.errors import CorruptData, ExitCode
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.disks import file_id
from vaultdb.versions import FIRST

HEARTBEAT_INTERVAL_MS = 250
"""A main loop must iterate at least this often, even when it is idle."""
SHARED_BYTES = 4096
"""The size of the shared memory that holds a node's status values: those at the offsets below, and those of
wire/applied_table.py.
"""
LEASE_BYTES = 4 * 1024 * 1024
"""The size of the shared memory for the node's lease (wire/lease.py). It has room for so many groups of keys that a
pending write of 5,000 keys delays the reads of only 1 % of the other keys.
"""
_STARTS_AT = 48
"""The offset in shared memory of the node's start count, which the supervisor writes. wire/applied_table.py uses the
bytes before it.
"""
_LOG_LEVEL_AT = 56
"""The offset in shared memory of the log level that the api process has set. The byte there is the level's index in
_LOG_LEVELS plus 1, or 0 if no level is set.
"""
_COMMANDS_AT = 80
"""The offset in shared memory of the command format version in use (versions.py), which the storage process writes.
"""
_VOTERS_AT = 81
"""The offset in shared memory of the number of voters, which the consensus process writes."""
_LOG_DIR_ID = slice(88, 104)
"""The place in shared memory of the `file_id` of the log's directory, which the consensus process writes."""
_LOG_LEVELS = get_args(LogLevel)
_PR_SET_PDEATHSIG = 1
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def die_with_parent(signal_number: int = signal.SIGKILL) -> None:
    """Ask the kernel to signal this process when the thread that forked it ends. Linux only; elsewhere a no-op."""
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal_number, 0, 0, 0)


def publish_start_count(shared: mmap.mmap, starts: int) -> None:
    """Write the number of starts in the last hour to shared memory, for the node's processes to read."""
    shared[_STARTS_AT : _STARTS_AT + 8] = starts.to_bytes(8, sys.byteorder)


def apply_log_level(shared: mmap.mmap) -> None:
    """Switch to the log level that is set in shared memory, if there is one."""
    if level_number := shared[_LOG_LEVEL_AT]:
        logs.set_level(_LOG_LEVELS[level_number - 1])


def check_in_place(path: Path, expected_id: int | None) -> None:
    """Raise CorruptData unless `path` exists and has the `file_id` `expected_id`, if that is given."""
    with contextlib.suppress(OSError):  # A failing disk is reported by whatever uses it.
        if not (found := file_id(path)) or expected_id not in (found, None):
            raise CorruptData(f"{path} was moved, deleted or replaced while it was in use")


class SupervisorLink:
    """A process's end of the link to its supervisor. It is created right after the fork.

    `heartbeat_fd` is the non-blocking write end of a pipe to the supervisor.
    """

    def __init__(
        self,
        heartbeat_fd: int,
        parent_pid: int,
        shared: mmap.mmap | None = None,
        lease_memory: mmap.mmap | None = None,
        cache_memory: mmap.mmap | None = None,
    ) -> None:
        """All processes of the node share `shared`, `lease_memory` and `cache_memory`, which start as zeros and survive
        restarts.
        """
        self.shared = shared
        self.lease_memory = lease_memory
        self.cache_memory = cache_memory
        self._fd = heartbeat_fd
        self._parent_pid = parent_pid
        self._next_heartbeat_ns = 0
        self.check_files: Callable[[], None] = lambda: None
        """Called with each heartbeat. It ends the process if the files that it has open are gone."""
        self.stopping = False
        """True once SIGTERM has arrived. The process should then finish its current work and return from `run`."""

    def recent_starts(self) -> int:
        """Return how often the node was started, or one of its processes restarted, in the last hour."""
        return int.from_bytes(self.shared[_STARTS_AT : _STARTS_AT + 8], sys.byteorder) if self.shared else 0

    def set_log_level(self, level: LogLevel) -> None:
        """Set the log level of all processes of the node, until the node is restarted."""
        logs.set_level(level)
        if self.shared is not None:
            self.shared[_LOG_LEVEL_AT] = _LOG_LEVELS.index(level) + 1

    def publish_commands_version(self, version: int) -> None:
        """Announce to the api process that entries are applied with this command format version from now on."""
        if self.shared is not None:
            self.shared[_COMMANDS_AT] = version

    def commands_in_use(self) -> int:
        """Return the command format version that storage has announced, or the first version if it has not yet
        done so.
        """
        return max(FIRST.commands, 0 if self.shared is None else self.shared[_COMMANDS_AT])

    def publish_voters(self, count: int) -> None:
        if self.shared is not None:
            self.shared[_VOTERS_AT] = min(count, 255)

    def voters(self) -> int:
        """Return the number of voters that consensus has announced, or 0 if it has not yet done so."""
        return 0 if self.shared is None else self.shared[_VOTERS_AT]

    @property
    def log_dir_id(self) -> int:
        """The `file_id` of the log directory that the node has been running on, or 0 if it has had no log yet."""
        return int.from_bytes(self.shared[_LOG_DIR_ID]) if self.shared else 0

    def publish_log_dir_id(self, directory_id: int) -> None:
        if self.shared is not None:
            self.shared[_LOG_DIR_ID] = directory_id.to_bytes(16)

    def install_signal_handlers(self) -> None:
        """Stop on SIGTERM, ignore the terminal's signals (the supervisor handles them), and die with the supervisor."""
        signal.signal(signal.SIGTERM, self._on_stop)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        die_with_parent()
        self._exit_if_orphaned()

    def heartbeat(self) -> None:
        """Send a heartbeat if one is due, and exit if the supervisor is gone. This is cheap enough to call in every
        iteration of a main loop.
        """
        now_ns = monotonic_ns()
        if now_ns < self._next_heartbeat_ns:
            return
        self._next_heartbeat_ns = now_ns + HEARTBEAT_INTERVAL_MS * NS_PER_MS
        self._exit_if_orphaned()
        self.check_files()
        if self.shared is not None:
            apply_log_level(self.shared)
        try:
            os.write(self._fd, b".")
        except BlockingIOError:
            pass  # the pipe is full of heartbeats that the supervisor has yet to read
        except BrokenPipeError:
            sys.exit(ExitCode.ORPHANED)

    def _exit_if_orphaned(self) -> None:
        if os.getppid() != self._parent_pid:
            sys.exit(ExitCode.ORPHANED)

    def _on_stop(self, _signal: int, _frame: FrameType | None) -> None:
        self.stopping = True


def tune_allocator() -> None:
    """Make glibc keep enough freed memory for several copies of the largest value. Without glibc, this is a no-op.

    By default, it returns those buffers to the kernel, and the page faults of the next large request cost more than
    the request itself.
    """
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_MMAP_THRESHOLD, 4 * limits.VALUE_BYTES_MAX)
        mallopt(_M_TRIM_THRESHOLD, 16 * limits.VALUE_BYTES_MAX)
