"""Decides whether and when a process is restarted, from its exit code and its earlier restarts.

This module does no I/O and reads no clock.
"""

from __future__ import annotations

import signal
from collections import deque
from dataclasses import dataclass

from vaultdb.config import SupervisorSettings
from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import NS_PER_MS

PERMANENT_FAILURES = frozenset({ExitCode.USAGE, ExitCode.CORRUPT_DATA, ExitCode.ADDRESS_TAKEN, ExitCode.CONFIG})
"""The exit codes that a restart cannot fix. The node exits immediately with the same code."""
TRANSIENT_FAILURES = frozenset({ExitCode.IO_FAILED})
"""The exit codes whose cause may go away by itself, such as a full disk. They never count as a crash loop."""


@dataclass(frozen=True)
class Restart:
    """The decision to restart a process after a delay."""

    delay_ms: int


@dataclass(frozen=True)
class GiveUp:
    """The decision to stop the whole node."""

    exit_code: int
    """The exit code of the whole node, which is never 0."""
    reason: str


def exit_name(exit_code: int) -> str:
    """Return the name of an exit code, or of the signal if `exit_code` is negative."""
    if exit_code < 0:
        try:
            return signal.Signals(-exit_code).name
        except ValueError:
            return f"signal {-exit_code}"
    named = f" ({ExitCode(exit_code).name})" if exit_code in set(ExitCode) else ""
    return f"exit code {exit_code}{named}"


def describe(exit_code: int) -> str:
    """Return a phrase such as "was killed by SIGKILL" that describes how a process ended."""
    return f"{'was killed by' if exit_code < 0 else 'ended with'} {exit_name(exit_code)}"


class RestartPolicy:
    """Decides whether and when one process is restarted.

    The first restart is immediate, and then the delay doubles from backoff_min_ms to backoff_max_ms. A process that ran
    for backoff_max_ms counts as healthy, so its next restart is immediate again.

    Regardless of the delay, the node gives up after more than crash_loop_restarts exits within crash_loop_window_ms.
    Exits with a code in TRANSIENT_FAILURES do not count, and are retried indefinitely.
    """

    def __init__(self, name: str, settings: SupervisorSettings) -> None:
        self._name = name
        self._settings = settings
        self._streak = 0
        self._ends_ns: deque[int] = deque(maxlen=settings.crash_loop_restarts + 1)

    def ended(self, exit_code: int, started_ns: int, now_ns: int) -> Restart | GiveUp:
        """Decide what to do after the process that started at `started_ns` exited unexpectedly.

        A negative `exit_code` is the number of a signal.
        """
        settings = self._settings
        if exit_code in PERMANENT_FAILURES:
            return GiveUp(exit_code, f"the {self._name} process {describe(exit_code)}, which a restart cannot fix")
        if exit_code not in TRANSIENT_FAILURES and self._is_crash_loop(now_ns):
            return GiveUp(
                exit_code if exit_code > 0 else ExitCode.BROKEN_INVARIANT,
                f"the {self._name} process crashed {len(self._ends_ns)} times within"
                f" {settings.crash_loop_window_ms / 1000:g} seconds, most recently with {exit_name(exit_code)}",
            )
        if now_ns - started_ns >= settings.backoff_max_ms * NS_PER_MS:
            self._streak = 0
        delay_ms = 0 if self._streak == 0 else settings.backoff_min_ms << min(self._streak - 1, 32)
        self._streak += 1
        return Restart(min(delay_ms, settings.backoff_max_ms))

    def _is_crash_loop(self, now_ns: int) -> bool:
        self._ends_ns.append(now_ns)
        window_ns = self._settings.crash_loop_window_ms * NS_PER_MS
        return len(self._ends_ns) > self._settings.crash_loop_restarts and now_ns - self._ends_ns[0] <= window_ns
