"""Formats the scorecard as a Markdown table. A row that is not measured again stays as it is on the page."""

from __future__ import annotations

import os
import platform
import re
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from bench.perf.ycsb import report
from bench.scorecard.rows import ROWS, ScorecardRow

HEADING = "## Scorecard\n"
MISSING = "not measured yet"


class Cells(NamedTuple):
    """The cells of a row that describe its last run."""

    figure: str = MISSING
    etcd_figure: str = ""
    verdict: str = ""
    run: str = ""
    """The seed, the commit and the machine's load average during the run."""


def read(page: Path) -> dict[int, Cells]:
    """Return the current cells of the page, by row number."""
    _, _, section = page.read_text(encoding="utf-8").partition(HEADING)
    found = {}
    for line in section.partition("\n## ")[0].splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if re.fullmatch(r"\d+", cells[0]):
            found[int(cells[0])] = Cells(*cells[-len(Cells._fields) :])
    return found


def section(measured: Mapping[int, Cells]) -> str:
    """Return a section with all rows. Those that are not `measured` are marked so."""
    where = (
        f"`python -m bench scorecard` measures it on one machine, here with {os.cpu_count()} cores for all nodes,"
        f" clients and other work, and Python {platform.python_version()}."
        " etcd is Debian's, with its own settings, in the same harness."
        " A target is missed when a figure misses it or any promise was broken. The load is the machine's load average"
        " when the run began."
    )
    lines = [
        HEADING,
        *textwrap.wrap(where, 120),
        "",
        "| | what happens | target | VaultDB | etcd | | seed, commit, load |",
        "|---|---|---|---|---|---|---|",
    ]
    lines += [_line(row, measured.get(row.number, Cells())) for row in ROWS]
    return "\n".join([*lines, ""])


def _line(row: ScorecardRow, cells: Cells) -> str:
    return f"| {row.number} | {row.what} | {row.target} | " + " | ".join(cells) + " |"


def update(page: Path, measured: Mapping[int, Cells]) -> None:
    """Update these rows on the page, and keep the others."""
    report.update(page, section({**read(page), **measured}), HEADING)
