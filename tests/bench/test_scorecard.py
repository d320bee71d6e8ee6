"""Tests of bench/scorecard: the contents of its page, and when a target counts as met."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.harness.results import CampaignResult
from bench.harness.tables import table
from bench.scorecard import main as scorecard
from bench.scorecard import page
from bench.scorecard.page import Cells
from bench.scorecard.rows import ROWS, CampaignRun, ScorecardRow

FOUND = CampaignResult({"lost": 0, "cuts": 7}, seed=5)
ROW = ScorecardRow(
    4,
    "cuts",
    "0",
    1,
    (CampaignRun("a", "--cuts 7", quick="--cuts 1"), CampaignRun("b")),
    "{lost} of {cuts}",
    lambda _: True,
)


def test_rows_are_brought_up_to_date_one_by_one(tmp_path: Path) -> None:
    file = tmp_path / "page.md"
    file.write_text(f"# Page\n\n## {page.HEADING}\n\n{table(page.COLUMNS)}\n\n## Next\nkept\n", encoding="utf-8")
    first, second = (row.number for row in ROWS[:2])
    page.update(file, {first: Cells("0 lost", "1 lost", "met")})
    page.update(file, {second: Cells("12 ms", "–", "missed")})
    found = page.read(file)
    assert found[first] == Cells("0 lost", "1 lost")
    assert found[second] == Cells("12 ms", "–")
    assert {cells.figure for number, cells in found.items() if number not in (first, second)} == {page.MISSING}
    assert file.read_text(encoding="utf-8").endswith("\n## Next\nkept\n")


@pytest.mark.parametrize(
    ("found", "is_met", "verdict"),
    [
        (FOUND, True, "met"),
        (FOUND, False, "missed"),
        (CampaignResult({"lost": 0, "cuts": 7}, ["one is lost"]), True, "missed"),
    ],
)
def test_a_target_is_missed_by_its_figures_and_by_any_fault(
    monkeypatch: pytest.MonkeyPatch, found: CampaignResult, verdict: str, *, is_met: bool
) -> None:
    monkeypatch.setattr(scorecard, "_result_of", lambda *_: found)
    runner = scorecard.ScorecardRunner(is_quick=False, seed=None)
    cells = runner.measure(ROW._replace(is_met=lambda _: is_met))
    figure = "0 of 14; a check failed: one is lost" if found.faults else "0 of 14"
    assert (cells.figure, cells.verdict) == (figure, verdict), "of two runs, added up"


@pytest.mark.parametrize(("is_quick", "verdict"), [(True, "met"), (False, "missed")])
def test_only_a_full_run_must_reach_the_size_of_a_full_run(
    monkeypatch: pytest.MonkeyPatch, verdict: str, *, is_quick: bool
) -> None:
    monkeypatch.setattr(scorecard, "_result_of", lambda *_: FOUND)
    row = ROW._replace(is_met=lambda found: found["cuts"] >= 100, needs_full_run=True)
    assert scorecard.ScorecardRunner(is_quick=is_quick, seed=None).measure(row).verdict == verdict


def test_each_harness_runs_once_and_its_peer_beside_it(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = []

    def result_of(command: tuple[str, ...], _minutes: int) -> CampaignResult:
        commands.append(" ".join(command))
        return FOUND

    monkeypatch.setattr(scorecard, "_result_of", result_of)
    runner = scorecard.ScorecardRunner(is_quick=True, seed=3)
    runner.measure(ROW)
    assert runner.measure(ROW._replace(has_etcd=True)).etcd_figure == "0 of 14"
    assert commands == [
        "a --cuts 1 --seed 3",
        "b --seed 3",
        "a --cuts 1 --store etcd --seed 3",
        "b --store etcd --seed 3",
    ]


def test_a_figure_that_a_harness_did_not_give_is_not_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a sum of figures returned 0 for any name that was missing."""
    monkeypatch.setattr(scorecard, "_result_of", lambda *_: CampaignResult({"cuts": 1}, ["the disk is gone"]))
    cells = scorecard.ScorecardRunner(is_quick=False, seed=None).measure(ROW)
    assert (cells.figure, cells.verdict) == ("aborted: the disk is gone", "missed")


def test_a_crashed_harness_gives_no_result() -> None:
    runner = scorecard.ScorecardRunner(is_quick=False, seed=None)
    with pytest.raises(scorecard.Unmeasured, match="no result"):
        runner.measure(ROW._replace(runs=(CampaignRun("bench no-such-campaign"),)))


def test_every_figure_that_a_row_shows_can_be_formatted() -> None:
    """This test catches invalid format strings. Names that no harness provides are detected only when the row runs."""

    class Any(dict[str, float]):
        def __missing__(self, _: str) -> float:
            return 1.0

    for row in ROWS:
        assert "{" not in row.figure.format_map(Any())
