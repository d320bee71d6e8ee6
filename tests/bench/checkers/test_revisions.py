"""The revision checker reports no violation in a correct history."""

from __future__ import annotations

import pytest

from bench.checkers.revisions import check
from tests.bench.checkers.store import RandomHistory


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(30))
def test_correct_histories_pass(seed: int) -> None:
    history = RandomHistory(seed, operations=200, unknown=0.1)
    replay = check(history.operations, history.frames)
    assert not replay.violations
    assert replay.states.latest == history.store.state
