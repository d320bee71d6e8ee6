"""The verdicts, exit statuses and tables of ./test_cluster.sh. tests/system/test_promises.py runs the script itself."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import count, islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest

from bench import publish
from bench.faults.prevote import ReturnRound
from bench.harness import builds, tables
from bench.load.player import Latencies, PlayResult
from bench.perf.ycsb.rows import FIXED, HTTP_STEADY, HTTP_WRITES, SUMMARY, YcsbRow
from bench.promises import comparison, faults, main, report, speed
from bench.promises.report import Machine, MissingTool, Result, Violation
from tests.bench.promise_bugs import BUGS
from tests.rotation import rotating

CONDITIONS = "*VaultDB 9.0.0, source build, Python 3, 7 cores, timeit 0.5 to 0.6 ms, fdatasync 1.00 ms*"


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
    changed = report.updated_readme(readme, f"## Promises\n\n{CONDITIONS}\n\n{results}\n")
    assert "|\n| P | a | 1 ms | met |\n|  | b | 2 ms | missed |\n\n" in changed
    for text in ("of the source build", "7 cores", "reports 0.5 to 0.6 ms"):
        assert text in tables.sections(changed)["Promises"]


def test_one_run_gives_a_load_the_same_figure_on_all_pages_even_if_a_store_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rates: dict[YcsbRow, int] = {}
    played = PlayResult(dict.fromkeys((0, 1), Latencies(1, 1, 2, 3)), 1.0, 2, [])

    def measure(load: YcsbRow, dialect: object = None) -> speed.Measurement:
        rate = 7_777_000 + len(rates)
        if dialect is None:
            assert load not in rates
            rates[load] = rate
        return speed.Measurement(played._replace(seconds=2 / (rate + 0.9)), [[1.0] * 3] * 5, 1.0)

    def run(arguments: list[str]) -> tuple[int, str]:
        sys.argv = arguments
        return main.main(), capsys.readouterr().out

    loaded = MagicMock(measure=measure, play=lambda *_: played, run=lambda *_: played)
    monkeypatch.setattr(speed, "loaded_cluster", lambda *_: nullcontext(loaded))
    monkeypatch.setattr(speed, "verify_overwrites", lambda *_: None)
    monkeypatch.setattr(speed, "_uncached_reads", lambda _: [Result("fast", is_met=True)] * 2)
    monkeypatch.setattr(main, "CHECKS", {name: one._replace(measure=list) for name, one in main.CHECKS.items()})
    monkeypatch.setattr(main, "describe_machine", lambda: Machine("source", 2, 1.0, 1.0))
    monkeypatch.setattr(main, "_isolate_process", lambda: None)
    monkeypatch.setattr(comparison, "PROGRAM", builds.ROOT)
    monkeypatch.setattr(comparison, "_PEERS", {"etcd": MagicMock(side_effect=FileNotFoundError)})
    for module in (comparison, publish):
        monkeypatch.setattr(module, "timeit_ms", lambda: 1.0)
    pages = {name: Path(shutil.copy(path, tmp_path)) for name, path in publish.PAGES.items()}
    monkeypatch.setattr(publish, "PAGES", pages)
    monkeypatch.setattr(publish, "README", Path(shutil.copy(publish.README, tmp_path)))
    monkeypatch.setattr(publish, "conditions", lambda *_: CONDITIONS)
    monkeypatch.setattr(publish, "run", run)
    monkeypatch.setattr(sys, "argv", ["publish", "benchmarks", "--sections", "Promises"])
    assert publish.main() == 1
    assert rates.keys() == SUMMARY.keys()
    texts = [path.read_text(encoding="utf-8") for path in (publish.README, pages["benchmarks"], pages["sizing"])]
    assert [text.count(f"{rates[HTTP_WRITES]:,}") for text in texts] == [2, 2, 1]
    assert [text.count(CONDITIONS) for text in texts] == [0, 2, 1]
    assert f"| {rates[HTTP_WRITES]:,} | – | – | – |\n" in texts[0]


@pytest.mark.parametrize(("gap_ms", "terms", "is_met"), [(30, 0, True), (30, 1, False), (200, 0, False)])
def test_prevote_needs_a_short_pause_and_the_same_term_in_every_round(
    monkeypatch: pytest.MonkeyPatch, gap_ms: int, terms: int, *, is_met: bool
) -> None:
    rounds = {
        True: [ReturnRound(20, gap_ms, leader_changed=False, terms=rise) for rise in (0, terms, 0)],
        False: [ReturnRound(25, 500, leader_changed=True, terms=4)],
    }
    monkeypatch.setattr(faults, "_return_rounds", lambda pre_vote: rounds[pre_vote])
    (result,) = faults.prevote()
    assert result.is_met == is_met
    assert f"{gap_ms} ms against 500 ms, undisturbed 20 ms" in result.text


def test_faults_hit_the_follower_that_the_clients_use_and_then_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    reads = [count(0, 90), count(1_000, 1), count(0, 50), count(0, 2)]
    cluster: Any = SimpleNamespace(
        nodes=len(reads), leader_of_all=lambda: 0, status=lambda node: {"api": {"reads_total": next(reads[node])}}
    )
    monkeypatch.setattr(faults, "_HOLD_MS", 0)
    monkeypatch.setattr(faults, "wait_until_served", lambda *_: None)
    assert list(faults._follower_and_leader(cluster)) == [2, 0]


def shortened(name: str, monkeypatch: pytest.MonkeyPatch) -> main.Check:
    if name == "speed" and shutil.which("cc") is None:
        pytest.skip("there is no C compiler")
    monkeypatch.setattr(speed, "KEYS", 5_000)
    for constant in ("RATE_S", "WRITE_RATE_S", "SINGLE_S", "STEADY_S"):
        monkeypatch.setattr(speed, constant, 0.5)
    monkeypatch.setattr(faults, "ROUNDS", 1)
    monkeypatch.setattr(faults, "_HOLD_MS", 0)
    return main.CHECKS[name]


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("name", ["speed", *rotating(["failover", "prevote", "availability"])])
def test_a_shortened_check_measures_all_its_rows(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The check of speed waits for a release, because it occupies all cores."""
    for row in main.run(shortened(name, monkeypatch)):
        assert row.verdict in ("met", "missed"), row
        assert "invalid" not in row.result
        assert ("% busy" in row.result) == (name == "speed")


