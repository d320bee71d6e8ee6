"""A fault plan is determined by its seed, leaves time for recovery, and soon includes every kind of fault."""

from __future__ import annotations

from itertools import islice, pairwise

import pytest

from bench.chaos import plan
from bench.chaos.faults import FAULTS

KINDS = [fault.kind for fault in FAULTS.values()]
EVERY_S = 4.0


def planned(seed: int, count: int) -> list[plan.FaultStep]:
    return list(islice(plan.steps(seed, KINDS, EVERY_S), count))


def test_the_seed_replays_the_faults() -> None:
    assert planned(7, 100) == planned(7, 100)
    assert planned(7, 100) != planned(8, 100)


@pytest.mark.parametrize("seed", range(20))
def test_each_round_ends_without_active_faults(seed: int) -> None:
    steps = planned(seed, 200)
    quiet_periods, busy_until_s = 0, 0.0
    for step, following in pairwise(steps):
        assert step.at_s < following.at_s
        busy_until_s = max(busy_until_s, step.at_s + step.lasts_s)
        quiet_periods += following.at_s - busy_until_s >= plan.QUIET_S
    assert quiet_periods >= len(steps) // plan.STEPS_PER_ROUND[1] - 1


@pytest.mark.parametrize("seed", range(20))
def test_every_kind_of_fault_occurs_soon(seed: int) -> None:
    """Every kind of fault occurs within the first five minutes."""
    names = {step.fault for step in planned(seed, 200) if step.at_s < 300}
    assert names == set(FAULTS)


def test_some_rounds_repeat_one_kind_and_others_mix_many() -> None:
    steps = planned(1, 400)
    runs = [
        len({step.fault for step in steps[index : index + plan.STEPS_PER_ROUND[0]]})
        for index in range(len(steps) - plan.STEPS_PER_ROUND[0])
    ]
    assert {1, plan.STEPS_PER_ROUND[0]} <= {*runs}
