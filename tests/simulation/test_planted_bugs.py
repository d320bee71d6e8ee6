"""The simulation finds each planted bug from its pinned seed. `python -m tests.simulation --bugs` starts at seed 1."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import structlog

from tests.rotation import rotating
from tests.simulation.bugs.finding import find
from tests.simulation.bugs.planting import BUGS, planted
from tests.simulation.plan import TRANSACTION_SEEDS
from tests.simulation.runner import quiet

pytestmark = pytest.mark.sources  # The simulation wraps RaftNode.

IN_TRANSACTIONS = [number for number, bug in enumerate(BUGS) if bug.first == TRANSACTION_SEEDS]
RARE = [number for number, bug in enumerate(BUGS) if bug.seeds > 500 and number not in IN_TRANSACTIONS]
"""These wait for a release, because the search can take many minutes once a pinned seed no longer finds its bug."""
OTHERS = [number for number in range(len(BUGS)) if number not in IN_TRANSACTIONS + RARE]


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    quiet()
    yield
    structlog.reset_defaults()


@pytest.mark.parametrize("number", range(len(BUGS)), ids=[bug.plant.__name__ for bug in BUGS])
def test_each_bug_can_be_planted(number: int) -> None:
    """The code that the bug patches must exist. Planted bug: a patched method has been renamed in the product."""
    with planted(BUGS[number].plant):
        pass


@pytest.mark.long
@pytest.mark.parametrize(
    "number",
    [*(pytest.param(number, marks=pytest.mark.ci) for number in IN_TRANSACTIONS), *rotating(OTHERS, count=8), *RARE],
    ids=lambda number: BUGS[number].plant.__name__,
)
def test_the_simulation_finds_each_planted_bug(number: int) -> None:
    """The pinned seed finds the bug immediately. After a change to the code, the search may need more seeds."""
    bug = BUGS[number]
    took, what = find(number, bug.pinned, bug.seeds)
    assert took, f"{bug.name}: {what}"
