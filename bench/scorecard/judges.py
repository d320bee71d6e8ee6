"""Judges histories with known verdicts, to test the linearizability checker.

python -m bench.scorecard.judges [DIRECTORY]
"""

from __future__ import annotations

from pathlib import Path

from bench.checkers.__main__ import judge, verdicts
from bench.checkers.linearizability import Verdict
from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.results import CampaignResult

_KNOWN = {True: Verdict.LINEARIZABLE, False: Verdict.NOT_LINEARIZABLE}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("directory", type=Path, nargs="?", default=ROOT / "tests/bench/checkers/histories")
    arguments = results.parse(parser)
    judged = [(path, judge(path) is _KNOWN[known]) for path, known in verdicts(arguments.directory)]
    wrong = [f"the verdict on {path.name} is not the known one" for path, agrees in judged if not agrees]
    found = CampaignResult({"verdicts": len(judged), "verdicts_agreed": len(judged) - len(wrong)}, wrong)
    return results.report(found, arguments.json)


if __name__ == "__main__":
    raise SystemExit(main())
