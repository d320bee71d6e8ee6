"""Compares the rate of writes with and without `ack=queued`.

    python -m bench queued-writes [--connections 1 8 64 256] [--rounds 3] [--seconds 3] [--collect-ms 50]

Each connection sends `POST /key` with one random key to the leader, and waits for the reply before it sends the next.
The two modes are measured in turns, so that changes in the machine's speed affect both. Each figure is the median of
the rounds.
"""

from __future__ import annotations

import json
import random
import statistics
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.load.dialects import http_request, key_of, value_of
from bench.load.player import PlayResult, RequestTape, TapeRequest, compile_player

COLUMNS = ("connections", "committed writes/s", "latency (ms)", "queued writes/s", "latency (ms)", "ratio")
_PATHS = ("/key", "/key?ack=queued")


def measure(
    cluster: LocalCluster, player: Path, *, connections: int, keys: int, rounds: int, seconds: float
) -> list[str]:
    """Return one row of the table. Raises OSError if a request fails."""
    bodies = [json.dumps({key: value_of(key)}) for key in map(key_of, range(keys))]
    committed: list[PlayResult] = []
    queued: list[PlayResult] = []
    modes = []
    for path, results in zip(_PATHS, (committed, queued), strict=True):
        requests = (TapeRequest(0, http_request("POST", path, body)) for body in bodies)
        modes.append((RequestTape(player, "http", requests, connections=connections), results))
    for _ in range(rounds):
        for tape, results in modes:
            leader = cluster.leader()
            result = tape.play([cluster.ports(leader)["http"]], seconds, begin=random.random())
            if result.faults:
                raise OSError(result.faults[0])
            results.append(result)
            # Wait until every node has applied these writes, so that they do not slow down the next measurement.
            for node in range(cluster.nodes):
                cluster.put(node, "applied", "")
        modes.reverse()
    slow, fast = (statistics.median(result.per_second for result in results) for results in (committed, queued))
    return [str(connections), *_cells(committed), *_cells(queued), f"{fast / slow:.2f}"]


def _cells(results: list[PlayResult]) -> tuple[str, str]:
    figures = [(result.per_second, result.kinds[0].p50_ms, result.kinds[0].p99_ms) for result in results]
    rate, p50_ms, p99_ms = map(statistics.median, zip(*figures, strict=True))
    return f"{rate:,.0f}", f"{p50_ms:.2f} / {p99_ms:.1f}"


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--connections", type=int, nargs="+", default=[1, 8, 64, 256])
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="For each mode, in each round.")
    parser.add_argument("--collect-ms", type=int, help="How long queued writes are collected (raft.queued_collect_ms).")
    options = parser.parse_args()
    settings = {} if options.collect_ms is None else {"raft.queued_collect_ms": str(options.collect_ms)}
    with (
        TemporaryDirectory(prefix="vdb") as directory,
        LocalCluster(options.nodes, settings=settings) as cluster,
    ):
        player = compile_player(Path(directory))
        print(tables.table(COLUMNS), flush=True)
        for count in options.connections:
            row = measure(
                cluster, player, connections=count, keys=options.keys, rounds=options.rounds, seconds=options.seconds
            )
            if settings:
                row[0] += f" (collected for {options.collect_ms} ms)"
            print(tables.row(row), flush=True)
    return 0
