"""The command `bench`: its options and its report."""

from __future__ import annotations

import math
import uuid
from collections import Counter
from typing import Any

import click

from vaultdb.cli import output
from vaultdb.cli.connection import ClientArgs, connection_options
from vaultdb.cli.console import advise, exit_on_termination
from vaultdb.cli.data.load_generator import WORKLOADS, BenchResult, BenchRunner, BenchSettings, CallLatencies
from vaultdb.cli.data.workloads import DISTRIBUTIONS
from vaultdb.cli.data.workloads import WORKLOADS as YCSB
from vaultdb.cli.durations import Duration
from vaultdb.client import AsyncClient
from vaultdb.runtime.clock import NS_PER_MS

_PERCENTILES = (50, 90, 99, 99.9)
_BYTES_MAX = 1 << 30
_CPU_BOUND_SHARE = 0.9
"""Above this share of one CPU, the benchmark is limited by this program rather than by the cluster."""
_HEADINGS = ("", "calls/s", *(f"p{percent}" for percent in _PERCENTILES), "longest", "failed")


@click.command()
@connection_options
@click.argument("workloads", metavar="[WORKLOAD]...", type=click.Choice(WORKLOADS), nargs=-1)
@click.option(
    "--workload", "ycsb", metavar="A..F", type=click.Choice(tuple(YCSB), case_sensitive=False), multiple=True,
    help="YCSB workload; repeatable.",
)  # fmt: skip
@click.option(
    "--distribution",
    type=click.Choice(DISTRIBUTIONS),
    help="How often each key is used; default: zipfian with --workload, otherwise uniform.",
)
@click.option(
    "--seconds", type=Duration(minimum_s=0.1), default=5.0, metavar="N", help="Duration of each workload; default: 5."
)
@click.option(
    "--calls", type=click.IntRange(1, 1000), default=64, metavar="N", help="Number of concurrent calls; default: 64."
)
@click.option(
    "--rate",
    type=click.FloatRange(0, min_open=True),
    metavar="N",
    help="Start N calls per second, instead of using --calls.",
)
@click.option("--keys", type=click.IntRange(1), default=10_000, metavar="N", help="Number of keys; default: 10000.")
@click.option("--size", type=click.IntRange(1), default=100, metavar="BYTES", help="Size of a value; default: 100.")
@click.option(
    "--reads",
    type=click.IntRange(0, 100),
    default=80,
    metavar="PERCENT",
    help="Percentage of reads in the mixed workload; default: 80.",
)
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def bench(
    client_args: ClientArgs, timeout_s: float, workloads: tuple[str, ...], ycsb: tuple[str, ...],
    distribution: str | None,
    seconds: float, calls: int, rate: float | None, keys: int, size: int, reads: int, as_json: bool,
) -> None:  # fmt: skip
    """Measure the latency of the running cluster.

    The calls go through the Python client, and times are in milliseconds.

    \b
    WORKLOAD is one or more of these; default: all
      put          writes of one key
      get          linearizable reads
      get-session  reads that include everything this client has written or seen
      get-bounded  reads that are at most half a second old
      get-stale    reads of the node's local data, which may be outdated
      mixed        get and put

    \b
    --workload selects a YCSB workload:
      A            50 % reads, 50 % updates
      B            95 % reads, 5 % updates
      C            100 % reads
      D            95 % reads, mostly of the newest keys, 5 % inserts
      E            95 % scans of up to 100 keys, 5 % inserts
      F            50 % reads, 50 % reads followed by a write of the same key

    With --calls, a new call starts when another one has finished. This hides how a slow cluster affects users who do
    not wait for each other. With --rate, calls start on schedule, and each is timed from when it was due.

    The command writes its own keys, and deletes them at the end.
    """
    if keys * size > _BYTES_MAX:
        raise click.UsageError(
            f"the benchmark data ({keys:,} keys of {size:,} bytes each) would exceed the limit of 1 GiB; reduce --keys"
            " or --size"
        )
    distribution = distribution or ("zipfian" if ycsb else "uniform")
    plan = BenchSettings(seconds, calls, rate, keys, size, reads / 100, distribution)
    prefix = f"vaultdb-bench/{uuid.uuid4().hex}/"
    rows = []
    run = BenchRunner(AsyncClient(**client_args, timeout_s=timeout_s), prefix, plan)
    try:
        with exit_on_termination(run.exit), run:
            if not as_json:
                how = f"{calls} concurrent calls" if rate is None else f"{rate:,g} calls a second"
                what = f"{keys:,} keys of {size:,} bytes, {distribution}"
                click.echo(f"{how}; {what}. Times in milliseconds.\n\n{_line(*_HEADINGS)}")
            for workload in (*workloads, *ycsb) or WORKLOADS:
                measured = run.measure(workload)
                for name, durations in measured.kinds.items():
                    figures = _figures(durations, measured.seconds)
                    if as_json:
                        rows.append({"workload": name, **_finite(figures), "processor": round(measured.processor, 2)})
                    else:
                        click.echo(_line(name, *figures.values()))
                _warn_about_limits(workload, measured)
    finally:
        if run.has_written:
            advise(f"Some benchmark keys may remain. To delete them: `vaultdb del --prefix {prefix} --yes`", err=True)
    if as_json:
        output.print_json({**plan._asdict(), "workloads": rows})


def _figures(durations: CallLatencies, seconds: float) -> dict[str, Any]:
    """Return the figures of one report row, in the order of _HEADINGS."""
    found = {f"p{percent:g}_ms": durations.percentile_ms(percent) for percent in _PERCENTILES}
    return {
        "calls_per_s": round(durations.answered / seconds),
        **{name: round(ms, 3) for name, ms in found.items()},
        "longest_ms": round(durations.longest_ns / NS_PER_MS, 3),
        "failed": durations.failed.total(),
    }


def _finite(figures: dict[str, Any]) -> dict[str, Any]:
    """Replace NaN and infinity with None, because JSON cannot represent them."""
    return {name: figure if math.isfinite(figure) else None for name, figure in figures.items()}


def _line(name: str, *cells: object) -> str:
    return f"{name:<12}" + "".join(f"{_format_cell(cell):>10}" for cell in cells)


def _format_cell(cell: object) -> str:
    if isinstance(cell, float):
        return "-" if math.isnan(cell) else "∞" if math.isinf(cell) else f"{cell:,.2f}"
    return f"{cell:,}" if isinstance(cell, int) else str(cell)


def _warn_about_limits(workload: str, measured: BenchResult) -> None:
    failed = sum((durations.failed for durations in measured.kinds.values()), Counter[str]())
    if failed:
        codes = ", ".join(f"{count:,} {code}" for code, count in failed.most_common())
        click.echo(f"{workload}: some calls failed: {codes}.", err=True)
    if measured.processor > _CPU_BOUND_SHARE:
        click.echo(
            f"{workload}: the benchmark itself used {measured.processor:.0%} of a processor,"
 " so the cluster may be faster than shown."
 " Run several benchmarks in parallel to find out.", err=True,
        )  # fmt: skip


COMMANDS = (bench,)
