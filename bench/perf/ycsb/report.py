"""Formats the results of `make bench` as Markdown, with a table for each system that VaultDB is compared with."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.harness.tables import table
from bench.load.dialects import KINDS
from bench.load.player import Latencies, PlayResult
from bench.perf.ycsb.rows import YcsbRow
from vaultdb.cli.data.workloads import READ, SCAN

HEADING = "YCSB"
CHART = "benchmarks-ycsb.svg"
"""The file name of the chart, which is stored beside the page."""
LOAD_COLUMNS = ("system", "keys loaded/s, 100 per request")
_PEERS = {"http": "etcd", "redis": "Redis"}
"""The system that VaultDB is compared with, by protocol."""


class YcsbRound(NamedTuple):
    """One timed run of one benchmark case on one store."""

    played: PlayResult
    cpu_us: float
    """Processor time of all processes of the system, per answer."""


YcsbResults = Mapping[YcsbRow, Mapping[str, Sequence[YcsbRound]]]
"""All timed runs, by benchmark case and then by the name of the store."""


def per_second(rounds: Sequence[YcsbRound]) -> float:
    """Return the median throughput of the timed runs, in operations per second."""
    return statistics.median(one.played.per_second for one in rounds)


def columns(names: Sequence[str]) -> list[str]:
    """Return the headings of a table of VaultDB and at most one other system."""
    figures = [heading for name in names for heading in (f"{name}, ops/s", "read, ms", "write, ms")]
    return ["clients", "workload", *figures, *["ratio"] * (len(names) > 1)]


def tables(found: YcsbResults, names: Sequence[str]) -> str:
    """Return the tables. `names` are those of the systems, with VaultDB first."""
    texts = []
    for protocol, peer in _PEERS.items():
        present = [names[0], peer] if peer in names else [names[0]]
        lines = []
        for setup in dict.fromkeys(row.setup for row in found if row.setup.protocol == protocol):
            for number, row in enumerate(row for row in found if row.setup == setup):
                lines.append(["" if number else setup.name, str(row), *_cells(found[row], present)])
        if lines:
            texts.append(table(columns(present), lines))
    return "\n\n".join(texts)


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
    """Return a table that compares the two versions in `names`. Each ratio is computed between runs that were measured
    one after the other.
    """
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
