"""Lets a process wait for a signal, a readable descriptor or a timeout in one call."""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections.abc import Iterable
from types import FrameType

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class SignalInbox:
    """Handles the stop signals (SIGTERM, SIGINT, SIGHUP) and SIGCHLD of this process until `close`. All interrupt
    `wait`.

    Create only one per process, in the main thread. It unblocks the stop signals, so it also receives those that
    arrived since the fork. A forked child must call `reset_in_child` first.
    """

    def __init__(self) -> None:
        self.stop_requests = 0
        self._fd, self._wake_fd = os.pipe()
        os.set_blocking(self._fd, False)
        os.set_blocking(self._wake_fd, False)
        self._previous_wake_fd = signal.set_wakeup_fd(self._wake_fd, warn_on_full_buffer=False)
        # A process that was started under nohup is to outlive the terminal.
        handled = [n for n in STOP_SIGNALS if n != signal.SIGHUP or signal.getsignal(n) != signal.SIG_IGN]
        self._previous = {number: signal.signal(number, self._on_stop) for number in handled}
        self._previous[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, self._on_child)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)

    def wait(self, timeout_ms: float, others: Iterable[int] = ()) -> set[int]:
        """Wait for a signal, a readable descriptor in `others`, or `timeout_ms`. Return the readable descriptors."""
        poll = select.poll()
        for fd in (self._fd, *others):
            poll.register(fd, select.POLLIN)
        ready = {fd for fd, _ in poll.poll(max(0.0, timeout_ms))}
        if self._fd in ready:
            with contextlib.suppress(BlockingIOError):
                while os.read(self._fd, 512):
                    pass
        return ready - {self._fd}

    def reset_in_child(self) -> None:
        """Restore the default handlers and close the inherited pipe in a forked child. The caller must block stop
        signals.
        """
        signal.set_wakeup_fd(-1)
        for number in self._previous:
            signal.signal(number, signal.SIG_DFL)
        os.close(self._fd)
        os.close(self._wake_fd)

    def close(self) -> None:
        """Restore the previous signal handlers, and close the pipe."""
        signal.set_wakeup_fd(self._previous_wake_fd)
        for number, handler in self._previous.items():
            signal.signal(number, handler)
        os.close(self._fd)
        os.close(self._wake_fd)

    def _on_stop(self, _number: int, _frame: FrameType | None) -> None:
        self.stop_requests += 1

    def _on_child(self, _number: int, _frame: FrameType | None) -> None:
        """Do nothing. The handler exists only so that SIGCHLD interrupts `wait`."""
