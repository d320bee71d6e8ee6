"""Runs the fault campaigns, and compares their results with the reliability targets.

    python -m bench scorecard [--rows 4 5] [--quick] [--update docs/measurements/reliability.md]

Each row of the scorecard runs one or more campaigns, some of them against etcd too; `rows.py` lists them. In full they
take about two hours, and with --quick about half an hour. With --update the chosen rows are replaced on the page, and
the others are kept. The exit status is 0 only if all chosen rows meet their targets.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult, plain_parser
from bench.scorecard import page
from bench.scorecard.page import Cells
from bench.scorecard.rows import ROWS, CampaignRun, ScorecardRow

_TIMEOUT_FACTOR = 4
"""A campaign is aborted after this multiple of its expected duration."""


class Unmeasured(Exception):
    """Raised when a campaign could not run on this machine, or wrote no result."""


class ScorecardRunner:
    """Runs the fault campaigns that measure the reliability targets. A campaign that several targets share is run only
    once.
    """

    def __init__(self, *, is_quick: bool, seed: int | None) -> None:
        self._is_quick = is_quick
        self._seed = [] if seed is None else ["--seed", str(seed)]
        self._results: dict[tuple[str, ...], CampaignResult] = {}

    def measure(self, row: ScorecardRow) -> Cells:
        """Run the campaigns of one reliability target, and return the results as table cells. Raises Unmeasured if a
        campaign gives no result.
        """
        print(f"\n{row.number}: {row.what}", flush=True)
        found = self._run_all(row)
        peer = "–"
        if row.has_etcd:
            try:
                peer = _shown(row.figure, self._run_all(row, "--store", "etcd"))
            except Unmeasured as error:
                print(f"etcd was not measured: {error}", file=sys.stderr)
        is_met = not found.faults and ((self._is_quick and row.needs_full_run) or row.is_met(found.figures))
        figure = _shown(row.figure, found)
        if found.faults and found.faults[0] not in figure:  # The figures alone may not reveal a violation.
            figure = f"{figure.removesuffix('.')}; a check failed: {found.faults[0]}"
        return Cells(" ".join(figure.replace("|", " ").split()), peer, "met" if is_met else "missed")

    def _run_all(self, row: ScorecardRow, *options: str) -> CampaignResult:
        figures: Counter[str] = Counter()
        faults: list[str] = []
        seeds = set()
        for run in row.runs:
            found = self._run(run, row.minutes, *options)
            figures.update(found.figures)
            faults += found.faults
            seeds.add(found.seed)
        figures["wrong"] = len(faults)
        return CampaignResult(dict(figures), faults, seeds.pop())

    def _run(self, run: CampaignRun, minutes: int, *options: str) -> CampaignResult:
        arguments = run.quick if self._is_quick and run.quick is not None else run.arguments
        command = (*run.command.split(), *shlex.split(arguments), *options, *self._seed)
        if command not in self._results:
            self._results[command] = _result_of(command, minutes)
        return self._results[command]


def _shown(text: str, found: CampaignResult) -> str:
    """Fill the figures into the format string `text`, or report that the campaign was aborted before measuring them."""
    try:
        return text.format_map(found.figures)
    except KeyError:
        return f"aborted: {found.faults[0]}" if found.faults else "aborted"


def _result_of(command: tuple[str, ...], minutes: int) -> CampaignResult:
    """Run a campaign in a child process and return its result. Its output is passed through."""
    print(f"python -m {shlex.join(command)}   (at most {minutes} minutes on an idle machine)", flush=True)
    with tempfile.TemporaryDirectory(prefix="vdb") as directory:
        file = Path(directory) / "result.json"
        with subprocess.Popen([sys.executable, "-m", *command, "--json", str(file)], cwd=ROOT) as process:
            try:
                status = process.wait(60 * minutes * _TIMEOUT_FACTOR)
            except subprocess.TimeoutExpired:
                process.terminate()  # it cleans up
                raise Unmeasured(f"it took longer than {_TIMEOUT_FACTOR} times as long as it should") from None
            except BaseException:
                process.terminate()
                raise
        if status == SKIPPED:
            raise Unmeasured("it cannot run on this machine")
        try:
            return results.read(file)
        except OSError as error:
            raise Unmeasured(f"it ended with {status} and no result") from error


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--rows", nargs="+", type=int, choices=[row.number for row in ROWS], help="default: all")
    parser.add_argument("--quick", action="store_true", help="shorter runs of each campaign")
    parser.add_argument("--seed", type=int, help="for all harnesses; default: each draws its own")
    parser.add_argument("--update", type=Path, metavar="PAGE", help="a page with a scorecard, for the result")
    arguments = parser.parse_args()
    rows = [row for row in ROWS if row.number in arguments.rows] if arguments.rows else list(ROWS)
    runner = ScorecardRunner(is_quick=arguments.quick, seed=arguments.seed)
    measured: dict[int, Cells] = {}
    for row in rows:
        try:
            measured[row.number] = runner.measure(row)
        except Unmeasured as error:
            print(f"row {row.number} was not measured: {error}", file=sys.stderr)
            measured[row.number] = Cells()  # An old figure must not appear under the name of this release.
        if arguments.update:
            page.update(arguments.update, {row.number: measured[row.number]})
    print()
    for row in rows:
        cells = measured[row.number]
        print(f"{row.number:2}  {cells.verdict or 'MISSING':7}  {row.what}\n    {cells.figure}  (target: {row.target})")
    return 0 if all(cells.verdict == "met" for cells in measured.values()) else 1
