"""Formats the results of `make bench` as Markdown, with a table for each client setup."""

from __future__ import annotations

import statistics
import textwrap
from collections.abc import Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from bench.load.dialects import KINDS
from bench.load.player import Latencies, PlayResult
from bench.perf.ycsb.rows import YcsbRow
from vaultdb.cli.data.workloads import READ, SCAN

HEADING = "## YCSB's workloads\n"
CHART = "benchmarks-ycsb.svg"
"""The file name of the chart, which is stored beside the page."""
_ABOUT = """\
`make bench`: A is half reads and half updates, B 95 % reads, C reads alone; with `FULL=1` D reads the newest keys, E
scans up to 100, and F reads a key before it writes it. Some keys are much more popular than others, as YCSB draws
them, unless a row says "uniform"; "cold" is the first read of each key. Requests go to all five nodes of VaultDB and
of etcd, whose writes are on disk on a majority before they are acknowledged, and to one Redis, which syncs each write
to its own disk. Reads are linearizable unless a row says "stale". Times are the median and the 99th percentile.\
"""


class YcsbRound(NamedTuple):
    """One measurement of one row on one system."""

    played: PlayResult
    cpu_us: float
    """Processor time of all processes of the system, per answer."""


YcsbResults = Mapping[YcsbRow, Mapping[str, Sequence[YcsbRound]]]
"""The rounds by row and system."""


def per_second(rounds: Sequence[YcsbRound]) -> float:
    """Return operations per second, as the median of the rounds."""
    return statistics.median(one.played.per_second for one in rounds)


def section(found: YcsbResults, names: Sequence[str], conditions: str) -> str:
    about = textwrap.fill(f"{_ABOUT} {conditions}", 120, break_long_words=False, break_on_hyphens=False)
    chart = f"![Operations a second over HTTP]({CHART})"
    return f"{HEADING}\n{about}\n\n{chart}\n\n{tables(found, names)}"


def tables(found: YcsbResults, names: Sequence[str]) -> str:
    """Return the tables. `names` are those of the systems, with VaultDB first."""
    lines = []
    for way, rows in groupby(found, key=lambda row: row.setup):
        group = list(rows)
        present = [name for name in names if any(name in found[row] for row in group)]
        lines += [f"### {way.name}", "", "| |" + "".join(f" {name} /s | reads, ms | writes, ms |" for name in present)]
        lines[-1] += " ratio |" if len(present) > 1 else ""
        lines += ["|---" * (lines[-1].count("|") - 1) + "|"]
        lines += [f"| {row} | {' | '.join(_cells(found[row], present))} |" for row in group]
        lines.append("")
    return "\n".join(lines)


def _cells(by_name: Mapping[str, Sequence[YcsbRound]], names: Sequence[str]) -> list[str]:
    cells = []
    for name in names:
        if rounds := by_name.get(name):
            cells += [f"{per_second(rounds):,.0f}", _times(rounds, is_read=True), _times(rounds, is_read=False)]
        else:
            cells += ["–"] * 3
    if len(names) > 1:
        cells.append(
            f"{per_second(by_name[names[0]]) / per_second(by_name[names[1]]):.2f}" if names[1] in by_name else "–"
        )
    return cells


def _times(rounds: Sequence[YcsbRound], *, is_read: bool) -> str:
    """Format the median and 99th percentile latency of the reads or the writes as a table cell."""
    found: list[Latencies] = []
    for one in rounds:
        found += [times for kind, times in one.played.kinds.items() if (KINDS[kind] in (READ, SCAN)) == is_read]
    if not found:
        return ""
    return (
        f"{statistics.median(one.p50_ms for one in found):.2f} / {statistics.median(one.p99_ms for one in found):.1f}"
    )


def comparison(found: YcsbResults, names: Sequence[str]) -> str:
    """Return a table that compares the two versions in `names`. Ratios are computed round by round."""
    lines = [
        f"| | {names[0]} /s | {names[1]} /s | ratio | of the rounds | processor time | of the rounds |",
        "|---|---|---|---|---|---|---|",
    ]
    for row, by_name in found.items():
        this, other = (by_name[name] for name in names)
        pairs = list(zip(this, other, strict=True))
        rates = _spread([one.played.per_second / beside.played.per_second for one, beside in pairs])
        costs = _spread([one.cpu_us / beside.cpu_us for one, beside in pairs])
        medians = f"{per_second(this):,.0f} | {per_second(other):,.0f}"
        lines.append(f"| {row.setup.name}: {row} | {medians} | {rates} | {costs} |")
    return "\n".join([*lines, ""])


def _spread(ratios: Sequence[float]) -> str:
    return f"{statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f}"


def faults(found: YcsbResults, loaded: Mapping[str, PlayResult]) -> list[str]:
    return [f"loading, {name}: {fault}" for name, played in loaded.items() for fault in played.faults] + [
        f"{row.setup.name}: {row}, {name}: {fault}"
        for row, by_name in found.items()
        for name, rounds in by_name.items()
        for one in rounds
        for fault in one.played.faults
    ]


def update(page: Path, text: str, title: str = HEADING) -> None:
    """Replace the section of the page that has this title."""
    before, heading, rest = page.read_text(encoding="utf-8").partition(title)
    if not heading:
        raise ValueError(f"{page} has no section {title.strip()!r}")
    at = rest.find("\n## ")
    page.write_text(before + text + (rest[at:] if at >= 0 else ""), encoding="utf-8")
