"""Tests that `HistoryChecker` detects a stale read."""

from __future__ import annotations

import pytest

from tests.simulation.checkers import Violation
from tests.simulation.history import HistoryChecker, Operation, Swap


def test_the_witness_finds_an_answer_from_before_an_earlier_one() -> None:
    witness = HistoryChecker()
    first, second = Operation(0, Swap(0, 1), 0), Operation(0, Swap(0, None), 2)
    witness.invoked(first)
    first.position = (7, 0)
    witness.returned(first)
    witness.invoked(second)
    second.position = (6, 1 << 30)
    with pytest.raises(Violation, match="stale"):
        witness.returned(second)
