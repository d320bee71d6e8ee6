"""Measures the CPU time per request of each process at full load, and calculates the rates of five separate hosts.

    python -m bench capacity [--seconds N]

Each time is divided by the requests of the whole cluster. The calculated rate is that at which the busiest process
would fill one core. It ignores the network and the disks, and assumes that batches keep their size.
`python -m bench promises --comparison` prints the same table from the loads of the promises.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping

from bench.faults.process_kills import PROCESSES
from bench.harness import tables
from bench.harness.results import plain_parser
from bench.perf.ycsb.rows import HTTP_READS, HTTP_WRITES, PIPELINED_READS, PIPELINED_WRITES, YcsbRow
from bench.promises.speed import Measurement, loaded_cluster

COLUMNS = (
    "load",
    *(f"{role}: {' / '.join(PROCESSES)} (µs)" for role in ("leader", "follower")),
    "measured on one machine (requests/s)",
    "calculated for five hosts (requests/s)",
)
_LOADS = {
    HTTP_WRITES: "HTTP writes, 256 connections to the leader",
    PIPELINED_WRITES: "Redis writes, 64 pipelines of 16",
    HTTP_READS: "HTTP reads, 64 connections",
    PIPELINED_READS: "Redis reads, 64 pipelines of 16",
}


def table(measured: Mapping[YcsbRow, Measurement]) -> str:
    return tables.table(COLUMNS, [(title, *_cells(measured.get(load))) for load, title in _LOADS.items()])


def _cells(measurement: Measurement | None) -> list[str]:
    if measurement is None:
        return ["–"] * len(COLUMNS[1:])
    leader_us, *followers_us = measurement.cpu_us
    follower_us = [statistics.mean(process) for process in zip(*followers_us, strict=True)]
    calculated = float(f"{1e6 / max(leader_us + follower_us):.2g}")
    times = (" / ".join(f"{time_us:.1f}" for time_us in role) for role in (leader_us, follower_us))
    return [*times, f"{int(measurement.played.per_second):,}", f"{calculated:,.0f}"]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=0.0, help="of each load; default: as in the promises")
    seconds = parser.parse_args().seconds
    with loaded_cluster() as loaded:
        print(table({load: loaded.measure(load, seconds=seconds) for load in _LOADS}))
    return 0
