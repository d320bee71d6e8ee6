"""python -m tests.simulation: many seeds, one seed with its trace, or the planted bugs."""

from __future__ import annotations

import argparse
import multiprocessing
import signal
from pathlib import Path

from bench.harness import results
from tests.simulation import runner
from tests.simulation.bugs.finding import find_all
from tests.simulation.elections import measure

_SEEDS = 1000


def _end(signal_number: int, _: object) -> None:
    """Kill the pool's worker processes, which would otherwise keep running, and exit."""
    for child in multiprocessing.active_children():
        child.kill()
    raise SystemExit(128 + signal_number)


def main() -> int:
    signal.signal(signal.SIGTERM, _end)
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, help=f"how many (default {_SEEDS})")
    parser.add_argument("--first", "--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--minutes", type=float, help="as many seeds as fit, instead")
    parser.add_argument("--trace", action="store_true", help="print everything that happens in the first seed")
    parser.add_argument("--bugs", nargs="?", const="", metavar="PATTERN", help="plant each known bug, and find it")
    parser.add_argument("--pinned", action="store_true", help="begin with the seed that is known to show the bug")
    parser.add_argument("--elections", type=int, metavar="N", help="how long writes wait when a leader dies, N times")
    parser.add_argument("--json", type=Path, metavar="FILE", help="where the result goes as JSON")
    options = parser.parse_args()
    if options.bugs is not None:
        return results.report(find_all(options.bugs, options.first, from_pinned=options.pinned), options.json)
    if options.elections is not None:
        return measure(options.elections)
    if options.trace:
        return runner.trace(options.first)
    seeds = options.seeds
    if seeds is None and options.minutes is None:
        seeds = _SEEDS
    return results.report(runner.run_many(options.first, seeds, options.minutes), options.json)


if __name__ == "__main__":
    raise SystemExit(main())
