"""Helpers for tests with real processes: waiting for a condition with a deadline, and killing only the intended
processes.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable

import psutil
import pytest

from vaultdb.runtime import clock

PATIENCE_S = 120.0
"""The timeout for events that are normally immediate. A busy machine may need much longer than usual, and a passing
test never waits for the full time.
"""


def wait_until(condition: Callable[[], object], what: str, seconds: float = PATIENCE_S) -> None:
    """Wait until `condition` is true. If that takes longer than `seconds`, fail the test with the message `what`."""
    begun_ns = checked_ns = clock.monotonic_ns()
    while not condition():
        waited_ms, check_ms = -clock.ms_until(begun_ns), -clock.ms_until(checked_ns)
        if waited_ms >= seconds * 1000:
            pytest.fail(f"not within {seconds} s: {what}")
        # A check that sends requests or runs a command would otherwise keep a processor busy throughout a long wait.
        clock.sleep_ms(min(5 + waited_ms / 8, max(25, 10 * check_ms), 500))
        checked_ns = clock.monotonic_ns()


def set_the_clock(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Simulate setting the wall clock forward by `seconds`, which makes psutil report later process start times."""
    create_time = psutil.Process.create_time
    monkeypatch.setattr(psutil.Process, "create_time", lambda process: create_time(process) + seconds)


def kill_all(processes: Iterable[psutil.Process]) -> None:
    """Send SIGKILL to each process, unless it has exited or its pid has been reused."""
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.kill()
