"""Only a slow call may have created a lock's key without reporting it."""

from __future__ import annotations

import pytest

from bench.chaos.workload import locks
from bench.checkers.history import EndOp
from vaultdb.runtime.clock import NS_PER_MS


@pytest.mark.parametrize(("took_ms", "attempts"), [(800, 0), (900, 1), (1_700, 2)])
def test_the_duration_of_a_call_limits_its_discarded_attempts(
    monkeypatch: pytest.MonkeyPatch, took_ms: int, attempts: int
) -> None:
    monkeypatch.setattr(locks, "monotonic_ns", lambda: took_ms * NS_PER_MS)
    acquire = locks.AcquireOp(locks.LOCK, "1.1", is_discarded=True)
    commands = [one.command for one in locks.discarded_attempts(1, acquire, 0)]
    assert commands == [acquire, EndOp("1.1 (discarded)", acquire.keys)] * attempts
