"""Measures the CPU time per request of each process at full load, and calculates the rates of five separate hosts.

    python -m bench capacity [--seconds 6]

Each time is divided by the requests of the whole cluster. The calculated rate is that at which the busiest process
would fill one core. It ignores the network and the disks, and assumes that batches keep their size.
"""

from __future__ import annotations

import statistics

from bench.faults.process_kills import PROCESSES
from bench.harness import tables
from bench.harness.results import plain_parser
from bench.perf.request_cost import CpuUsage
from bench.perf.ycsb.rows import HTTP, HTTP_LEADER, PUT, REDIS_PIPELINED, ClientSetup
from bench.promises.speed import READS, LoadedCluster, loaded_cluster

COLUMNS = (
    "load",
    *(f"{role}: {' / '.join(PROCESSES)} (µs)" for role in ("leader", "follower")),
    "measured on one machine (requests/s)",
    "calculated for five hosts (requests/s)",
)
_LOADS = {
    "HTTP writes, 256 connections to the leader": (HTTP_LEADER, PUT),
    "Redis writes, 64 pipelines of 16": (REDIS_PIPELINED, PUT),
    "HTTP reads, 64 connections": (HTTP, READS),
    "Redis reads, 64 pipelines of 16": (REDIS_PIPELINED, READS),
}


def measure(loaded: LoadedCluster, setup: ClientSetup, workload: str, seconds: float) -> list[str]:
    """Return the figures of one row."""
    cluster, tape = loaded.cluster, loaded.tape(setup, workload)
    leader, followers = cluster.pids(cluster.leader()), [cluster.pids(node) for node in loaded.followers()]
    before = {pid: CpuUsage.of([pid]) for pids in (leader, *followers) for pid in pids.values()}
    played = loaded.play(setup, tape, seconds)
    loaded.applied_revision()
    cost_us = {pid: CpuUsage.of([pid]).minus(usage).cpu_us / played.answers for pid, usage in before.items()}
    leader_us = [cost_us[leader[name]] for name in PROCESSES]
    follower_us = [statistics.mean(cost_us[pids[name]] for pids in followers) for name in PROCESSES]
    calculated = float(f"{1e6 / max(leader_us + follower_us):.2g}")
    times = (" / ".join(f"{time_us:.1f}" for time_us in role) for role in (leader_us, follower_us))
    return [*times, f"{played.per_second:,.0f}", f"{calculated:,.0f}"]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=6.0, help="of each load")
    seconds = parser.parse_args().seconds
    with loaded_cluster() as loaded:
        print(tables.table(COLUMNS), flush=True)
        for title, (setup, workload) in _LOADS.items():
            print(tables.row([title, *measure(loaded, setup, workload, seconds)]), flush=True)
    return 0
