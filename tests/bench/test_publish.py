"""Tests `python -m bench publish`, and that the pages in docs/measurements have the tables that the benchmarks
print.
"""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import pytest

from bench import publish
from bench.__main__ import BENCHMARKS
from bench.harness import tables
from bench.harness.builds import ROOT
from bench.perf import capacity
from bench.perf.ycsb import report
from bench.promises import comparison
from bench.promises.report import Row
from bench.scorecard import page as scorecard
from vaultdb import __version__

PAGE = """\
# Page

## Sizes

*VaultDB 0.1.0, old*

`python -m bench size --keys 1` and `python -m bench size
--keys 2` measure it.

| keys | MB |
|---|---|
| 0 | 0 |

This text stays.

## Prose

`python -m bench has-no-table`

## Times

`python -m bench time`

| ms |
|---|
| 0 |
"""


NEW = "*VaultDB 9.0.0, new*"
WITH_TIMES = PAGE.replace("|---|\n| 0 |\n", "|---|\n| 7 |\n").replace("## Times\n", f"## Times\n\n{NEW}\n")


def benchmark(arguments: list[str]) -> str:
    if arguments == ["time"]:
        return tables.table(["ms"], [[7]])
    return f"progress\n{tables.table(['other'], [[1]])}\n\n{tables.table(['keys', 'MB'], [[arguments[2], 5]])}\ndone\n"


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "page.md"
    path.write_text(PAGE, encoding="utf-8")
    monkeypatch.setattr(sys, "argv", ["publish", str(path)])
    monkeypatch.setattr(publish, "run", lambda arguments: (0, benchmark(arguments)))
    monkeypatch.setattr(publish, "conditions", lambda *_: NEW)
    monkeypatch.setattr(publish, "timeit_ms", lambda: 1.0)
    return path


