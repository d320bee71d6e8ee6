"""Turns the samples of a trading day into a table and a plot."""

from __future__ import annotations

import math
import re
import statistics
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import pygal
from pygal.style import Style

from bench.harness.results import percentile

HEADING = "Trading day"
PLOT = "benchmarks-trading-day.svg"
COLUMNS = (
    "data (GB)", "minutes", "read p99 (ms)", "order p99 (ms)", "lock p99 (ms)", "scan p99 (ms)",
    "CPU time per operation (ms)", "memory (MB)", "disk writes (MB/s)",
)  # fmt: skip
_WORKLOADS = ("read", "order", "lock", "scan")
WRITERS = ("storage", "consensus", "archiver")
"""The processes that write data to files."""
_PROCESSES = (*WRITERS, "api", "client")
_POINTS = 20
_WIDTH, _HEIGHT = 450, 270
_STYLE = Style(
    background="white", font_family="sans-serif", title_font_size=13, legend_font_size=11,
    colors=("#0072b2", "#e69f00", "#009e73", "#cc79a7", "#777777"), guide_stroke_color="#ddd",
    major_guide_stroke_color="#ddd", stroke_width=2,
)  # fmt: skip


class Sample(NamedTuple):
    """The measurements of one interval. Resource usage is listed by kind of process, and summed over the nodes."""

    seconds: float
    is_warm: bool
    latencies_ms: dict[str, list[float]]
    """The latency of every operation, by workload."""
    cpu_s: dict[str, float]
    written_mb: dict[str, float]
    memory_mb: dict[str, float]
    """The resident memory at the end of the interval, without files and the value cache, whose size is fixed."""


def minutes(samples: Sequence[Sample]) -> float:
    return sum(sample.seconds for sample in samples) / 60


def p99_ms(samples: Sequence[Sample], workload: str) -> float:
    return percentile((ms for sample in samples for ms in sample.latencies_ms.get(workload, ())), 0.99)


def cpu_ms_per_operation(samples: Sequence[Sample], process: str) -> float:
    operations = sum(len(times) for sample in samples for times in sample.latencies_ms.values())
    return 1000 * sum(sample.cpu_s[process] for sample in samples) / (operations or math.nan)


def memory_mb(samples: Sequence[Sample], process: str) -> float:
    return statistics.fmean(sample.memory_mb[process] for sample in samples)


def written_mb_per_s(samples: Sequence[Sample], process: str) -> float:
    return sum(sample.written_mb[process] for sample in samples) / (60 * minutes(samples))


def periods(samples: Sequence[Sample], count: int, first: int = 0) -> Iterator[tuple[float, float, Sequence[Sample]]]:
    """Divide the samples from `first` on into at most `count` periods. Yield each with its start and end in minutes."""
    for start, end in pairwise(sorted({first + (len(samples) - first) * at // count for at in range(count + 1)})):
        yield minutes(samples[:start]), minutes(samples[:end]), samples[start:end]


def rows(gigabytes: float, samples: Sequence[Sample]) -> Iterator[list[str]]:
    """Yield a row of COLUMNS for each half of the time after the warm-up, or of a run that ended during the warm-up."""
    first = next((at for at, sample in enumerate(samples) if sample.is_warm), 0)
    for start, end, period in periods(samples, 2, first):
        cpu = sum(cpu_ms_per_operation(period, process) for process in period[0].cpu_s)
        memory = sum(memory_mb(period, process) for process in period[0].memory_mb)
        written = sum(written_mb_per_s(period, process) for process in period[0].written_mb)
        yield [
            f"{gigabytes:g}",
            f"{start:.0f} to {end:.0f}{'' if period[0].is_warm else ' (warm-up)'}",
            *(f"{p99_ms(period, workload):.1f}" for workload in _WORKLOADS),
            f"{cpu:.2f}",
            f"{memory:,.0f}",
            f"{written:.1f}",
        ]


def plot(samples: Sequence[Sample]) -> str:
    """Return an SVG image with four charts."""
    charts = (
        ("Latency, p99 (ms)", p99_ms, _WORKLOADS),
        ("CPU time per operation (ms)", cpu_ms_per_operation, _PROCESSES),
        ("Memory without the value cache, all nodes (MB)", memory_mb, _PROCESSES),
        ("Disk writes, all nodes (MB/s)", written_mb_per_s, WRITERS),
    )
    parts = []
    for at, (title, figure, names) in enumerate(charts):
        chart = pygal.XY(
            title=title, width=_WIDTH, height=_HEIGHT, explicit_size=True, style=_STYLE, js=[],
            no_prefix=True, show_dots=False, include_x_axis=True, xrange=(0, minutes(samples)), max_scale=6, margin=12,
            legend_at_bottom=True, legend_at_bottom_columns=len(names), truncate_legend=-1,
            x_value_formatter="{:g} min".format, margin_bottom=24,
        )  # fmt: skip
        for name in names:
            points = (((start + end) / 2, figure(period, name)) for start, end, period in periods(samples, _POINTS))
            chart.add(name, [point for point in points if not math.isnan(point[1])])
        svg = chart.render(is_unicode=True, disable_xml_declaration=True)
        # No chart needs its script, and all can share the style sheet of one that uses every colour.
        svg = re.sub("<script.*</script>" if figure is memory_mb else "<defs>.*</defs>", "", svg, flags=re.DOTALL)
        parts.append(f'<g transform="translate({at % 2 * _WIDTH} {at // 2 * _HEIGHT})">{svg}</g>')
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{2 * _WIDTH}" height="{2 * _HEIGHT}">{"".join(parts)}</svg>\n'
    )
