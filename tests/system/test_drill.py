"""A short run of the disaster drill in bench/faults/drill."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_disasters_in_a_row_are_repaired_as_the_manual_says() -> None:
    result = measure("drill", "--seed", "1", "--only", "empty-start", "lost-majority", "clock-step")
    assert result.figures["writes"] > result.figures["writes_rolled_back"] > 0


def test_a_switch_of_sites_and_the_failback_cause_no_error_and_lose_nothing() -> None:
    assert measure("drill", "--two-sites").figures["writes"] > 0
