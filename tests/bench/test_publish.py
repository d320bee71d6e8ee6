"""Tests `python -m bench publish`, and that the pages in docs/measurements have the tables that the benchmarks
print.
"""

from __future__ import annotations

import importlib
import subprocess
import sys
from pathlib import Path

import pytest

from bench import publish
from bench.__main__ import BENCHMARKS
from bench.harness import tables
from bench.perf.ycsb import report
from bench.scorecard import page as scorecard

PAGE = """\
# Page

Machine: an old
one.

## Sizes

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


def benchmark(arguments: list[str]) -> str:
    if arguments == ["time"]:
        return tables.table(["ms"], [[7]])
    return f"progress\n{tables.table(['other'], [[1]])}\n\n{tables.table(['keys', 'MB'], [[arguments[2], 5]])}\ndone\n"


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "page.md"
    path.write_text(PAGE, encoding="utf-8")
    monkeypatch.setattr(sys, "argv", ["publish", str(path)])
    monkeypatch.setattr(publish, "run", benchmark)
    monkeypatch.setattr(publish, "machine", lambda _: "Machine: new.\n")
    return path


def test_only_tables_and_the_machine_are_replaced(page: Path) -> None:
    expected = PAGE.replace("an old\none", "new").replace("| 0 | 0 |", "| 1 | 5 |\n| 2 | 5 |").replace("| 0 |", "| 7 |")
    for _ in range(2):
        assert publish.main() == 0
        assert page.read_text(encoding="utf-8") == expected


def test_a_single_section_leaves_the_machine_unchanged(page: Path) -> None:
    sys.argv += ["--sections", "Times"]
    assert publish.main() == 0
    assert page.read_text(encoding="utf-8") == PAGE.replace("|---|\n| 0 |\n", "|---|\n| 7 |\n")


@pytest.mark.parametrize("output", [None, "no table", tables.table(["keys", "MB"]), tables.table(["keys"], [[1]])])
def test_a_failed_section_stays_and_the_others_are_measured(
    page: Path, monkeypatch: pytest.MonkeyPatch, output: str | None
) -> None:
    def run(arguments: list[str]) -> str:
        if arguments == ["time"]:
            return benchmark(arguments)
        if output is None:
            raise subprocess.CalledProcessError(1, "size")
        return output

    monkeypatch.setattr(publish, "run", run)
    assert publish.main() == 1
    assert page.read_text(encoding="utf-8") == PAGE.replace("|---|\n| 0 |\n", "|---|\n| 7 |\n")


def test_a_scorecard_with_a_missed_target_counts_as_measured(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(arguments: list[str]) -> str:
        if arguments == ["scorecard", "--update", str(page)]:
            tables.update(page, "Times", benchmark(["time"]))
            raise subprocess.CalledProcessError(1, "scorecard")
        return benchmark(arguments)

    page.write_text(PAGE.replace("bench time", "bench scorecard"), encoding="utf-8")
    monkeypatch.setattr(publish, "run", run)
    assert publish.main() == 1
    assert "Machine: new." in page.read_text(encoding="utf-8")


def test_other_output_between_rows_does_not_end_a_table() -> None:
    assert tables.find("| a |\n|---|\n| 1 |\nprogress\n| 2 |") == {"| a |": "| 1 |\n| 2 |\n"}


def test_an_unknown_section_is_refused(page: Path) -> None:
    sys.argv += ["--sections", "Prose"]
    with pytest.raises(SystemExit, match="2"):
        publish.main()
    with pytest.raises(ValueError, match="has no section"):
        tables.update(page, "Other", "")


def test_output_and_failure_of_a_real_process_are_passed_on() -> None:
    assert "publish" in publish.run(["--help"])
    with pytest.raises(subprocess.CalledProcessError):
        publish.run(["no-such-name"])


def headers_of(name: str, *options: str) -> set[str]:
    if name == "ycsb" and "--compare" in options:
        return {tables.row(report.comparison_columns(["VaultDB", options[options.index("--compare") + 1]]))}
    if name == "ycsb":
        both = (report.columns(["VaultDB", peer]) for peer in ("etcd", "Redis"))
        return set(map(tables.row, (report.LOAD_COLUMNS, report.FIXED_RATE_COLUMNS, *both)))
    module = scorecard if name == "scorecard" else importlib.import_module(f"bench.{BENCHMARKS[name].module}")
    return {tables.row(module.RESTART_COLUMNS if "--only-restart" in options else module.COLUMNS)}


@pytest.mark.parametrize("name", publish.PAGES)
def test_every_table_of_a_page_is_printed_by_the_commands_of_its_section(name: str) -> None:
    text = publish.PAGES[name].read_text(encoding="utf-8")
    assert len(publish.MACHINE.findall(text)) == 1
    sections = tables.sections(text)
    assert tables.find(text).keys() == tables.find("\n".join(sections.values())).keys()
    for heading, section in sections.items():
        printed = {header for command in publish.commands(section) for header in headers_of(*command)}
        assert tables.find(section).keys() == printed, heading


def test_the_scorecard_has_the_current_tests_and_targets(tmp_path: Path) -> None:
    text, copy = publish.PAGES["reliability"].read_text(encoding="utf-8"), tmp_path / "page.md"
    copy.write_text(text, encoding="utf-8")
    scorecard.update(copy, {})
    assert copy.read_text(encoding="utf-8") == text
