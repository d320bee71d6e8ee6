"""Ten times as much of everything costs ten times as much, not a hundred times."""

from __future__ import annotations

import pytest

from bench.perf import scaling

pytestmark = [pytest.mark.system, pytest.mark.long]

FACTOR_MAX = 3.0
"""What is quadratic has 10; a busy machine has some of its own."""


def test_nothing_grows_faster_than_the_work() -> None:
    """Promise: processor time and memory for a unit of work do not depend on how much of it there is."""
    for found in scaling.measure(0.1):
        assert found.large.unit_us < FACTOR_MAX * found.usual.unit_us, found.table_row()
        assert found.large.grown_mb < scaling.memory_mb_max(found.usual), found.table_row()
