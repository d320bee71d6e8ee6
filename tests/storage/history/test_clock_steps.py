"""The correction of a clock makes only the times within the horizon ambiguous."""

from __future__ import annotations

import pytest

from vaultdb.storage.history.clock_steps import HORIZON_MS, ClockPeriod, is_ambiguous


@pytest.mark.parametrize("step_ms", [60_000, -60_000])
@pytest.mark.parametrize(("undone_ms", "expected"), [(HORIZON_MS, True), (2 * HORIZON_MS, False)])
def test_a_time_between_a_step_and_its_correction(step_ms: int, undone_ms: int, expected: bool) -> None:
    earlier = [ClockPeriod(0, 0, lambda: 1), ClockPeriod(step_ms, 1_000, lambda: 1_000)]
    later = [ClockPeriod(0, undone_ms + step_ms, lambda: undone_ms)]
    assert is_ambiguous(100_500 + step_ms, 100_000, 101_000, earlier, later) == expected
