"""Measures the CPU time that the api process spends on one request, at one and at many connections.

    python -m bench api-cpu [--requests 20000] [--rounds 3] [--beside ../older]

It runs one node, so that only the api's own work is measured. Keep-alive clients request one small key again and again;
each sends its next request when it has the answer. With --beside, another checkout is measured in turns with this one,
so that changes in the machine's speed affect both. Each figure is the median of the rounds, in µs.
"""

from __future__ import annotations

import argparse
import statistics
from contextlib import ExitStack
from pathlib import Path

from bench.harness.cluster import ROOT, LocalCluster
from bench.load.player import play_once
from bench.perf.request_cost import CpuUsage

CONNECTIONS = (1, 32)
VALUE = b"x" * 100
_HEADERS = b"HTTP/1.1\r\nHost: 127.0.0.1\r\nUser-Agent: bench\r\nAccept: */*\r\n"


def _with_body(body: bytes) -> bytes:
    """Return the rest of an HTTP request after the method and path: version, headers and body."""
    return _HEADERS + b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


REQUESTS = {
    "redis get": b"*2\r\n$3\r\nGET\r\n$5\r\nbench\r\n",
    "redis set": b"*3\r\n$3\r\nSET\r\n$5\r\nbench\r\n$%d\r\n%b\r\n" % (len(VALUE), VALUE),
    "get stale": b"GET /key/bench?consistency=stale " + _HEADERS + b"\r\n",
    "get linearizable": b"GET /key/bench " + _HEADERS + b"\r\n",
    "put": b"PUT /key/bench " + _with_body(VALUE),
    "post": b"POST /key " + _with_body(b'{"bench": "%b"}' % VALUE),
    "increment": b"POST /key/count/increment " + _with_body(b'{"by": 1}'),
    "transaction": b"POST /txn " + _with_body(b'{"then": [{"put": "bench", "value": "%b"}]}' % VALUE),
}


def cpu_us(cluster: LocalCluster, request: bytes, requests: int, connections: int) -> float:
    """Return the CPU time of the api process per request, in µs."""
    pids = [cluster.pids(0)["api"]]
    before = CpuUsage.of(pids)
    protocol, port = ("redis", "native") if request.startswith(b"*") else ("http", "http")
    play_once(protocol, [request] * requests, [cluster.ports(0)[port]], connections=connections)
    return CpuUsage.of(pids).minus(before).cpu_us / requests


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--beside", type=Path, help="another checkout of VaultDB")
    options = parser.parse_args()
    programs = [ROOT, *([options.beside.resolve()] if options.beside else [])]
    with ExitStack() as stack:
        clusters = [stack.enter_context(LocalCluster(1, program=program)) for program in programs]
        for cluster in clusters:
            cluster.put(0, "bench", VALUE.decode())
        print(f"{'CPU µs of a request':28}" + "".join(f"{name:>12}" for name in ("this", "the other")[: len(clusters)]))
        for name, request in REQUESTS.items():
            for connections in CONNECTIONS:
                rounds = [
                    [cpu_us(cluster, request, options.requests, connections) for cluster in clusters]
                    for _ in range(options.rounds)
                ]
                medians = map(statistics.median, zip(*rounds, strict=True))
                print(f"{name:18}{connections:4} conn." + "".join(f"{median:12.1f}" for median in medians), flush=True)
    return 0
