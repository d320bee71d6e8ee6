"""Formats the scorecard as a Markdown table. A row that is not measured again stays as it is on the page."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from bench.harness import tables
from bench.scorecard.rows import ROWS

HEADING = "Scorecard"
COLUMNS = ("row", "test", "VaultDB", "etcd")
MISSING = "not measured yet"


class Cells(NamedTuple):
    """The table cells that show the latest results for one reliability target."""

    figure: str = MISSING
    etcd_figure: str = ""
    verdict: str = ""
    """Either "met" or "missed". The targets are internal, so the page shows neither them nor the verdict."""


def read(page: Path) -> dict[int, Cells]:
    """Return the current cells of the page, by row number."""
    found = {}
    for line in tables.find(page.read_text(encoding="utf-8")).get(tables.row(COLUMNS), "").splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        found[int(cells[0])] = Cells(*cells[2:])
    return found


def update(page: Path, measured: Mapping[int, Cells]) -> None:
    """Update these rows on the page, and keep the others."""
    cells = {**read(page), **measured}
    rows = [(row.number, row.what, *cells.get(row.number, Cells())[:2]) for row in ROWS]
    tables.update(page, HEADING, tables.table(COLUMNS, rows))
