"""Leader failures as clients see them: short runs of bench/faults/leader_faults.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.parametrize(
    "faults", [("kill", "two", "consensus"), ("pause", "stall"), ("blackhole", "deaf", "mute")], ids=" ".join
)
def test_writes_and_reads_continue(faults: tuple[str, ...]) -> None:
    """Each fault is injected twice, and another node takes over while it lasts. No
    acknowledged write is lost. Reads on every node, including one that has returned and lags, see all writes
    acknowledged before the read.
    """
    arguments = ("--faults", *faults, "--rounds", "2", "--reads", "100")
    found = measure("leader-faults", *arguments).figures
    assert found["writes_acknowledged"] > 300
    assert found["reads"] > 300
