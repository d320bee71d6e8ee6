"""Measures the cost of encryption: HTTP with TLS, and CURVE between nodes, compared with a cluster without either.

    python -m bench encryption [--seconds 6] [--rounds 1]

Three clusters of three nodes run at the same time and are measured in turns, so that changes in the machine's speed
affect all of them. wrk generates the load on a follower. It keeps its connections open, and the time to open them
counts.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics

from bench.harness.encrypted import CURVE, TLS, EncryptedCluster
from bench.load import wrk
from bench.load.dialects import HttpDialect, key_of, value_of
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

NODES = 3
CLUSTERS: dict[str, dict[str, str]] = {"plain": {}, "TLS": TLS, "CURVE": CURVE}
KEYS = [key_of(record) for record in range(10_000)]
OPERATIONS = {
    "put": [HttpDialect().write([key]) for key in KEYS],
    "get linearizable": [HttpDialect().read(key) for key in KEYS],
    "get stale": [HttpDialect("stale").read(key) for key in KEYS],
}
CONNECTIONS = (1, 128)
_HANDSHAKES = 200


def connect_ms(cluster: EncryptedCluster, node: int) -> float:
    """Return the median time of a request on a new connection."""
    durations = []
    for _ in range(_HANDSHAKES):
        begun_ns = monotonic_ns()
        cluster.get(node, KEYS[0], "stale")
        durations.append((monotonic_ns() - begun_ns) / NS_PER_MS)
    return statistics.median(durations)


def measure(seconds: int, rounds: int) -> None:
    with contextlib.ExitStack() as running:
        clusters = {name: running.enter_context(EncryptedCluster(NODES, files)) for name, files in CLUSTERS.items()}
        followers = {name: (cluster.leader() + 1) % NODES for name, cluster in clusters.items()}
        for name, cluster in clusters.items():
            records = json.dumps({key: value_of(key) for key in KEYS}).encode()
            assert cluster.request(followers[name], "POST", "/key", records).status == 200
            print(f"a request on a connection of its own: {name:6} {connect_ms(cluster, followers[name]):.2f} ms")
        for operation, requests in OPERATIONS.items():
            for count in CONNECTIONS:
                found: dict[str, list[wrk.WrkResult]] = {name: [] for name in clusters}
                for _ in range(rounds):
                    for name, cluster in clusters.items():
                        scheme = "http" if cluster.trust is None else "https"
                        url = f"{scheme}://127.0.0.1:{cluster.base_port + followers[name]}"
                        found[name].append(wrk.measure(url, requests, count, seconds))
                for name, figures in found.items():
                    figure = wrk.median_of(figures)
                    print(
                        f"{operation:20} {count:4} connections  {name:6} {figure.per_second:9,.0f}/s"
                        f"  p50 {figure.p50_ms:6.2f} ms  p99 {figure.p99_ms:6.2f} ms  failed {figure.failed}",
                        flush=True,
                    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=6)
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    measure(options.seconds, options.rounds)
