"""Tests of `python -m bench tape`."""

from __future__ import annotations

import pytest

from bench.faults import tape
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster


def test_lost_repeated_and_miscounted_trades_are_found() -> None:
    numbers = {7: 1, 8: 2}
    stored = {f"{tape.TRADES}{number:020}": str(trade) for trade, number in numbers.items()}
    sums = {tape.POSITION: str(tape.quantity_of(7) + tape.quantity_of(8)), tape.CONSUMED: "2"}
    assert tape.tape_faults(numbers, stored, sums) == []
    assert tape.tape_faults({7: 1, 8: 3}, stored, sums)
    assert tape.tape_faults(numbers, stored | {f"{tape.TRADES}{3:020}": "8"}, sums)
    assert tape.tape_faults(numbers, stored, sums | {tape.POSITION: "0"})


@pytest.mark.long
@pytest.mark.system
def test_a_tape_is_exact_after_a_leader_and_a_consumer_were_killed() -> None:
    with LocalCluster(3, settings=QUICK_RESTARTS) as cluster:
        result = tape.campaign(cluster, trades=3_000, writers=2, kills=1)
    assert (result.faults, result.figures["trades"]) == ([], 3_000)
