"""Writes lines to an output that may fail or block, without stopping the process."""

from __future__ import annotations

import atexit
import contextlib
import os
import select
import stat
import threading
from collections import deque
from collections.abc import Callable
from weakref import WeakSet

BUFFER_BYTES = 1 << 20
AUDIT_BUFFER_BYTES = 8 << 20
"""Ordinary lines are dropped while BUFFER_BYTES are waiting, and audit events only while this many are."""
_BLOCKED_S = 0.01
_FLUSH_S = 0.5
_IDLE_S = 1
_sinks: WeakSet[LineSink] = WeakSet()


class LineSink:
    """Writes lines to a file descriptor in order. A thread performs the writes that could block.

    The caller waits for that thread, so it cannot outrun a working output, and a crash loses no line. If no line is
    written for _BLOCKED_S, lines are buffered instead. They are dropped if the buffer is full or the write fails, and
    `notice(lost, lost_audit)` reports that once the output works again.
    """

    def __init__(self, fd: int, notice: Callable[[int, int], str]) -> None:
        self._fd, self._notice = fd, notice
        self.reset()
        _sinks.add(self)

    def reset(self) -> None:
        self._lock = threading.RLock()  # `with` on the Condition could leave it locked if a signal handler raises.
        self._changed = threading.Condition(self._lock)
        self._pending: deque[tuple[bytes, bool]] = deque()
        self._pending_bytes = self.lost = self._lost_audit = 0
        self._has_thread = self._is_blocked = self._has_failed = False

    def write(self, line: str, *, is_audit: bool = False) -> None:
        data = (line + "\n").encode(errors="backslashreplace")
        with self._lock:
            if not self._pending and not self.lost and not (data := data[self._write_at_once(data) :]):
                return
            if self._pending_bytes < (AUDIT_BUFFER_BYTES if is_audit else BUFFER_BYTES):
                self._pending.append((data, is_audit))
                self._pending_bytes += len(data)
            else:
                self._count_lost(1, is_audit)
            if not self._has_thread:
                self._start_thread()
            if self._pending and not self._is_blocked:
                self._is_blocked = True  # The thread clears this after each line.
                self._changed.notify_all()
                self._changed.wait(_BLOCKED_S)

    def flush(self) -> None:
        with self._lock:
            self._changed.wait_for(lambda: not self._pending, _FLUSH_S)

    def _count_lost(self, lines: int, audit_events: int) -> None:
        with self._lock:
            self.lost += lines
            self._lost_audit += audit_events

    def _write_at_once(self, data: bytes) -> int:
        """Write what needs no waiting for a reader, and return its size. O_NONBLOCK would also affect the shell."""
        with contextlib.suppress(OSError, AttributeError):  # Terminals and older systems do not support RWF_NOWAIT.
            is_file = stat.S_ISREG(os.fstat(self._fd).st_mode)
            return os.write(self._fd, data) if is_file else os.pwritev(self._fd, [data], -1, os.RWF_NOWAIT)
        return 0

    def _start_thread(self) -> None:
        self._has_thread = True
        try:
            threading.Thread(target=self._run, name="output", daemon=True).start()
        except RuntimeError:  # The sandbox of Lua scripts allows no threads.
            self._has_thread = False
            with contextlib.suppress(OSError):
                while self._pending and select.select([], [self._fd], [], 0)[1]:
                    self._write_oldest()

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._changed.wait_for(lambda: self._pending, _IDLE_S):
                    self._has_thread = False
                    return
            self._write_oldest()

    def _write_oldest(self) -> None:
        data, is_audit = self._pending[0]
        # A full disk may have taken a part of the previous line.
        if (self._has_failed and not self._report_lost("\n")) or not self._write_all(data):
            self._count_lost(1, is_audit)
        elif self.lost:
            self._report_lost("")
        with self._lock:
            self._pending.popleft()
            self._pending_bytes -= len(data)
            self._is_blocked = False
            self._changed.notify_all()

    def _report_lost(self, prefix: str) -> bool:
        with self._lock:
            lost, lost_audit = self.lost, self._lost_audit
        if is_written := self._write_all(f"{prefix}{self._notice(lost, lost_audit)}\n".encode()):
            self._count_lost(-lost, -lost_audit)
        return is_written

    def _write_all(self, data: bytes) -> bool:
        with contextlib.suppress(OSError):  # The disk is full, the reader is gone, or the descriptor is closed.
            while data:
                try:
                    data = data[os.write(self._fd, data) :]
                except BlockingIOError:  # Another program has set O_NONBLOCK.
                    select.select([], [self._fd], [])
        self._has_failed = bool(data)
        return not data


@atexit.register
def flush_all() -> None:
    """Give each output up to _FLUSH_S to take its buffered lines. Call this before `os._exit`."""
    for sink in list(_sinks):
        sink.flush()


def _reset_in_child() -> None:
    for sink in _sinks:  # A child has no thread, and must not repeat the lines of its parent.
        sink.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
