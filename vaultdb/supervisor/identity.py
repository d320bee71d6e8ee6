"""Identifies a process by its pid and its start time, because a pid alone may have been reused.

Linux reports the start in ticks since boot. Together with the boot id, that is unaffected by changes of the clock. On
other systems, and for records without it, the wall-clock creation time is used instead.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CREATE_TIME_TOLERANCE_S = 1.5
"""Two creation times that differ by at most this many seconds count as the same.

They are computed from the boot time, which moves by up to a second when the clock is adjusted.
"""
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_START_TICKS_FIELD = 19
"""The position of the start time in /proc/<pid>/stat, counted after the command name, which may hold spaces
(proc(5)).
"""
_ZOMBIE = b"Z"
"""The state of a zombie, in the first field after the command name."""


@dataclass(frozen=True)
class ProcessIdentity:
    """A pid with the start time that distinguishes the process from later ones with the same pid."""

    pid: int
    create_time: float
    """The creation time from psutil, in seconds since the Unix epoch. It changes when the clock is set."""
    start: str | None = None
    """The boot id and the start time in ticks since boot, or None if they are unavailable."""

    @classmethod
    def of(cls, pid: int) -> ProcessIdentity:
        """Return the identity of an existing process, such as this one or an unreaped child. Raises
        psutil.NoSuchProcess.
        """
        import psutil

        return cls(pid, psutil.Process(pid).create_time(), _start_of(pid))

    @classmethod
    def parse(cls, record: object) -> ProcessIdentity | None:
        """Return the identity in a status record, or None if its pid or create_time is missing or invalid."""
        if not isinstance(record, Mapping):
            return None
        pid, create_time, start = record.get("pid"), record.get("create_time"), record.get("start")
        if isinstance(pid, int) and isinstance(create_time, int | float) and pid > 0:
            return cls(pid, float(create_time), start if isinstance(start, str) else None)
        return None

    @property
    def boot(self) -> str | None:
        """The id of the machine's boot in which the process runs, if it is known."""
        return None if self.start is None else self.start.partition("/")[0]

    def record(self) -> dict[str, Any]:
        return {"pid": self.pid, "create_time": self.create_time, "start": self.start}

    def is_alive(self) -> bool:
        """Return whether the process still runs. A zombie does not count, nor does another process with the same
        pid.
        """
        if self.start is not None and (fields := _stat_of(self.pid)):
            return fields[0] != _ZOMBIE and _start_in(fields) == self.start
        import psutil  # imported late, because loading it takes longer than most commands run

        try:
            process = psutil.Process(self.pid)
            is_same = abs(process.create_time() - self.create_time) <= CREATE_TIME_TOLERANCE_S
            return is_same and process.status() != psutil.STATUS_ZOMBIE
        except psutil.Error:
            return False

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal to the process, and return True. If it is gone, send nothing and return False.

        A pidfd is opened before the identity is checked, so that the checked process is the one that gets the signal.
        Without pidfds, as on old kernels and in some containers, the pid is used right after the check.
        """
        handle = None
        try:
            handle = _open_handle(self.pid)
            if not self.is_alive():
                return False
            if handle is None:
                os.kill(self.pid, number)
            else:
                signal.pidfd_send_signal(handle, number)
        except ProcessLookupError:
            return False
        finally:
            if handle is not None:
                os.close(handle)
        return True


def _start_of(pid: int) -> str | None:
    fields = _stat_of(pid)
    return _start_in(fields) if fields else None


def _start_in(fields: list[bytes]) -> str | None:
    try:
        return f"{_BOOT_ID.read_text().strip()}/{int(fields[_START_TICKS_FIELD])}"
    except OSError:
        return None


def _stat_of(pid: int) -> list[bytes]:
    """Return the fields of /proc/<pid>/stat after the command name, or an empty list if it cannot be read."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def _open_handle(pid: int) -> int | None:
    """Open a pidfd for `pid`, or return None if the system does not allow that. Raises ProcessLookupError."""
    if not hasattr(os, "pidfd_open"):
        return None
    try:
        return os.pidfd_open(pid)
    except ProcessLookupError:
        raise
    except OSError:
        return None
