"""A short chaos run on real processes. See test_controls.py for the planted bugs."""

from __future__ import annotations

from concurrent.futures import Executor

import pytest

from bench.chaos.analysis import analyze, void_reasons
from bench.chaos.cluster import missing_requirement
from bench.chaos.record import DONE
from bench.chaos.run import run

pytestmark = [pytest.mark.system, pytest.mark.long]

SECONDS = 8.0


@pytest.fixture(autouse=True)
def _require_cluster_support() -> None:
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")


@pytest.mark.parametrize("seed", [1, 4], ids=["without tokens", "with tokens"])
def test_clients_of_all_kinds_through_kills_and_partitions_see_no_violation(fresh_process: Executor, seed: int) -> None:
    """Planted bugs: see bench/chaos/controls.py."""
    # A run moves its thread into another mount namespace, whose mounts RocksDB's older threads would not see.
    faults = ["killed-process", "cut-off", "paused-node" if seed % 2 else "brief-pauses"]
    chaos_run = fresh_process.submit(run, SECONDS, seed, faults).result()
    assert [fault for fault in analyze(chaos_run).faults if fault not in void_reasons(chaos_run)] == []
    done = [record.transport for record in chaos_run.records if any(outcome == DONE for _, outcome in record.outcomes)]
    assert "probe" in done
    assert len(done) > 1, "clients were served while something was wrong"
    assert chaos_run.fault_count
    assert chaos_run.switched_ns is not None
    assert chaos_run.healing_ns - chaos_run.switched_ns > chaos_run.switched_ns - chaos_run.start_ns
