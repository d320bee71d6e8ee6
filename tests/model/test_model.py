"""The node agrees with the model. `python -m tests.model --minutes 10` continues with random seeds."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.model.run import NAMES, run
from tests.rotation import rotating


def test_a_short_run_agrees_with_the_model() -> None:
    run(seed=1, steps=24)


@pytest.mark.long
def test_a_short_run_with_collections_agrees_too() -> None:
    assert run(seed=50, steps=80)["collection"] > 10


@pytest.mark.long
def test_a_short_run_with_bitmaps_and_types_agrees_too() -> None:
    run(seed=200, steps=60)


@pytest.mark.long
def test_every_reader_agrees_with_the_model_after_every_kind_of_write() -> None:
    counts = sum((run(seed, steps=150) for seed in (1, 2, 3, 4)), Counter[str]())
    # The number of a contended transaction's attempts depends on the machine, so the costly writes have separate runs.
    counts += run(101, steps=80, without=["contended"]) + run(100, steps=60, without=["large_commit"])
    counts += run(400, steps=60) + run(800, steps=60)
    assert [name for name in (*NAMES, "refused") if not counts[name]] == []


@pytest.mark.parametrize("seed", [*rotating([5, 6, 7, 8]), *rotating([51, 52, 151]), *rotating([201, 251])])
def test_longer_runs_agree_too(seed: int) -> None:
    """The second group of seeds adds collections, and the third adds bitmaps."""
    run(seed, steps=300, without=["large_commit"])
