"""Formats the results of `make bench` as Markdown, with a table for each system that VaultDB is compared with."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.harness.tables import table
from bench.load.dialects import KINDS
from bench.load.player import Latencies, PlayResult
from bench.perf.ycsb.rows import FEATURE_ROWS, SUMMARY, YcsbRow
from bench.perf.ycsb.systems import VALKEY
from vaultdb.cli.data.workloads import READ, SCAN, UPDATE

LOAD_COLUMNS = ("system", "load rate with 100 keys per request (keys/s)")
FEATURE_COLUMNS = ("feature", "ratio for reads", "ratio for writes")
SUMMARY_COLUMNS = ("figure",)
"""The columns of the summary that precede those of the systems."""
_PEERS = {"etcd": "http", "Redis": "redis", VALKEY: "redis"}
"""The protocol of the rows in which VaultDB is compared with each system."""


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
    figures = [heading for name in names for heading in (f"{name} (ops/s)", "read latency (ms)", "write latency (ms)")]
    return ["clients", "workload", *figures, *["ratio"] * (len(names) > 1)]


def tables(found: YcsbResults, names: Sequence[str]) -> str:
    """Return a table for each system that VaultDB is compared with, or one for VaultDB alone. `names` lists the
    measured systems, with VaultDB first.
    """
    texts = []
    for present in [[names[0], peer] for peer in _PEERS if peer in names] or [[names[0]]]:
        rows = [row for row in found if _PEERS.get(present[-1]) in (None, row.setup.protocol) and not row.setup.rate]
        if VALKEY in present:
            rows = [row for row in rows if VALKEY in found[row]]
        lines = []
        for setup in dict.fromkeys(row.setup for row in rows):
            for number, row in enumerate(row for row in rows if row.setup == setup):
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


def summary(found: YcsbResults, names: Sequence[str]) -> str:
    """Return the table of the main figures of all systems, or an empty string if there are none."""
    lines: list[tuple[str, dict[str, str]]] = []
    for row, title in SUMMARY.items():
        if row not in found:
            continue
        results = found[row].items()
        if row.setup.rate:
            lines.append((f"Read {title}", {name: _percentiles(rounds, READ) for name, rounds in results}))
            lines.append((f"Write {title}", {name: _percentiles(rounds, UPDATE) for name, rounds in results}))
        else:
            lines.append((title, {name: f"{int(per_second(rounds)):,}" for name, rounds in results}))
    rows = [(title, *(cells.get(name, "–") for name in names)) for title, cells in lines]
    return table([*SUMMARY_COLUMNS, *names], rows) if rows else ""


def steady_latencies(found: YcsbResults) -> str:
    """Return a table of the latencies of the rows that are sent at random times, or an empty string."""
    lines = [
        (row, name, _times(rounds, is_read=True), _times(rounds, is_read=False))
        for row, by_name in found.items()
        if row.setup.is_random
        for name, rounds in by_name.items()
    ]
    return table(("steady load", "system", "read latency (ms)", "write latency (ms)"), lines) if lines else ""


def _percentiles(rounds: Sequence[YcsbRound], kind: str) -> str:
    measured = [one.played.kinds[KINDS.index(kind)] for one in rounds]
    _, p50_ms, p99_ms, p999_ms = map(statistics.median, zip(*measured, strict=True))
    return f"{p50_ms:.2f} / {p99_ms:.1f} / {p999_ms:.1f}"


def features(found: YcsbResults, names: Sequence[str]) -> str:
    """Return a table of each further system's rates, divided by those of the first."""
    lines = [
        [name, *(f"{per_second(found[row][name]) / per_second(found[row][names[0]]):.2f}" for row in FEATURE_ROWS)]
        for name in names[1:]
    ]
    return table(FEATURE_COLUMNS, lines)


def comparison(found: YcsbResults, names: Sequence[str]) -> str:
    """Return a table that compares the two versions in `names`. Each ratio is the quotient of the two medians. Its
    range is that of the ratios between runs that were measured one after the other.
    """
    lines = []
    for row, by_name in found.items():
        this, other = (by_name[name] for name in names)
        rates = _ratio([one.played.per_second for one in this], [one.played.per_second for one in other])
        costs = _ratio([one.cpu_us for one in this], [one.cpu_us for one in other])
        lines.append(
            [f"{row.setup.name}: {row}", f"{per_second(this):,.0f}", f"{per_second(other):,.0f}", *rates, *costs]
        )
    headings = ["workload", *(f"{name} (ops/s)" for name in names), "ratio", "range", "CPU time ratio", "range"]
    return table(headings, lines)


def _ratio(this: Sequence[float], other: Sequence[float]) -> tuple[str, str]:
    ratios = [one / beside for one, beside in zip(this, other, strict=True)]
    return f"{statistics.median(this) / statistics.median(other):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"


def faults(found: YcsbResults, loaded: Mapping[str, PlayResult]) -> list[str]:
    return [f"loading, {name}: {fault}" for name, played in loaded.items() for fault in played.faults] + [
        f"{row.setup.name}: {row}, {name}: {fault}"
        for row, by_name in found.items()
        for name, rounds in by_name.items()
        for one in rounds
        for fault in one.played.faults
    ]
