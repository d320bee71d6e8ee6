"""Writing, reading and summarizing the result of a campaign."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from bench.harness.results import CampaignResult, read, report, spread


def test_a_result_is_read_as_it_was_written(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    found = CampaignResult({"writes_lost": 1, "gap_ms_max": 12.5}, ["write/7 is missing"], seed=5)
    assert report(found, tmp_path / "result.json") == 1
    assert read(tmp_path / "result.json") == found
    printed = capsys.readouterr().out
    assert "WRONG: write/7 is missing\n1 WRONG\n" in printed
    assert report(CampaignResult({})) == 0


def test_figures_can_be_a_counter(tmp_path: Path) -> None:
    """Regression: a campaign ended without writing its result because its figures were a Counter."""
    report(CampaignResult(Counter({"faults": 2})), tmp_path / "result.json")
    assert read(tmp_path / "result.json").figures == {"faults": 2}


def test_the_spread_names_the_worst() -> None:
    assert spread("gap_ms", [3, 1, 2]) == {"gap_ms_median": 2, "gap_ms_p99": 3, "gap_ms_max": 3}
    hundreds = spread("gap_ms", range(1, 1001))
    assert (hundreds["gap_ms_p99"], hundreds["gap_ms_max"]) == (991, 1000)
    assert spread("gap_ms", []) == {}
