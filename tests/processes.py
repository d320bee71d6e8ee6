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
    deadline_ns = clock.deadline_after_ms(seconds * 1000)
    pause_ms = 5.0
    while not condition():
        if clock.ms_until(deadline_ns) <= 0:
            pytest.fail(f"not within {seconds} s: {what}")
        clock.sleep_ms(pause_ms)
        pause_ms = min(pause_ms * 1.1, 25)


def set_the_clock(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Simulate setting the wall clock forward by `seconds`, which makes psutil report later process start times."""
    create_time = psutil.Process.create_time
    monkeypatch.setattr(psutil.Process, "create_time", lambda process: create_time(process) + seconds)


def kill_all(processes: Iterable[psutil.Process]) -> None:
    """Send SIGKILL to each process, unless it has exited or its pid has been reused."""
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.kill()
