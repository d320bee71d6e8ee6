"""A helper that waits for a condition instead of sleeping for a fixed time."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from tests.processes import PATIENCE_S
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

T = TypeVar("T")


def eventually(what: str, probe: Callable[[], T]) -> T:
    """Poll `probe` and return its first true result. On timeout, fail with `what` and the last result."""
    deadline_ns = deadline_after_ms(PATIENCE_S * 1000)
    while True:
        answer = probe()
        if answer:
            return answer
        if ms_until(deadline_ns) < 0:
            raise AssertionError(f"not within {PATIENCE_S} s: {what}; last answer: {answer!r}")
        sleep_ms(20)
