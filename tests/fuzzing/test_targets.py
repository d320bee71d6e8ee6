"""A quick, deterministic run of every fuzz target, on its valid inputs and on mutations of them.

`python -m tests.fuzzing` searches more deeply. Add any failure that it finds to the tests of that parser.
"""

from __future__ import annotations

import random
import sys
import tracemalloc
from concurrent.futures import Executor
from itertools import chain, islice
from types import FrameType
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bench.load.mutations import SPECIAL_BYTES, Edit, apply_edits, mutate, structural_mutations
from tests.fuzzing.table import TARGETS
from tests.fuzzing.target import shortened

INPUTS = 500
"""The number of inputs for a target of weight 1."""
SLOW = {"redis_conversation"}
"""The targets that open a database for each input."""
SAME = settings(derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow])
FEW, MANY = 64, 512
"""How often a piece is repeated in the shorter and in the longer input."""
GROWTH_MAX = 2 * MANY // FEW
"""Linear growth multiplies the cost by at most MANY / FEW, and quadratic growth by the square of that."""


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.long if name in SLOW else ()) for name in sorted(TARGETS)]
)
def test_no_input_violates_an_invariant(name: str, effort: float) -> None:
    target = TARGETS[name]
    rng = random.Random(1)
    inputs = round(INPUTS * target.weight * effort)
    edited_ones = (mutate(rng, target.seeds, (*SPECIAL_BYTES, *target.words)) for _ in range(inputs))
    restructured = islice(chain.from_iterable(map(structural_mutations, target.seeds)), 0, None, round(1 / effort))
    for data in chain(target.seeds, restructured, edited_ones):
        try:
            target.check(data)
        except Exception:
            target.check(shortened(target.check, data))
            raise


def cost(name: str, data: bytes) -> tuple[int, int]:
    """Return the number of Python lines executed, and the peak memory in bytes."""
    target, lines = TARGETS[name], 0

    def count(_frame: FrameType, event: str, _argument: Any) -> Any:
        nonlocal lines
        lines += event == "line"
        return count

    target.check(data)  # warm up, so that filling caches is not counted
    before = sys.gettrace()
    sys.settrace(count)
    try:
        target.check(data)
    finally:
        sys.settrace(before)
    tracemalloc.start()
    try:
        target.check(data)
        return lines, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(TARGETS))
def test_work_and_memory_grow_no_faster_than_the_input(name: str, fresh_process: Executor) -> None:
    """Catches parsers that rescan or copy the remaining input for each piece, or allocate memory for a declared
    length.
    """
    target = TARGETS[name]

    @settings(SAME, max_examples=6)
    @given(st.sampled_from(target.seeds), st.integers(0, 500), st.sampled_from((*SPECIAL_BYTES[1:], *target.words)))
    def check(seed: bytes, at: int, piece: bytes) -> None:
        (few_lines, few_bytes), (lines, size) = (
            fresh_process.submit(cost, name, apply_edits(seed, [Edit(at, 0, piece * count)])).result()
            for count in (FEW, MANY)
        )
        if lines >= GROWTH_MAX * few_lines:
            # The shorter input may have been refused early, depending on where it was cut. Real growth continues.
            longer = apply_edits(seed, [Edit(at, 0, piece * (MANY * MANY // FEW))])
            assert fresh_process.submit(cost, name, longer).result()[0] < GROWTH_MAX * lines
        assert size < GROWTH_MAX * few_bytes + 100_000

    check()
