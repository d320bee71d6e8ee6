"""Measures what the archiver costs, whether its memory grows, and how much is lost with all nodes and their disks.

    python -m bench archive [--seconds 5] [--turns 3] [--memory-seconds 60] [--losses 3] [--archive URL]

Three nodes take puts from 64 connections at full speed, in turns with and without an archiver. The load then continues
while the archiver's memory is sampled. Finally, all nodes and the archiver of a new cluster are killed under load, the
disks are deleted, and the restored revision is compared with the acknowledged ones. The archive is a temporary
directory, unless --archive names an object store, from which nothing is deleted afterwards.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import secrets
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

from bench.harness import results, tables
from bench.harness.cluster import TIMEOUT_MS, LocalCluster, kill_now, wait_until
from bench.load.dialects import HttpDialect, key_of
from bench.load.player import RequestTape, TapeRequest, compile_player
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.maintenance.archive import replay
from vaultdb.maintenance.archive.store import open_store
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms
from vaultdb.storage.snapshots.replay import NO_LIMIT

NODES = 3
CONNECTIONS = 64
RATIO_MIN = 0.9
"""The least share of the write rate that must remain while the archiver runs."""
GROWTH_MIB_MAX = 10
LOST_S_MAX = 3
COLUMNS = (
    "writes/s without archiver", "writes/s with archiver", "ratio", "archiver CPU (% of a core)",
    "archiver memory (MiB)", "memory growth (MiB)", "data loss window (s)",
)  # fmt: skip
"""The headings of the figures, in the order in which `measure` returns them."""


def has_archived(cluster: LocalCluster, index: int) -> bool:
    """Return whether the archive has passed a check, and extends beyond this log index."""
    report = (cluster.full_status(0)["consensus"]["archive"] or {}).get("report")
    return bool(report and report["check_ms"] and report["index"] > index)


@contextlib.contextmanager
def archiving(cluster: LocalCluster, location: str, within_ms: float = TIMEOUT_MS) -> Iterator[subprocess.Popen[bytes]]:
    """Run an archiver process during the block. The block begins once the archiver has caught up with the cluster's log
    and has reported a check of the archive.
    """
    index = cluster.status(0)["commit_index"]
    command = cluster.command("archive", "--set", f"backup.archive={location}", "--set", "logging.level=warning")
    with subprocess.Popen(command) as archiver:
        try:
            wait_until(lambda: has_archived(cluster, index), "the archiver has caught up", within_ms, poll_ms=200)
            yield archiver
        finally:
            archiver.terminate()


def ports_of(cluster: LocalCluster) -> list[int]:
    return [cluster.ports(node)["http"] for node in range(NODES)]


def measure_cost(tape: RequestTape, location: str, seconds: float, turns: int, memory_s: float) -> dict[str, float]:
    with LocalCluster(NODES) as cluster, ThreadPoolExecutor(1) as pool:
        without, beside, samples = [], [], []
        tape.play(ports_of(cluster), seconds)  # fills the keys
        for _ in range(turns):
            without.append(tape.play(ports_of(cluster), seconds).per_second)
            with archiving(cluster, location):
                beside.append(tape.play(ports_of(cluster), seconds).per_second)
        with archiving(cluster, location) as archiver:
            process = psutil.Process(archiver.pid)
            cpu_s, load = sum(process.cpu_times()[:2]), pool.submit(tape.play, ports_of(cluster), memory_s)
            while not load.done():
                samples.append(process.memory_info().rss / limits.MIB)
                sleep_ms(200)
            load.result()
            cpu_s = sum(process.cpu_times()[:2]) - cpu_s
    quarter = max(1, len(samples) // 4)
    return {
        "writes_per_s_without": statistics.median(without),
        "writes_per_s_with": statistics.median(beside),
        "ratio": statistics.median(beside) / statistics.median(without),
        "archiver_cpu_percent": 100 * cpu_s / memory_s,
        "archiver_mib_max": max(samples),
        "archiver_growth_mib": max(samples[-quarter:]) - max(samples[: 2 * quarter]),
    }


def measure_loss(tape: RequestTape, location: str, seconds: float) -> float:
    """Destroy a cluster and its archiver after `seconds` of load, restore from the archive, and return how many seconds
    of writes were lost. That is the time from the first acknowledged write that the archive lacks until the
    destruction.
    """
    acknowledged: list[tuple[int, int]] = []

    def load(ports: list[int]) -> None:
        with contextlib.suppress(OSError):  # the nodes die
            tape.play(ports, seconds + 5)

    with LocalCluster(NODES) as cluster, ThreadPoolExecutor(1) as pool, archiving(cluster, location) as archiver:
        pids = [cluster.pids(node) for node in range(NODES)]
        pool.submit(load, ports_of(cluster))
        deadline_ns = deadline_after_ms(seconds * 1000)
        while ms_until(deadline_ns) > 0:
            if (reply := cluster.put(0, "probe", "1")).status == 200:
                acknowledged.append((reply.json["revision"], monotonic_ns()))
            sleep_ms(10)
        archiver.kill()
        for node_pids in pids:
            kill_now(node_pids)
        lost_ns = monotonic_ns()
        for node in range(NODES):
            shutil.rmtree(cluster.directory / f"node{node}", ignore_errors=True)
    timeline = replay.choose_timeline(open_store(location), NO_LIMIT)
    with replay.replayed(timeline, NO_LIMIT, StorageSettings()) as (restored, _):
        revision = restored.position.revision
    return (lost_ns - next((at_ns for one, at_ns in acknowledged if one > revision), lost_ns)) / NS_PER_S


def measure(options: argparse.Namespace, directory: Path) -> dict[str, float]:
    chance, root = random.Random(options.seed), f"{options.archive or directory}/{secrets.token_hex(4)}"
    requests = [TapeRequest(0, HttpDialect().write([key_of(record)])) for record in range(100_000)]
    tape = RequestTape(compile_player(directory), "http", requests, connections=CONNECTIONS)
    figures = measure_cost(tape, f"{root}/cost", options.seconds, options.turns, options.memory_seconds)
    losses = [measure_loss(tape, f"{root}/{at}", options.seconds + chance.random()) for at in range(options.losses)]
    return figures | {"lost_s_max": max(losses, default=0.0)}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument(
        "--seconds", type=float, default=5, help="the length of one turn, and of the load before a loss"
    )
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--memory-seconds", type=float, default=60)
    parser.add_argument("--losses", type=int, default=3)
    parser.add_argument("--archive", metavar="URL")
    options = results.parse(parser)
    with tempfile.TemporaryDirectory(prefix="vdb") as directory:
        figures = measure(options, Path(directory))
    bounds = {"archiver_growth_mib": GROWTH_MIB_MAX, "lost_s_max": LOST_S_MAX}
    faults = [f"{name} is above {bound}" for name, bound in bounds.items() if figures[name] > bound]
    if figures["ratio"] < RATIO_MIN:
        faults.append(f"ratio is below {RATIO_MIN}")
    decimals = {"writes_per_s_without": 0, "writes_per_s_with": 0, "ratio": 2}
    cells = [f"{value:,.{decimals.get(name, 1)}f}" for name, value in figures.items()]
    print(tables.table(COLUMNS, [cells]))
    return results.report(results.CampaignResult(figures, faults, options.seed), options.json)
