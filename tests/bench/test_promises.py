"""The verdicts, exit statuses and tables of ./test_cluster.sh. tests/system/test_promises.py runs the script itself."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterator

import pytest

from bench import publish
from bench.harness import tables
from bench.perf import capacity
from bench.promises import faults, main, report, speed
from bench.promises.report import Machine, MissingTool, Result, Violation


@pytest.mark.parametrize(
    ("outcome", "verdict", "status", "strict_status"),
    [
        (Result("fast", is_met=True), "met", 0, 0),
        (Result("slow", is_met=False), "missed", 0, 1),
        (report.Overloaded("3 requests failed"), "missed", 0, 1),
        (MissingTool("no compiler"), "not measured", 0, 1),
        (Violation("a wrong reply"), "failed", 1, 1),
        (TimeoutError("no recovery"), "failed", 1, 1),
    ],
)
def test_the_outcome_decides_the_verdict_and_the_exit_status(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    outcome: Result | Exception,
    verdict: str,
    status: int,
    strict_status: int,
) -> None:
    def measure() -> Iterator[Result]:
        yield Result("fast", is_met=True)
        if isinstance(outcome, Exception):
            raise outcome
        yield outcome

    monkeypatch.setattr(main, "CHECKS", {"fake": main.Check("Faking", [("a", "b"), ("c", "d")], measure)})
    monkeypatch.setattr(main, "describe_machine", lambda: Machine("source", 2, 1.0, 1.0))
    monkeypatch.setattr(main, "_isolate_process", lambda: None)
    monkeypatch.setattr(sys, "argv", ["promises", "--json"])
    assert main.main() == status
    rows = json.loads(capsys.readouterr().out)["rows"]
    assert [row["verdict"] for row in rows] == ["met", verdict]
    sys.argv[1] = "--strict"
    assert main.main() == strict_status
    assert tables.table(main.COLUMNS, [row.values() for row in rows]) in capsys.readouterr().out


def test_the_page_has_every_row_and_the_readme_follows_it() -> None:
    readme, page = (path.read_text(encoding="utf-8") for path in (publish.README, publish.PAGES["benchmarks"]))
    assert all(tables.row(row) in page for check in main.CHECKS.values() for row in check.rows)
    assert report.updated_readme(readme, page) == readme
    results = tables.table(main.COLUMNS, [("P", "a: x", "1 ms (p99)", "met"), ("P", "b: y", "2 ms", "missed")])
    machine = tables.table(main.MACHINE_COLUMNS, [Machine("source", 7, 0.5, 1.0)])
    changed = tables.sections(report.updated_readme(readme, f"## Promises\n{results}\n\n{machine}\n"))["Promises"]
    for text in ("|\n| P | a: 1 ms; b: 2 ms | met; missed |\n\n", "source build", "7 cores", "reports 0.5 ms"):
        assert text in changed


def test_the_sizing_page_has_the_table_of_cpu_times() -> None:
    page = publish.README.parent / "docs/getting-started/sizing.md"
    assert tables.find(page.read_text(encoding="utf-8"))[tables.row(capacity.COLUMNS)]


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
@pytest.mark.parametrize("name", ["speed", "failover", "prevote", "availability"])
def test_a_shortened_check_measures_all_its_rows(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for constant, value in {"KEYS": 5_000, "RATE_S": 0.5, "SINGLE_S": 0.5, "STEADY_S": 0.5}.items():
        monkeypatch.setattr(speed, constant, value)
    monkeypatch.setattr(faults, "ROUNDS", 1)
    monkeypatch.setattr(faults, "_HOLD_MS", 0)
    for row in main.run(main.CHECKS[name]):
        assert row.verdict in ("met", "missed"), row
        assert "invalid" not in row.result
