"""Draws the results of `make bench`: operations per second of VaultDB over HTTP and etcd over gRPC."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pygal
from pygal.style import CleanStyle

from bench.perf.ycsb.report import CHART, YcsbResults, per_second
from bench.perf.ycsb.rows import HTTP


def draw(found: YcsbResults, names: Sequence[str], directory: Path) -> None:
    """Write the chart to `directory`. `names` holds the names of VaultDB and etcd in `found`."""
    rows = [row for row, by_name in found.items() if row.setup == HTTP and set(names) <= by_name.keys()]
    bars = pygal.HorizontalBar(
        title=f"Operations a second, {HTTP.connections} in flight: {names[0]} over HTTP, {names[1]} over gRPC",
        style=CleanStyle,
        js=[],
        explicit_size=True,
        width=800,
        height=80 + 45 * len(rows),
        print_values=True,
    )
    bars.value_formatter = "{:,.0f}".format
    bars.x_labels = [str(row) for row in reversed(rows)]
    for name in names:
        bars.add(name, [per_second(found[row][name]) for row in reversed(rows)])
    bars.render_to_file(str(directory / CHART))
