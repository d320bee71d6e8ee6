"""Finds out from /proc what an unresponsive process is doing or waiting for."""

from __future__ import annotations

import contextlib
import os
import platform
from pathlib import Path

_DISK_SYSCALLS = {
    "x86_64": {0: "read", 1: "write", 17: "pread", 18: "pwrite", 74: "fsync", 75: "fdatasync", 285: "fallocate"},
    "aarch64": {47: "fallocate", 63: "read", 64: "write", 67: "pread", 68: "pwrite", 82: "fsync", 83: "fdatasync"},
}
"""The system calls that may block on a disk and take a descriptor as first argument, by architecture and number."""
_WAITING = ("S", "D", "t")
_STATES = {
    "R": "busy",
    "S": "waiting",
    "D": "waiting for a disk or another device",
    "T": "stopped by a signal",
    "t": "stopped by a debugger",
}


def activity(pid: int) -> str:
    """Describe what the process is doing, in words that can follow "while it was", or return "" if that is unknown.

    If it is waiting for a disk, the description names the system call and the file.
    """
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        threads = sorted(map(int, os.listdir(f"/proc/{pid}/task")), key=lambda thread: thread != pid)
    except (OSError, IndexError):
        return ""
    calls = (_disk_call(pid, thread) for thread in threads) if state in _WAITING else ()
    call = next(filter(None, calls), None)  # the main thread may be waiting for one that is blocked on the disk
    return f"waiting for {call}" if call else _STATES.get(state, "")


def _disk_call(pid: int, thread: int) -> str | None:
    with contextlib.suppress(OSError, ValueError):  # the thread is running, gone or inaccessible
        number, descriptor, *_ = Path(f"/proc/{pid}/task/{thread}/syscall").read_text().split()
        name = _DISK_SYSCALLS.get(platform.machine(), {}).get(int(number))
        if name is not None:
            path = os.readlink(f"/proc/{pid}/fd/{int(descriptor, 16)}")
            return f"{name} of {path}" if path.startswith("/") else None
    return None