@pytest.mark.long
@pytest.mark.system
def test_a_steady_load_may_outlast_the_timeout_for_unused_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    shortened("speed", monkeypatch)
    with speed.loaded_cluster() as loaded:
        assert loaded.run(HTTP_STEADY._replace(rate=100), FIXED, seconds=12).answers


@pytest.mark.long
@pytest.mark.system
@pytest.mark.sources
@pytest.mark.parametrize(
    ("name", "row", "bug"),
    [
        ("speed", 3, "stale_reads"),
        ("failover", 0, "repeated_retry"),
        ("failover", 1, "stale_reads"),
        ("quorum", 0, "lost_write"),
        pytest.param("quorum", 0, "stale_reads", marks=pytest.mark.ci),
        pytest.param("quorum", 1, "lone_commit", marks=pytest.mark.ci),
        ("prevote", 0, "no_prevote"),
        ("availability", 0, "lost_write"),
        ("availability", 0, "no_restart"),
    ],
)
def test_a_planted_bug_shows_in_its_row(
    name: str, row: int, bug: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check, program, switch = shortened(name, monkeypatch), tmp_path / "checkout", tmp_path / "switch"
    BUGS[bug].plant(program, switch)
    monkeypatch.setattr(builds, "PROGRAM", program)
    monkeypatch.setattr(builds, "prepared", lambda _: program)

    def measure() -> Iterator[Result]:
        results = check.measure()
        yield from islice(results, row)
        switch.touch()
        yield from results

    rows = main.run(check._replace(measure=measure))
    assert rows[row].verdict == BUGS[bug].verdict, rows
    assert BUGS[bug].symptom in rows[row].result
