"""The search for planted bugs."""

from __future__ import annotations

import re
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from os import cpu_count
from random import Random

from bench.harness.results import CampaignResult
from tests.simulation.bugs.planting import BUGS, planted
from tests.simulation.plan import Plan
from tests.simulation.runner import SimulationFailed, quiet, run_seed


def find(number: int, first: int, seeds: int) -> tuple[int, str]:
    """Search for BUGS[number]. Return the number of seeds needed and the failure's first line, or 0 and the reason."""
    bug = BUGS[number]
    first += bug.first
    others: list[str] = []
    with planted(bug.plant):
        for seed in range(first, first + seeds):
            if not bug.needs(Plan.draw(Random(seed), seed)):
                continue
            try:
                run_seed(seed)
            except SimulationFailed as failure:
                line = str(failure).partition("\n")[0]
                if re.search(bug.symptom, line):
                    return seed - first + 1, line
                others.append(line)
    return 0, f"not found in {seeds} seeds; other failures: {len(others)} {others[:2]}"


def find_all(pattern: str = "", first: int = 1, *, from_pinned: bool = False) -> CampaignResult:
    """Search for each bug that matches `pattern`, and print how many seeds it took.

    The search starts at `first`, or at the bug's pinned seed. A bug that is not found with its expected symptom is
    reported as a fault.
    """
    numbers = [number for number, bug in enumerate(BUGS) if re.search(pattern, bug.name)]
    missed: list[str] = []
    with ProcessPoolExecutor(cpu_count(), mp_context=get_context("fork"), initializer=quiet) as pool:
        begins = [BUGS[number].pinned if from_pinned else first for number in numbers]
        searches = [
            pool.submit(find, number, begin, BUGS[number].seeds) for number, begin in zip(numbers, begins, strict=True)
        ]
        for number, search in zip(numbers, searches, strict=True):
            bug, (took, what) = BUGS[number], search.result()
            if not took:
                missed.append(f"{bug.name} was planted and not found")
            verdict = f"after {took:4} of {bug.seeds:4} seeds" if took else "MISSED               "
            print(f"{verdict}  {bug.name}\n    {what[:200]}", flush=True)
    return CampaignResult({"bugs_planted": len(numbers), "bugs_found": len(numbers) - len(missed)}, missed, first)
