"""Measures the latency of a cached read and a small write while one other client, the neighbour, sends large requests.

    python -m bench neighbours [--rows pipeline scan] [--peers] [--seconds 5] [--turns 2]
    python -m bench neighbours --compare COMMIT

Each store has one node and syncs every write. One process sends 500 reads per second, and another sends 50 writes. The
table shows the p99 of all turns, its ratio to the p99 without a neighbour, and the mean time that the neighbour takes
for one round of its work. Each row is also measured with Redis, or with etcd through its JSON gateway. Every reply is
checked, and a wrong one ends the run.
"""

from __future__ import annotations

import multiprocessing
import os
import random
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from time import monotonic, sleep
from typing import NamedTuple

from bench.harness import tables
from bench.harness.builds import PROGRAM, checkout
from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.harness.ports import free_ports
from bench.harness.results import percentile, plain_parser
from bench.perf.neighbours import workloads
from bench.perf.neighbours.connection import Address, Connection, Exchange
from bench.perf.neighbours.workloads import ROWS, Neighbour, Workload
from bench.perf.ycsb import systems

COLUMNS = ("neighbour", "read p99 (ms)", "write p99 (ms)", "round (ms)", "other store: read / write / round (ms)")
OURS = "VaultDB"
PEERS = ("Redis", "etcd")
_READS_PER_S, _WRITES_PER_S = 500, 50


class Times(NamedTuple):
    """The durations in one turn, in ms."""

    reads: list[float]
    writes: list[float]
    rounds: list[float]


def timed(request: Callable[[], None], schedule: Sequence[float]) -> Iterator[float]:
    """Make a request at each time in `schedule`, and yield its latency in ms.

    A request that falls due while the previous one is in flight is not sent, but counts as having waited for that
    reply. A stall is therefore weighted by its length.
    """
    answered = 0.0
    for due in schedule:
        sent = due
        if due >= answered:
            sleep(max(0.0, due - monotonic()))
            sent = monotonic()
            request()
            answered = monotonic()
        yield 1000 * (answered - sent)


def probe(address: Address, exchange: Exchange, per_s: int, start: float, seconds: float) -> list[float]:
    # The jitter keeps the requests out of phase with each other and with the server's timers.
    schedule = [start + (number + random.random() / 2) / per_s for number in range(round(seconds * per_s))]
    with closing(Connection(address)) as connection:
        connection.check(exchange)
        return list(timed(lambda: connection.check(exchange), schedule))


def rounds(neighbour: Neighbour, connection: Connection, start: float, seconds: float) -> list[float]:
    """Run the neighbour, and return the duration of each round in ms."""
    os.nice(10)  # On Linux, this affects only the calling thread.
    durations, due = [], start
    while due < start + seconds:
        sleep(max(0.0, due - monotonic()))
        begun = monotonic()
        neighbour.run(connection)
        durations.append(1000 * (monotonic() - begun))
        due = max(due + neighbour.interval_s, monotonic())
    return durations


def turn(workload: Workload, row: str, seconds: float, probes: Executor) -> Times:
    address = workload.tls_address if row.startswith("tls") else workload.address
    neighbour = workload.neighbours.get(row)
    with closing(Connection(neighbour.address if neighbour else workload.address)) as connection:
        if neighbour:
            neighbour.prepare(connection)
            seconds *= neighbour.turn_factor
        start = monotonic() + workloads.LEAD_MS / 1000
        reads = probes.submit(probe, address, workload.read, _READS_PER_S, start, seconds)
        writes = probes.submit(probe, address, workload.write, _WRITES_PER_S, start, seconds)
        with ThreadPoolExecutor(1) as thread:
            durations = thread.submit(rounds, neighbour, connection, start, seconds).result() if neighbour else []
        return Times(reads.result(), writes.result(), durations)


def baseline(row: str) -> str:
    return "tls-idle" if row.startswith("tls") else "idle"


def measure(
    stores: Mapping[str, Workload], rows: Sequence[str], seconds: float, turns: int
) -> dict[str, dict[str, list[Times]]]:
    """Return the turns by row and store. The stores alternate, so that a change in the machine's speed affects all."""
    found: dict[str, dict[str, list[Times]]] = defaultdict(lambda: defaultdict(list))
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as probes:
        for workload in stores.values():
            for address in {workload.address, workload.tls_address}:
                with closing(Connection(address)) as connection:
                    connection.check(*workload.load)
            turn(workload, "idle", 0.5, probes)  # This starts the probes' processes, and warms up the store.
        for row in [*ROWS] * turns:
            for name, workload in stores.items():
                if any(row in (chosen, baseline(chosen)) for chosen in rows if chosen in workload.neighbours):
                    times = turn(workload, row, seconds, probes)
                    found[row][name].append(times)
                    print(f"{row}, {name}: reads {_spread(times.reads)}; writes {_spread(times.writes)}", flush=True)
    return found


