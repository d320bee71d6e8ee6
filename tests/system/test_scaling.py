"""Tests that costs scale linearly: ten times the work costs ten times as much, not a hundred times."""

from __future__ import annotations

import pytest

from bench.perf import scaling

pytestmark = [pytest.mark.system, pytest.mark.long]

FACTOR_MAX = 3.0
"""Quadratic growth gives a factor of 10. This limit leaves room for noise on a busy machine."""


def test_nothing_grows_faster_than_the_work() -> None:
    """Promise: the CPU time and memory per unit of work do not depend on the total amount of work."""
    for found in scaling.measure(0.1):
        assert found.large.unit_us < FACTOR_MAX * found.usual.unit_us, found.table_row()
        assert found.large.grown_mb < scaling.memory_mb_max(found.usual), found.table_row()
