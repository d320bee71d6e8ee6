"""Judges recorded histories again, and compares the results with their known verdicts.

    python -m bench.checkers DIRECTORY
    python -m bench.checkers FILE

A file is one history, and the operations that are wrong in it are drawn. `DIRECTORY` has histories in the formats of
recorded.py, at any depth. The verdicts are in `verdicts.tsv` (name, tab, and `true` if the history is linearizable,
else `false`) or in the names, which end in `-ok` or `-bad`. The exit status is 0 only if there is at least one verdict
and all of them agree.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from bench.checkers.linearizability import Verdict, objects, search
from bench.checkers.recorded import read
from bench.checkers.shortest import violation
from bench.checkers.timeline import drawn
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


def judge(path: Path) -> Verdict:
    """Returns the worst verdict on any object of the history."""
    found = {search(operations) for operations in objects(read(path))}
    return next((one for one in (Verdict.NOT_LINEARIZABLE, Verdict.UNDECIDED) if one in found), Verdict.LINEARIZABLE)


def draw(path: Path) -> int:
    """Prints what is wrong with each object of one history. Returns the exit status."""
    wrong = [one for one in objects(read(path)) if search(one) is Verdict.NOT_LINEARIZABLE]
    for operations in wrong:
        print(drawn(violation(operations), shutil.get_terminal_size((120, 24)).columns), end="\n\n")
    print(f"{path.name}: {judge(path).value}")
    return 1 if wrong else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("path", type=Path, metavar="DIRECTORY|FILE")
    directory = parser.parse_args().path
    if directory.is_file():
        return draw(directory)
    begun_ns = monotonic_ns()
    agreed = total = 0
    for path, is_linearizable in verdicts(directory):
        verdict = judge(path)
        total += 1
        if verdict is (Verdict.LINEARIZABLE if is_linearizable else Verdict.NOT_LINEARIZABLE):
            agreed += 1
        else:
            print(f"{path.name}: {verdict.value}, but recorded as {'' if is_linearizable else 'not '}linearizable")
    print(f"{agreed} of {total} verdicts agree, in {(monotonic_ns() - begun_ns) / NS_PER_S:.1f} s")
    return 0 if total and agreed == total else 1


if __name__ == "__main__":
    sys.exit(main())
