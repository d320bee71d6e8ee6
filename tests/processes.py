"""For tests with real processes: waiting for a condition with a deadline, and killing exactly what was started."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable

import psutil
import pytest

from vaultdb.runtime import clock

PATIENCE_S = 120.0
"""For what comes about in a moment: a busy machine may need longer, and a test that succeeds does not wait for it."""


def wait_until(condition: Callable[[], object], what: str, seconds: float = PATIENCE_S) -> None:
    """Return once `condition` is true; fail the test with `what` when it is not within `seconds`."""
    deadline_ns = clock.deadline_after_ms(seconds * 1000)
    while not condition():
        if clock.ms_until(deadline_ns) <= 0:
            pytest.fail(f"not within {seconds} s: {what}")
        clock.sleep_ms(5)


def set_the_clock(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Let psutil tell what it would if the wall clock had been set forward: every process began later."""
    told = psutil.Process.create_time
    monkeypatch.setattr(psutil.Process, "create_time", lambda process: told(process) + seconds)


def kill_all(processes: Iterable[psutil.Process]) -> None:
    """SIGKILL each that is still the process it was when it was looked up."""
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.kill()
