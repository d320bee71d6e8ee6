"""The scaling benchmark flags costs that grow faster than the work, and accepts linear ones."""

from __future__ import annotations

import pytest

from bench.perf.scaling import ScalingResult, WorkCost


@pytest.mark.parametrize(
    ("large", "faults"),
    [
        (WorkCost(1_000, 10.0, 100.0), 0),
        (WorkCost(1_000, 100.0, 100.0), 1),
        (WorkCost(1_000, 10.0, 1_000.0), 1),
        (WorkCost(1_000, 100.0, 1_000.0), 2),
    ],
)
def test_quadratic_growth_is_detected(large: WorkCost, faults: int) -> None:
    assert len(ScalingResult("scan", WorkCost(100, 1.0, 10.0), large).violations()) == faults
