"""Measures the latency of a cached read and a small write while one other client, the neighbour, sends large requests.

    python -m bench neighbours [--rows pipeline scan] [--peers] [--seconds 5] [--turns 2]

Each store has one node and syncs every write. One process sends 500 reads per second, and another sends 50 writes. The
table shows the p99 of all turns, and the mean time that the neighbour takes for one round of its work. Each row is also
measured with Redis, or with etcd through its JSON gateway. Every reply is checked, and a wrong one ends the run.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import selectors
import statistics
from collections import defaultdict
from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing
from time import monotonic, sleep
from typing import NamedTuple

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.harness.ports import free_ports
from bench.harness.results import percentile, plain_parser
from bench.load.paced import schedule
from bench.perf.neighbours import workloads
from bench.perf.neighbours.connection import Address, Connection, Exchange
from bench.perf.neighbours.workloads import ROWS, Neighbour, Workload
from bench.perf.ycsb import systems
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

COLUMNS = ("neighbour", "store", "read p99 (ms)", "write p99 (ms)", "round (ms)")
OURS = "VaultDB"
PEERS = ("Redis", "etcd")
_READS_PER_S, _WRITES_PER_S = 500, 50


class Times(NamedTuple):
    """The durations in one turn, in ms."""

    reads: list[float]
    writes: list[float]
    rounds: list[float]


async def timed(request: Callable[[], None], due_times: AsyncIterable[tuple[int, int]]) -> list[float]:
    """Make a request at each time of a schedule, and return the latencies in ms.

    A request that falls due while the previous one is in flight is not sent, but counts as having waited for that
    reply. A stall is therefore weighted by its length.
    """
    latencies, answered_ns = [], 0
    async for _, due_ns in due_times:
        sent_ns = due_ns
        if due_ns >= answered_ns:
            sent_ns = monotonic_ns()
            request()
            answered_ns = monotonic_ns()
        latencies.append((answered_ns - sent_ns) / NS_PER_MS)
    return latencies


def probe(address: Address, exchange: Exchange, per_s: int, start: float, seconds: float) -> list[float]:
    # The default selector rounds each wait up to whole milliseconds, which is half the time between two reads.
    runner = asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector()))
    with closing(Connection(address)) as connection, runner:
        connection.check(exchange)
        sleep(max(0.0, start - monotonic()))
        return runner.run(timed(lambda: connection.check(exchange), schedule(per_s, seconds, jitter=0.5)))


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
                    print(f"{row}, {name}: {' '.join(cells([times]))}", flush=True)
    return found


def cells(turns: Sequence[Times]) -> list[str]:
    """Return the p99 of all reads and of all writes, and the mean duration of a round."""
    reads, writes, durations = ([ms for times in kind for ms in times] for kind in zip(*turns, strict=True))
    mean = f"{statistics.fmean(durations):,.1f}" if durations else ""
    return [f"{percentile(reads, 0.99):,.1f}", f"{percentile(writes, 0.99):,.1f}", mean]


def start_stores(stack: ExitStack, peers: Sequence[str], *, has_tls: bool) -> dict[str, Workload]:
    """Start VaultDB and the peers. `stack` stops them."""
    secure = plain = stack.enter_context(LocalCluster(1))
    if has_tls:
        secure = stack.enter_context(LocalCluster(1, settings={"security.tokens": "false"}, is_secure=True))
    http, resp = (Address(plain.ports(0)[kind]) for kind in ("http", "native"))
    stores = {OURS: workloads.vaultdb(http, resp, Address(secure.ports(0)["http"], has_tls))}
    if "Redis" in peers:
        tls = Address(free_ports(1), is_tls=True)
        files = {"tls-cert-file": secure.keys / "node0.crt", "tls-key-file": secure.keys / "node0.key"}
        options = {"tls-port": tls.port, "tls-auth-clients": "no", **files} if has_tls else {}
        address = Address(stack.enter_context(systems.redis(options)).ports["redis"][0])
        stores["Redis"] = workloads.redis(address, tls if has_tls else address)
    if "etcd" in peers:
        stores["etcd"] = workloads.etcd(Address(stack.enter_context(EtcdCluster(1)).http_address(0)[1]))
    return stores


def main() -> int:
    parser = plain_parser(__doc__)
    rows = [row for row in ROWS if row != baseline(row)]
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows, help="default: all")
    parser.add_argument("--peers", nargs="*", choices=PEERS, default=PEERS, help="without a name, only VaultDB runs")
    parser.add_argument("--seconds", type=float, default=5, help="the length of one turn")
    parser.add_argument("--turns", type=int, default=2)
    options = parser.parse_args()
    if options.seconds < 0.1 or options.turns < 1:
        parser.error("there must be at least one turn of at least 0.1 seconds")
    with ExitStack() as stack:
        stores = start_stores(stack, options.peers, has_tls="tls" in options.rows)
        found = measure(stores, options.rows, options.seconds, options.turns)
    lines = [
        [ROWS[row] if name == OURS else "", name, *cells(found[row][name])] for row in found for name in found[row]
    ]
    print(tables.table(COLUMNS, lines))
    return 0
