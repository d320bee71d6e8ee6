"""A process is its pid *and* its start: a pid alone may meanwhile belong to a stranger.

Linux tells the start in ticks since the machine booted. Beside the id of that boot they stay the same, however the
clock is set. Elsewhere, and in records without them, the creation time by the wall clock has to do.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CREATE_TIME_TOLERANCE_S = 1.5
"""The kernel's boot time, to which creation times are added, moves by up to a second when the wall clock is
adjusted.
"""
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_START_TICKS_FIELD = 19
"""Of /proc/<pid>/stat, counted from the one behind the command's name, which may hold spaces; see proc(5)."""
_ZOMBIE = b"Z"
"""In the first of these fields."""


@dataclass(frozen=True)
class ProcessIdentity:
    pid: int
    create_time: float
    """Seconds since the Unix epoch, as psutil tells it; another number after the clock was set."""
    start: str | None = None
    """The boot's id and the ticks from then on; None where they are not known."""

    @classmethod
    def of(cls, pid: int) -> ProcessIdentity:
        """Of a process that exists: this one, or an unreaped child. Raises psutil.NoSuchProcess."""
        import psutil

        return cls(pid, psutil.Process(pid).create_time(), _start_of(pid))

    @classmethod
    def parse(cls, record: object) -> ProcessIdentity | None:
        """From the pid and create_time of a status record; None when they are missing or not numbers."""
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
        """False when the pid is gone, a zombie, or a stranger's."""
        if self.start is not None and (fields := _stat_of(self.pid)):
            return fields[0] != _ZOMBIE and _start_in(fields) == self.start
        import psutil  # it takes longer to load than most commands need to run

        try:
            process = psutil.Process(self.pid)
            is_same = abs(process.create_time() - self.create_time) <= CREATE_TIME_TOLERANCE_S
            return is_same and process.status() != psutil.STATUS_ZOMBIE
        except psutil.Error:
            return False

    def signal(self, number: signal.Signals) -> bool:
        """Signal the process if it is still the same one. False: it is gone, and nobody was signalled.

        The handle is opened before the check, so that the process that was checked is the one that is signalled. Where
        the system refuses handles, as old kernels and some containers do, the pid must do, right after the check.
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
    """Empty: there is no such process, or no /proc."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def _open_handle(pid: int) -> int | None:
    """None where there are none. Raises ProcessLookupError."""
    if not hasattr(os, "pidfd_open"):
        return None
    try:
        return os.pidfd_open(pid)
    except ProcessLookupError:
        raise
    except OSError:
        return None
