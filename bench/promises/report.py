"""Defines the results of the checks, and shortens their table for the README."""

from __future__ import annotations

import re
import subprocess
from itertools import groupby
from typing import NamedTuple

from bench.harness import tables
from vaultdb.errors import VaultError

MET, MISSED, FAILED, NOT_MEASURED = "met", "missed", "failed", "not measured"


class Violation(Exception):
    """The cluster has given a wrong reply, or has lost or repeated a write."""


class Overloaded(Exception):
    """The cluster has refused a load or timed out under it, but has given no wrong reply."""


class MissingTool(Exception):
    """A check cannot run on this machine."""


CHECK_ERRORS = (Violation, VaultError, OSError, subprocess.SubprocessError)
"""The errors with which a check can fail."""


class Result(NamedTuple):
    text: str
    """The measured figure. The README omits the details in parentheses."""
    is_met: bool


class Row(NamedTuple):
    promise: str
    load: str
    """A description of the load. The README shows only the text before the colon, if there is one."""
    result: str
    verdict: str


class Machine(NamedTuple):
    """The conditions of a run."""

    build: str
    cores: int
    timeit_ms: float
    fdatasync_ms: float


def updated_readme(readme: str, page: str) -> str:
    """Return the README with the results and the conditions from the benchmarks page."""
    section = tables.sections(page)["Promises"]
    rows = [Row(*line[2:-2].split(" | ")) for line in tables.find(section)[tables.row(Row._fields)].splitlines()]
    short = [line for _, group in groupby(rows, lambda row: row.promise) for line in _shortened(list(group))]
    ((build, cores, timeit),) = re.findall(r"(?m)^\*VaultDB \S+ (\w+).* (\d+) cores, timeit (.+?) ms", section)
    old = tables.sections(readme)["Promises"]
    new = re.sub(r"(?m)(^\|.*\n)+", lambda _: tables.table(Row._fields, short) + "\n", old)
    new = re.sub(r"of the \w+ build", f"of the {build} build", new)
    new = re.sub(r"shared \d+ cores(.* reports) .+ ms", rf"shared {cores} cores\1 {timeit} ms", new)
    return readme.replace(old, new)


def _shortened(rows: list[Row]) -> list[Row]:
    """Return the rows of one promise without their details."""
    return [
        Row(
            "" if number else promise, load.partition(":")[0] if ":" in load else "", result.partition(" (")[0], verdict
        )
        for number, (promise, load, result, verdict) in enumerate(rows)
    ]
