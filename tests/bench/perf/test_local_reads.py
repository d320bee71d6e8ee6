"""Tests the table of `python -m bench local-reads`, and that a node answers the benchmark's reads correctly."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bench.load.player import compile_player
from bench.perf.local_reads import ROWS, LocalReadsBenchmark, Sample
from tests.patient import PatientCluster


def test_a_ratio_follows_from_the_figures_beside_it() -> None:
    samples = [Sample(900, 1_000), Sample(90, 100), Sample(1_900, 950)]
    assert ROWS["concurrent"].cells(samples)[1:] == ["900/s", "90/s", "950/s", "0.95"]
    assert ROWS["first-read"].cells([Sample(20, 10)])[-1] == "0.50", "a longer latency is slower too"


def test_the_worst_pause_is_the_longest() -> None:
    assert ROWS["frozen-holder"].cells([Sample(60), Sample(90), Sample(50)])[1:] == ["60 ms", "90 ms", "–", "–"]


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_reads_of_new_keys_are_answered_correctly(tmp_path: Path) -> None:
    with PatientCluster(1) as cluster:
        bench = LocalReadsBenchmark(cluster, compile_player(tmp_path), seconds=0.2, keys=200)
        assert all(bench.new_keys())
        assert bench.faults == []
