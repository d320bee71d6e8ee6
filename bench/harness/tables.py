"""Formats results as Markdown tables, and replaces the tables on the pages in docs/measurements.

A table is identified by its header, so the headings on a page must be those that the benchmark prints.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from pathlib import Path

_RULE = r"\|[-:|]+\|"
_TABLE = re.compile(rf"^(\|.*\|)\n{_RULE}\n((?:\|.*\|\n)*)", re.MULTILINE)


def row(cells: Iterable[object]) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def table(columns: Sequence[str], rows: Iterable[Iterable[object]] = ()) -> str:
    """Return a table without a final line break."""
    return "\n".join([row(columns), "|---" * len(columns) + "|", *map(row, rows)])


def find(text: str) -> dict[str, str]:
    """Return the rows of the tables in `text`, by header.

    Tables with the same header are joined, and other output may stand between the rows of a table.
    """
    found: dict[str, str] = {}
    header = ""
    for line, following in pairwise([*text.splitlines(), ""]):
        if re.fullmatch(_RULE, following):
            header = line
            found.setdefault(header, "")
        elif header and line.startswith("|") and not re.fullmatch(_RULE, line):
            found[header] += f"{line}\n"
    return found


def sections(text: str) -> dict[str, str]:
    """Return the text below each second-level heading, by heading."""
    _, *parts = re.split(r"^## (.*)\n", text, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def update(page: Path, heading: str, output: str) -> None:
    """Replace the rows of each table in a section by those of the same table in `output`.

    Raises ValueError, and leaves the page unchanged, if the page lacks the section or `output` lacks one of its tables.
    """
    text, measured = page.read_text(encoding="utf-8"), find(output)
    old = sections(text).get(heading)
    if old is None:
        raise ValueError(f"{page} has no section {heading!r}")
    for header in find(old):
        if not measured.get(header):
            raise ValueError(f"the output has no rows for the table {header}")
    new = _TABLE.sub(lambda match: match[0].removesuffix(match[2]) + measured[match[1]], old)
    page.write_text(text.replace(f"## {heading}\n{old}", f"## {heading}\n{new}", 1), encoding="utf-8")
