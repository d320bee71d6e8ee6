"""Runs a trading desk's workloads on three nodes with an archive, and reports how the costs change over time.

    python -m bench trading-day [--gigabytes 1 0.1] [--minutes 20] [--samples DIRECTORY] [--update PAGE]

There is one run for each size. It begins when the data has been loaded, compacted and archived. One Python client then
writes 2,000 keys with TTLs per second, places orders, takes locks, consumes and trims a tape, keeps two mirrors, reads
and scans. A wrong result ends the run.

The table leaves out the warm-up, which lasts until the history has discarded the loaded data, and compares the two
halves of the rest. The plot shows the whole run with the first size. TMPDIR needs eight times the data's size.
"""

from __future__ import annotations

import asyncio
import json
import random
import tempfile
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from time import monotonic
from typing import NamedTuple, TextIO

import psutil

from bench.harness import tables
from bench.harness.cluster import LocalCluster, wait_until
from bench.harness.results import plain_parser
from bench.perf import large_data
from bench.perf.archive import archiving, has_archived
from bench.perf.trading_day import report
from bench.perf.trading_day.desk import VALUE_BYTES, Desk
from bench.perf.trading_day.report import COLUMNS, Sample
from vaultdb import AsyncClient, Client, limits
from vaultdb.client import TEXT

_SAMPLES = 120
_FIRST_CHECK_MS = 1_800_000
_SETTINGS = {"api.cache_bytes": str(64 * limits.MIB)}
"""By default, the cache grows with the machine's memory, and might not fill up during the warm-up."""


class Usage(NamedTuple):
    """The resources used so far, by kind of process."""

    cpu_s: dict[str, float]
    written_mb: dict[str, float]
    memory_mb: dict[str, float]


def anonymous_mb(process: psutil.Process) -> float:
    """Return the process's proportional set size, without files and shared memory."""
    words = Path(f"/proc/{process.pid}/smaps_rollup").read_text().split()
    return int(words[words.index("Pss_Anon:") + 1]) * limits.KIB / 1e6


def usage(processes: Mapping[str, Sequence[psutil.Process]]) -> Usage:
    meters: list[Callable[[psutil.Process], float]] = [
        lambda process: sum(process.cpu_times()[:2]),
        # `write_bytes` would count a whole unit of the page cache, often 64 KiB, for each small record in the log.
        lambda process: process.io_counters().write_chars / 1e6,
        anonymous_mb,
    ]
    return Usage(*({name: sum(map(meter, group)) for name, group in processes.items()} for meter in meters))


async def record(cluster: LocalCluster, archiver_pid: int, keys: int, seconds: float, output: TextIO) -> None:
    """Run the desk, and write each sample as a line of JSON."""
    processes = defaultdict(list, {"archiver": [psutil.Process(archiver_pid)], "client": [psutil.Process()]})
    for node in range(cluster.nodes):
        for name, pid in cluster.pids(node).items():
            processes[name].append(psutil.Process(pid))
    loaded_revision = cluster.full_status(0)["storage"]["revision"]
    nodes = [f"{cluster.host}:{cluster.ports(node)['http']}" for node in range(cluster.nodes)]
    async with AsyncClient(nodes, codec=TEXT, timeout_s=120) as client:
        desk = Desk(client, keys)
        running, before, begun = asyncio.create_task(desk.run(seconds)), usage(processes), monotonic()
        while not running.done():
            await asyncio.wait([running], timeout=max(1, seconds / _SAMPLES))
            status, after = await asyncio.to_thread(lambda: (cluster.full_status(0), usage(processes)))
            sample = Sample(
                seconds=monotonic() - begun,
                is_warm=status["storage"]["history"]["oldest"] > loaded_revision,
                latencies_ms={name: [round(ms, 2) for ms in times] for name, times in desk.latencies.items()},
                cpu_s={name: after.cpu_s[name] - before.cpu_s[name] for name in processes},
                written_mb={name: after.written_mb[name] - before.written_mb[name] for name in report.WRITERS},
                memory_mb=after.memory_mb,
            )
            print(json.dumps(sample._asdict()), file=output, flush=True)
            desk.latencies.clear()
            before, begun = after, begun + sample.seconds
        await running


def fill_block_caches(cluster: LocalCluster, keys: int) -> None:
    """Read random keys on each node. The desk's own reads would take most of the run to fill RocksDB's cache."""
    for node in range(cluster.nodes):
        with Client(f"{cluster.host}:{cluster.ports(node)['http']}") as client:
            for _ in range(min(keys, 20_000) // 100):
                client.get_many(map(large_data.key_of, random.sample(range(keys), 100)))


def run(cluster: LocalCluster, gigabytes: float, seconds: float, path: Path) -> None:
    """Prepare a running cluster, and write the samples of a run to `path`."""
    keys = max(1, round(gigabytes * 1e9 / (len(large_data.key_of(0)) + VALUE_BYTES)))
    print(f"Loading and archiving {gigabytes:g} GB.", flush=True)
    large_data.load(cluster, keys, VALUE_BYTES)
    large_data.settle(cluster)
    with archiving(cluster, str(cluster.directory / "archive"), _FIRST_CHECK_MS) as archiver, path.open("w") as file:
        fill_block_caches(cluster, keys)
        print(f"Trading for {seconds / 60:g} minutes.", flush=True)
        asyncio.run(record(cluster, archiver.pid, keys, seconds, file))
        index = cluster.status(0)["commit_index"]
        wait_until(lambda: has_archived(cluster, index), "the archive has all writes", poll_ms=200)


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--gigabytes", type=float, nargs="+", default=[1, 0.1], metavar="N")
    parser.add_argument("--minutes", type=float, default=20, help="the length of each run")
    parser.add_argument("--samples", type=Path, metavar="DIRECTORY", help="where the samples and the plot are kept")
    parser.add_argument("--update", type=Path, metavar="PAGE", help="the page for the table; the plot goes beside it")
    options = parser.parse_args()
    if min(*options.gigabytes, options.minutes) <= 0:
        parser.error("sizes and minutes must be positive")
    if options.update and report.HEADING not in tables.sections(options.update.read_text(encoding="utf-8")):
        parser.error(f"{options.update} has no section {report.HEADING!r}")
    directory = options.samples or Path(tempfile.mkdtemp(prefix="trading-day-"))
    directory.mkdir(parents=True, exist_ok=True)
    runs = {}
    for gigabytes in options.gigabytes:
        path = directory / f"{gigabytes:g}GB.jsonl"
        with LocalCluster(3, settings=_SETTINGS) as cluster:
            run(cluster, gigabytes, 60 * options.minutes, path)
        runs[gigabytes] = [Sample(**json.loads(line)) for line in path.read_text().splitlines()]
    table = tables.table(COLUMNS, [row for size, samples in runs.items() for row in report.rows(size, samples)])
    plot = (options.update.parent if options.update else directory) / report.PLOT
    plot.write_text(report.plot(runs[options.gigabytes[0]]), encoding="utf-8")
    print(f"The samples are in {directory}, and the plot is {plot}.\n{table}")
    if options.update:
        tables.update(options.update, report.HEADING, table)
    return 0
