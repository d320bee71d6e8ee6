"""Defines the results of the checks, and shortens their table for the README."""

from __future__ import annotations

import re
from itertools import groupby
from typing import NamedTuple

from bench.harness import tables

MET, MISSED, FAILED, NOT_MEASURED = "met", "missed", "failed", "not measured"


class Violation(Exception):
    """The cluster has given a wrong reply, or has lost or repeated a write."""


class Overloaded(Exception):
    """The cluster has refused a load or timed out under it, but has given no wrong reply."""


class MissingTool(Exception):
    """A check cannot run on this machine."""


class Result(NamedTuple):
    text: str
    """The measured figure. The README omits the details in parentheses."""
    is_met: bool


class Row(NamedTuple):
    promise: str
    load: str
    """A description of the load. If a promise has several rows, the README names each by the text before the colon."""
    result: str
    verdict: str


class Machine(NamedTuple):
    """The conditions of a run."""

    build: str
    cores: int
    timeit_ms: float
    fdatasync_ms: float


def updated_readme(readme: str, page: str) -> str:
    """Return the README with the results and the machine from the benchmarks page, in one row for each promise."""
    results, (machine,) = (
        [line[2:-2].split(" | ") for line in rows.splitlines()]
        for rows in tables.find(tables.sections(page)["Promises"]).values()
    )
    short = [_merged(list(rows)) for _, rows in groupby(map(Row._make, results), lambda row: row.promise)]
    build, cores, timeit_ms, _ = machine
    old = tables.sections(readme)["Promises"]
    new = re.sub(r"(?m)(^\|.*\n)+", lambda _: tables.table(("promise", "result", "verdict"), short) + "\n", old)
    new = re.sub(r"of the \w+ build", f"of the {build} build", new)
    new = re.sub(r"shared \d+ cores(.*) [\d.]+ ms", rf"shared {cores} cores\1 {timeit_ms} ms", new)
    return readme.replace(old, new)


def _merged(rows: list[Row]) -> tuple[str, str, str]:
    figures = [row.result.partition(" (")[0] for row in rows]
    if len(rows) > 1:
        figures = [f"{row.load.partition(':')[0]}: {figure}" for row, figure in zip(rows, figures, strict=True)]
    verdicts = [row.verdict for row in rows]
    return rows[0].promise, "; ".join(figures), "; ".join(verdicts) if len(set(verdicts)) > 1 else verdicts[0]
