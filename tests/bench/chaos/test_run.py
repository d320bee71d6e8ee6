"""Some seconds of chaos on real processes. What is planted there is in test_controls.py."""

from __future__ import annotations

from concurrent.futures import Executor

import pytest

from bench.chaos.judge import judged, void
from bench.chaos.record import DONE
from bench.chaos.run import run
from bench.chaos.site import missing_requirement

pytestmark = [pytest.mark.system, pytest.mark.long]

SECONDS = 8.0


@pytest.fixture(autouse=True)
def _site_is_possible() -> None:
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")


def test_clients_of_all_kinds_through_kills_and_partitions_see_no_violation(fresh_process: Executor) -> None:
    """Planted bugs: those of bench/chaos/controls.py."""
    # A run moves its thread into another mount namespace, whose mounts RocksDB's older threads would not see.
    found = fresh_process.submit(run, SECONDS, 1, ["killed-process", "cut-off", "paused-node"]).result()
    assert [fault for fault in judged(found).faults if fault not in void(found)] == []
    done = [record.way for record in found.records if any(fate == DONE for _, fate in record.fates)]
    assert "probe" in done
    assert len(done) > 1, "clients were served while something was wrong"
    assert found.events
