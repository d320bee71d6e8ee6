"""Measures transactions through the Python client: bookings of one position, and transaction functions.

    python -m bench bookings [--nodes 5] [--seconds 2] [--rounds 3]

Each `transact` client is a process that reads a position, checks it, and writes it with a fill. The exit status is 0
only if no call fails, and every position equals its number of bookings.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import uuid
from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple

from bench.harness import tables
from bench.harness.cluster import ROOT, LocalCluster
from bench.harness.results import plain_parser
from vaultdb import Client

COLUMNS = ("workload", "per second", "slowest call (ms)", "errors")


class Workload(NamedTuple):
    name: str
    kind: str
    callers: int = 1
    clients: int = 1
    accounts: int = 1
    is_burst: bool = False


WORKLOADS = (
    Workload("`txn` on one position, 200 tasks", "tasks", 200),
    Workload("`txn` on one position, 32 threads", "threads", 32),
    Workload("`txn` on one position, a burst of 10,000", "tasks", 10_000, is_burst=True),
    Workload("`transact`, 8 clients on separate accounts", "transact", clients=8, accounts=8),
    Workload("`transact`, 8 clients on one account", "transact", clients=8),
)


class Round(NamedTuple):
    per_second: float
    slowest_s: float
    errors: list[str]


def measure(nodes: str, workload: Workload, seconds: float) -> Round:
    """Run the workload on new accounts."""
    prefix = uuid.uuid4().hex
    with ExitStack() as stack:
        pipes = []
        for number in range(workload.clients):
            arguments = nodes, f"{prefix}/{number % workload.accounts}", workload.kind, workload.callers, seconds
            process = subprocess.Popen(
                [sys.executable, "-P", ROOT / "bench/load/bookings.py", *map(str, arguments)],
                env=os.environ | {"PYTHONPATH": str(ROOT)}, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            )  # fmt: skip
            stack.enter_context(process)
            assert process.stdin is not None
            assert process.stdout is not None
            pipes.append((process.stdin, process.stdout))
        for _, output in pipes:
            output.readline()
        for start, _ in pipes:
            start.close()
        reports = [json.load(output) for _, output in pipes]
    booked, errors = sum(one["booked"] for one in reports), [error for one in reports for error in one["errors"]]
    with Client(nodes) as client:
        stored = sum(int(entry.value or 0) for entry in client.scan(f"position/{prefix}/"))
    if stored != booked:
        errors.append(f"{booked} fills were booked, but the positions total {stored}")
    return Round(booked / max(one["seconds"] for one in reports), max(one["slowest_s"] for one in reports), errors)


def summarize(name: str, current: Sequence[Round]) -> tuple[tuple[str, ...], list[str]]:
    """Return the row of a workload, and the reasons why it has failed."""
    rate = statistics.median(one.per_second for one in current)
    errors = [error for one in current for error in one.errors]
    slowest_ms = 1000 * max(one.slowest_s for one in current)
    row = name, f"{rate:,.0f}", f"{slowest_ms:,.0f}", str(len(errors))
    return row, [f"{name}: {fault}" for fault in errors[:3]]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="the duration of a round")
    parser.add_argument("--rounds", type=int, default=3, help="`transact` runs them as one long round")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    summaries = []
    with LocalCluster(arguments.nodes) as cluster:
        nodes = ",".join(f"{cluster.host}:{cluster.base_port + node}" for node in range(cluster.nodes))
        for workload in WORKLOADS:
            rounds = arguments.rounds if workload.kind != "transact" and not workload.is_burst else 1
            seconds = 0 if workload.is_burst else arguments.seconds * arguments.rounds / rounds
            summaries.append(summarize(workload.name, [measure(nodes, workload, seconds) for _ in range(rounds)]))
    print(tables.table(COLUMNS, [row for row, _ in summaries]))
    faults = [fault for _, some in summaries for fault in some]
    for fault in faults:
        print(f"WRONG: {fault}", file=sys.stderr)
    return 1 if faults else 0