def _spread(times: list[float]) -> str:
    return f"p50 {statistics.median(times):.2f}, p99 {percentile(times, 0.99):.2f}, max {max(times):.1f} ms"


def summary(turns: Sequence[Times]) -> tuple[float, float, float]:
    """Return the p99 of all reads and of all writes, and the mean duration of a round, or 0 if there were none."""
    reads, writes, durations = (sorted(ms for times in kind for ms in times) for kind in zip(*turns, strict=True))
    return round(percentile(reads, 0.99), 2), round(percentile(writes, 0.99), 2), statistics.fmean(durations or [0])


def cells(found: Mapping[str, Mapping[str, Sequence[Times]]], row: str) -> list[str]:
    read, write, duration = summary(found[row][OURS])
    idle_read, idle_write, _ = summary(found[baseline(row)][OURS])
    others = []
    for name in sorted(found[row].keys() - {OURS}):
        figures = summary(found[row][name])
        others.append(f"{name}: {' / '.join(f'{ms:.1f}' for ms in figures if ms)}")
        if duration and name not in PEERS:
            others.append(f"throughput is now {figures[2] / duration:.2f} ×")
    ours = [f"{read:.2f}", f"{write:.2f}", "–"]
    if duration:
        ours = [
            f"{read:.2f} ({read / idle_read:.1f} ×)",
            f"{write:.2f} ({write / idle_write:.1f} ×)",
            f"{duration:.1f}",
        ]
    return [ROWS[row], *ours, "; ".join(others) or "–"]


def start_stores(
    stack: ExitStack, programs: Mapping[str, Path], peers: Sequence[str], *, has_tls: bool
) -> dict[str, Workload]:
    """Start VaultDB from each source tree in `programs`, and the peers. `stack` stops them."""
    stores = {}
    for name, program in programs.items():
        secure = plain = stack.enter_context(LocalCluster(1, program=program))
        if has_tls:
            settings = {"security.tokens": "false"}
            secure = stack.enter_context(LocalCluster(1, program=program, settings=settings, is_secure=True))
        http, resp = (Address(plain.ports(0)[kind]) for kind in ("http", "native"))
        stores[name] = workloads.vaultdb(http, resp, Address(secure.ports(0)["http"], has_tls))
    if "Redis" in peers:
        tls = Address(free_ports(1), is_tls=True)
        files = {"tls-cert-file": secure.keys / "node0.crt", "tls-key-file": secure.keys / "node0.key"}
        options = {"tls-port": tls.port, "tls-auth-clients": "no", **files} if has_tls else {}
        address = Address(stack.enter_context(systems.redis(options)).ports["redis"][0])
        stores["Redis"] = workloads.redis(address, tls if has_tls else address)
    if "etcd" in peers:
        stores["etcd"] = workloads.etcd(Address(stack.enter_context(EtcdCluster(1)).http_address(0)[1]))
    return stores


def _unsupported_rows(program: Path) -> Iterator[str]:
    """Yield the rows whose requests an earlier version refuses."""
    if not (program / "vaultdb/btree").exists():
        yield "lrange"
    if "LARGE_TXN" not in (program / "vaultdb/limits.py").read_text(encoding="utf-8"):
        yield from ("largest-commit", "contended-script")


def main() -> int:
    parser = plain_parser(__doc__)
    rows = [row for row in ROWS if row != baseline(row)]
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows, help="default: all")
    parser.add_argument("--peers", nargs="*", choices=PEERS, default=PEERS, help="without a name, only VaultDB runs")
    parser.add_argument("--compare", metavar="COMMIT", help="another version of VaultDB, instead of Redis and etcd")
    parser.add_argument("--seconds", type=float, default=5, help="the length of one turn")
    parser.add_argument("--turns", type=int, default=2)
    options = parser.parse_args()
    if options.seconds < 0.1 or options.turns < 1:
        parser.error("there must be at least one turn of at least 0.1 seconds")
    with tempfile.TemporaryDirectory(prefix="vdb") as directory, ExitStack() as stack:
        programs = {OURS: PROGRAM}
        if options.compare:
            programs[options.compare] = checkout(options.compare, Path(directory, "other"))
        stores = start_stores(stack, programs, () if options.compare else options.peers, has_tls="tls" in options.rows)
        if options.compare:
            for row in _unsupported_rows(programs[options.compare]):
                del stores[options.compare].neighbours[row]
        found = measure(stores, options.rows, options.seconds, options.turns)
    print(tables.table(COLUMNS, [cells(found, row) for row in found]))
    return 0