@pytest.mark.parametrize("status", [0, 1])
def test_tables_and_conditions_are_replaced_even_if_a_target_is_missed(
    page: Path, monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    monkeypatch.setattr(publish, "run", lambda arguments: (status, benchmark(arguments)))
    expected = WITH_TIMES.replace("*VaultDB 0.1.0, old*", NEW).replace("| 0 | 0 |", "| 1 | 5 |\n| 2 | 5 |")
    for _ in range(2):
        assert publish.main() == status
        assert page.read_text(encoding="utf-8") == expected


def test_other_sections_keep_their_figures_and_conditions(page: Path) -> None:
    sys.argv += ["--sections", "Times"]
    assert publish.main() == 0
    assert page.read_text(encoding="utf-8") == WITH_TIMES


@pytest.mark.parametrize("output", ["no table", tables.table(["keys", "MB"]), tables.table(["keys"], [[1]])])
def test_a_section_without_results_stays_and_the_others_are_measured(
    page: Path, monkeypatch: pytest.MonkeyPatch, output: str
) -> None:
    monkeypatch.setattr(publish, "run", lambda arguments: (0, output if "size" in arguments else benchmark(arguments)))
    assert publish.main() == 1
    assert page.read_text(encoding="utf-8") == WITH_TIMES


def test_a_crash_does_not_shorten_a_table(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    publish.main()
    complete = page.read_text(encoding="utf-8")
    monkeypatch.setattr(publish, "run", lambda arguments: (1, "") if "2" in arguments else (0, benchmark(arguments)))
    assert publish.main() == 1
    assert page.read_text(encoding="utf-8") == complete


@pytest.mark.parametrize("has_result", [True, False])
def test_a_failed_scorecard_counts_as_measured_if_it_wrote_a_result(
    page: Path, monkeypatch: pytest.MonkeyPatch, *, has_result: bool
) -> None:
    def run(arguments: list[str]) -> tuple[int, str]:
        assert arguments == ["time", "--update", str(page)]
        if has_result:
            tables.update(page, scorecard.HEADING, benchmark(["time"]))
        return 1, ""

    page.write_text(PAGE.replace("Times", scorecard.HEADING), encoding="utf-8")
    sys.argv += ["--sections", scorecard.HEADING]
    monkeypatch.setattr(publish, "run", run)
    assert publish.main() == 1
    assert (NEW in page.read_text(encoding="utf-8")) == has_result


def test_a_row_of_the_scorecard_has_its_own_conditions_until_all_are_measured(page: Path) -> None:
    old = "*VaultDB 0.1.0, old*"
    text = PAGE.replace("Sizes", scorecard.HEADING)
    page.write_text(text, encoding="utf-8")
    sys.argv += ["--sections", scorecard.HEADING, "--rows", "12"]
    for _ in range(2):
        assert publish.main() == 0
        assert page.read_text(encoding="utf-8") == text.replace(old, f"{old}\n\n*Row 12: {NEW[1:]}")
    del sys.argv[-2:]
    assert publish.main() == 0
    assert page.read_text(encoding="utf-8") == text.replace(old, NEW)


@pytest.mark.sources
def test_the_conditions_name_the_release_and_can_be_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish, "sync_p50_ms", lambda: 0.25)
    monkeypatch.setattr(publish, "timeit_ms", lambda: 9.0)
    line = publish.conditions(ROOT, 17.34)
    assert f"{__version__}, source build" in line
    assert "timeit 9.0 to 17.3 ms" in line
    assert publish.CONDITIONS.fullmatch(f"\n{line}\n")


def test_other_output_between_rows_does_not_end_a_table() -> None:
    assert tables.find("| a |\n|---|\n| 1 |\nprogress\n| 2 |") == {"| a |": "| 1 |\n| 2 |\n"}


def test_an_unknown_section_is_refused(page: Path) -> None:
    sys.argv += ["--sections", "Prose"]
    with pytest.raises(SystemExit, match="2"):
        publish.main()
    with pytest.raises(ValueError, match="has no section"):
        tables.update(page, "Other", "")


def test_output_and_failure_of_a_real_process_are_passed_on() -> None:
    status, output = publish.run(["--help"])
    assert (status, "publish" in output) == (0, True)
    assert publish.run(["no-such-name"]) == (2, "")


def headers_of(name: str, *options: str) -> set[str]:
    if "--comparison" in options:
        return set(map(tables.row, (Row._fields, comparison.COLUMNS, capacity.COLUMNS)))
    if "--features" in options:
        return {tables.row(report.FEATURE_COLUMNS)}
    module = scorecard if name == "scorecard" else importlib.import_module(f"bench.{BENCHMARKS[name].module}")
    return {tables.row(columns) for title, columns in vars(module).items() if title.endswith("COLUMNS")}


@pytest.mark.parametrize("name", ["benchmarks", "reliability"])
def test_every_table_of_a_page_is_printed_by_the_commands_of_its_section(name: str) -> None:
    text = publish.PAGES[name].read_text(encoding="utf-8")
    sections = tables.sections(text)
    assert tables.find(text).keys() == tables.find("\n".join(sections.values())).keys()
    everywhere = [one for path in publish.PAGES.values() for one in tables.sections(path.read_text("utf-8")).values()]
    for heading, section in sections.items():
        printed = {header for command in publish.commands(section) for header in headers_of(*command)}
        shared = [one for one in everywhere if printed and publish.commands(one) == publish.commands(section)]
        assert tables.find("\n".join([section, *shared])).keys() == printed, heading
        assert not printed or ", timeit " in section.splitlines()[1], f"{heading} does not name its core's speed"
        assert not printed or publish.CONDITIONS.match(section), f"{heading} does not name its release"


def test_the_readme_has_the_rates_of_the_benchmarks_page() -> None:
    readme, page = (path.read_text(encoding="utf-8") for path in (publish.README, publish.PAGES["benchmarks"]))
    (rows,) = (rows for header, rows in tables.find(readme).items() if "requests per second" in header)
    emptied = "".join(f"|{row.split('|')[1]}| 0 |\n" for row in rows.splitlines())
    assert publish.with_current_rates(emptied, page) == rows


def test_the_scorecard_has_the_current_tests(tmp_path: Path) -> None:
    text, copy = publish.PAGES["reliability"].read_text(encoding="utf-8"), tmp_path / "page.md"
    copy.write_text(text, encoding="utf-8")
    scorecard.update(copy, {})
    assert copy.read_text(encoding="utf-8") == text
