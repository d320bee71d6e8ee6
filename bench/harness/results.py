"""Defines the options and the result of a campaign, which is printed and also written as JSON for the scorecard.

A campaign's `main` uses it like this:

    parser = results.parser(__doc__)                     adds --seed and --json
    parser.add_argument("--kills", type=int, default=50)
    arguments = results.parse(parser)
    return results.report(campaign(arguments.kills, arguments.seed), arguments.json)
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from vaultdb.runtime.clock import NS_PER_MS

_SHOWN_MAX = 20


@dataclass(frozen=True, slots=True)
class CampaignResult:
    """The measurements and violations of one run of a campaign."""

    figures: Mapping[str, float]
    """The measured numbers by name. A name includes its unit, as in `writes_acknowledged` or `gap_ms_max`."""
    faults: Sequence[str] = field(default_factory=list)
    """A message for each violation, and for each reason why the run is invalid. Empty if the run passed."""
    seed: int | None = None
    """The random seed with which the run can be repeated, or None if nothing in it is random."""


def percentile(values: Iterable[float], share: float) -> float:
    """Return the value below which this share of `values` lies, or NaN if there are none. 1 is the maximum."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * share))] if ordered else float("nan")


def longest_gap_ms(successes_ns: Iterable[int], from_ns: int, to_ns: int) -> float:
    """Return the longest time without a success between the two moments. All campaigns report this as the *gap*."""
    moments = [from_ns, *sorted(at_ns for at_ns in successes_ns if from_ns <= at_ns <= to_ns), to_ns]
    return max(after - before for before, after in pairwise(moments)) / NS_PER_MS


def spread(name: str, values: Sequence[float]) -> dict[str, float]:
    """Return the median, 99th percentile and maximum of `values` as figures, such as `gap_ms_median`.

    `name` must end in the unit. The result is empty if there are no values.
    """
    if not values:
        return {}
    p99 = percentile(values, 0.99)
    return {f"{name}_median": statistics.median(values), f"{name}_p99": p99, f"{name}_max": max(values)}


def plain_parser(doc: str | None) -> argparse.ArgumentParser:
    """Return an argument parser without options. `doc` is the description for --help."""
    return argparse.ArgumentParser(description=doc, formatter_class=argparse.RawDescriptionHelpFormatter)


def parser(doc: str | None) -> argparse.ArgumentParser:
    """Return an argument parser with --seed and --json. `doc` is the description for --help."""
    argument_parser = plain_parser(doc)
    argument_parser.add_argument(
        "--seed", type=int, default=random.SystemRandom().randrange(10_000), help="default: random"
    )
    argument_parser.add_argument("--json", type=Path, metavar="FILE", help="where the result goes as JSON")
    return argument_parser


def parse(argument_parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Parse the arguments, and make SIGTERM raise KeyboardInterrupt so that the program can clean up."""
    arguments = argument_parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    return arguments


def report(result: CampaignResult, path: Path | None = None) -> int:
    """Print the result, write it to `path`, and return the exit status, which is 0 if the run passed."""
    seed = {} if result.seed is None else {"seed": str(result.seed)}
    for name, shown in (seed | {name: _shown(value) for name, value in result.figures.items()}).items():
        print(f"{name:32} {shown:>14}")
    for message in result.faults[:_SHOWN_MAX]:
        print(f"WRONG: {message}")
    print(f"{len(result.faults)} WRONG", flush=True)
    if path is not None:
        document = {"figures": dict(result.figures), "faults": list(result.faults), "seed": result.seed}
        path.write_text(json.dumps(document), encoding="utf-8")
    return 1 if result.faults else 0


def read(path: Path) -> CampaignResult:
    """Return a result that `report` has written. Raises OSError if the campaign ended before it wrote one."""
    return CampaignResult(**json.loads(path.read_text(encoding="utf-8")))


def _shown(value: float) -> str:
    return f"{value:,}" if isinstance(value, int) else f"{value:,.1f}"
