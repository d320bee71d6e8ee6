"""`python -m bench`, the entry point of all benchmarks and fault campaigns."""

from __future__ import annotations

import importlib
import subprocess
import sys

import pytest

from bench.__main__ import BENCHMARKS, main
from bench.harness.cluster import ROOT

CHILD_PROGRAMS = {
    "perf.bytecodes.tracer",
    "harness.partition",
    "harness.redirect_ports",
    "load.bookings",
    "load.client_player",
}


def modules_containing(text: str) -> set[str]:
    paths = [path for path in (ROOT / "bench").rglob("*.py") if text in path.read_text(encoding="utf-8")]
    return {".".join(path.relative_to(ROOT / "bench").with_suffix("").parts) for path in paths}


def test_the_list_names_every_benchmark_and_needs_no_package() -> None:
    listed = subprocess.run([sys.executable, "-S", "-m", "bench"], cwd=ROOT, capture_output=True, text=True, check=True)
    assert [line.split()[0] for line in listed.stdout.splitlines() if line.startswith("  ")] == list(BENCHMARKS)


def test_an_unknown_name_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["no-such-name"]) == 2
    assert "There is no benchmark 'no-such-name'" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.ci
def test_options_and_exit_status_are_passed_through() -> None:
    command = [sys.executable, "-m", "bench", "checkers", "tests/bench/checkers/histories/stale_read-bad.log"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "")
    assert "stale_read-bad.log" in done.stdout


@pytest.mark.parametrize("name", BENCHMARKS)
def test_help_shows_how_to_run_the_benchmark(
    name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["bench", "--help"])
    with pytest.raises(SystemExit, match="0"):
        importlib.import_module(f"bench.{BENCHMARKS[name].module}").main()
    assert f"python -m bench {name}" in capsys.readouterr().out


def test_there_is_no_other_entry_point() -> None:
    assert modules_containing('__name__ == "__main__"') == {"__main__", *CHILD_PROGRAMS}
    assert modules_containing("\ndef main(") - {"__main__", *CHILD_PROGRAMS} == {
        benchmark.module for benchmark in BENCHMARKS.values()
    }
