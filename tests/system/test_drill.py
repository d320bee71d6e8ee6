"""A short run of the disaster drill in bench/faults/drill."""

from __future__ import annotations

import os
from unittest.mock import patch

import pytest

from bench.faults.drill.main import campaign

pytestmark = [pytest.mark.system, pytest.mark.long]


def drill(*disasters: str, has_standby: bool = False) -> dict[str, float]:
    """Run the drill in this process, so that its many nodes and commands are forked, and return its figures."""
    with patch.dict(os.environ):
        result = campaign(disasters, seed=1, evidence=None, has_standby=has_standby)
    assert not result.faults, "\n".join(result.faults)
    return result.figures


def test_disasters_in_a_row_are_repaired_as_the_manual_says() -> None:
    figures = drill("empty-start", "lost-majority", "clock-step")
    assert figures["writes"] > figures["writes_rolled_back"] > 0


def test_a_switch_of_sites_and_the_failback_cause_no_error_and_lose_nothing() -> None:
    assert drill(has_standby=True)["writes"] > 0
