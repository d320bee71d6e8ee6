"""Checks recorded histories for linearizability, and compares the results with their known verdicts.

    python -m bench checkers [DIRECTORY]
    python -m bench checkers FILE

`FILE` is one history; its violations are drawn as timelines. `DIRECTORY` has histories in the formats of formats.py, at
any depth. The verdicts are in `verdicts.tsv` (name, tab, and `true` if the history is linearizable, else `false`) or in
the names, which end in `-ok` or `-bad`. The exit status is 0 only if there is at least one verdict and all of them
agree. The default directory is $CHECKERS_HISTORIES, or else tests/bench/checkers/histories.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from bench.checkers.formats import read
from bench.checkers.linearizability import Verdict, partition, search
from bench.checkers.shrink import counterexample
from bench.checkers.timeline import render
from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.results import CampaignResult
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

_BY_NAME = {"-ok": True, "-bad": False}


def verdicts(directory: Path) -> Iterator[tuple[Path, bool]]:
    """Yields every recorded history, and whether it is linearizable."""
    paths = {path.name: path for path in sorted(directory.rglob("*")) if path.is_file()}
    if "verdicts.tsv" in paths:
        for line in paths["verdicts.tsv"].read_text(encoding="utf-8").splitlines()[1:]:
            name, is_linearizable = line.split("\t")
            yield paths[name], is_linearizable == "true"
    for path in paths.values():
        for ending, verdict in _BY_NAME.items():
            if path.stem.endswith(ending):
                yield path, verdict


def check_file(path: Path) -> Verdict:
    """Checks each independent group of keys in the history file, and returns the worst verdict."""
    results = {search(operations) for operations in partition(read(path))}
    return next(
        (verdict for verdict in (Verdict.NOT_LINEARIZABLE, Verdict.UNDECIDED) if verdict in results),
        Verdict.LINEARIZABLE,
    )


def print_violations(path: Path) -> int:
    """Prints a counterexample for each independent group of keys whose operations are not linearizable. Returns the
    exit status.
    """
    wrong = [ops for ops in partition(read(path)) if search(ops) is Verdict.NOT_LINEARIZABLE]
    for operations in wrong:
        print(render(counterexample(operations), shutil.get_terminal_size((120, 24)).columns), end="\n\n")
    print(f"{path.name}: {check_file(path).value}")
    return 1 if wrong else 0


def main() -> int:
    parser = results.parser(__doc__)
    default = os.environ.get("CHECKERS_HISTORIES") or ROOT / "tests/bench/checkers/histories"
    parser.add_argument("path", type=Path, nargs="?", default=default, metavar="DIRECTORY|FILE")
    arguments = results.parse(parser)
    if arguments.path.is_file():
        return print_violations(arguments.path)
    start_ns = monotonic_ns()
    expected = list(verdicts(arguments.path))
    mismatches = [
        f"{path.name}: {verdict.value}, but recorded as {'' if is_linearizable else 'not '}linearizable"
        for path, is_linearizable in expected
        if (verdict := check_file(path)) is not (Verdict.LINEARIZABLE if is_linearizable else Verdict.NOT_LINEARIZABLE)
    ]
    figures = {
        "verdicts": len(expected),
        "verdicts_agreed": len(expected) - len(mismatches),
        "took_s": (monotonic_ns() - start_ns) / NS_PER_S,
    }
    faults = mismatches if expected else [f"{arguments.path} has no history with a known verdict"]
    return results.report(CampaignResult(figures, faults), arguments.json)
