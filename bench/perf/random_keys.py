"""Measures GETs and SETs of random keys over Redis' protocol, on all nodes at once, beside writes.

    python -m bench random-keys [--nodes 5] [--keys 100000] [--rounds 5] [--requests 300000] [--program DIR]

`redis-benchmark` runs beside each node, with 16 connections and 16 requests pipelined on each. Meanwhile 200 of the
keys are written per second, in batches of 100. Each line has the rate of all nodes together, and the processor time
that the api and storage processes spent on one request. Unlike rates, it depends little on what else the machine does.
"""

from __future__ import annotations

import argparse
import random
import socket
import statistics
import subprocess
import threading
from pathlib import Path

import psutil

from bench.harness.cluster import ROOT, LocalCluster
from bench.perf.request_cost import CpuUsage
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

VALUE = b"x" * 100
WRITTEN_AT_ONCE = 100
WRITES_EVERY_S = 0.5
_CONNECTIONS = 16
_PIPELINED = 16
_STALE = "2"
"""The number of the Redis database that serves stale reads."""
_KEYS_AT_ONCE = 500


def key(number: int) -> bytes:
    """Returns a key as redis-benchmark names it."""
    return b"key:%012d" % number


class BulkClient:
    """A minimal Redis client for MSET and MGET."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._socket = socket.create_connection(address, timeout=60)
        self._answers = self._socket.makefile("rb")

    def set(self, keys: list[bytes]) -> None:
        self._send([b"MSET", *[part for name in keys for part in (name, VALUE)]])
        answer = self._answers.readline()
        assert answer == b"+OK\r\n", answer

    def get(self, keys: list[bytes]) -> None:
        self._send([b"MGET", *keys])
        answer = self._answers.readline()
        assert answer == b"*%d\r\n" % len(keys), answer
        self._answers.read(len(keys) * len(b"$%d\r\n%b\r\n" % (len(VALUE), VALUE)))

    def _send(self, parts: list[bytes]) -> None:
        self._socket.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts))

    def close(self) -> None:
        self._answers.close()
        self._socket.close()


class RandomKeysBenchmark:
    """Measures a running cluster that has `keys` keys."""

    def __init__(self, cluster: LocalCluster, keys: int) -> None:
        self._cluster, self._keys = cluster, keys
        self._addresses = [(cluster.host, cluster.ports(node)["native"]) for node in range(cluster.nodes)]
        pids = [cluster.pids(node) for node in range(cluster.nodes)]
        self._pids = {name: [of[name] for of in pids] for name in ("api", "consensus", "storage")}

    def load(self) -> None:
        """Writes all keys, and reads each once at every node."""
        clients = [BulkClient(address) for address in self._addresses]
        for action in (clients[self._cluster.leader()].set, *[client.get for client in clients]):
            for first in range(0, self._keys, _KEYS_AT_ONCE):
                action([key(number) for number in range(first, min(first + _KEYS_AT_ONCE, self._keys))])
        for client in clients:
            client.close()

    def run(self, command: str, requests: int) -> tuple[float, dict[str, float]]:
        """Sends `requests` to each node. Returns the rate of all, and the processor time of one in µs by process."""
        stopping = threading.Event()
        writing = threading.Thread(target=self._write, args=(stopping,))
        writing.start()
        before, begun_ns = {name: CpuUsage.of(pids) for name, pids in self._pids.items()}, monotonic_ns()
        load = ["-t", command, "-r", str(self._keys), "-n", str(requests), "-d", str(len(VALUE))]
        load += ["-P", str(_PIPELINED), "-c", str(_CONNECTIONS), "--dbnum", _STALE, "-q"]
        benchmarks = [
            subprocess.Popen(["redis-benchmark", "-h", host, "-p", str(port), *load], stdout=subprocess.DEVNULL)
            for host, port in self._addresses
        ]
        failures = [benchmark.wait() for benchmark in benchmarks]
        assert not any(failures), "redis-benchmark failed"
        total, seconds = requests * len(benchmarks), (monotonic_ns() - begun_ns) / NS_PER_S
        spent = {name: CpuUsage.of(pids).minus(before[name]).cpu_us / total for name, pids in self._pids.items()}
        stopping.set()
        writing.join()
        return total / seconds, spent

    def memory_bytes(self) -> int:
        pids = [pid for node in range(self._cluster.nodes) for pid in self._cluster.pids(node).values()]
        return sum(psutil.Process(pid).memory_full_info().pss for pid in pids)

    def _write(self, stopping: threading.Event) -> None:
        writer = BulkClient(self._addresses[0])
        while not stopping.wait(WRITES_EVERY_S):
            writer.set([key(random.randrange(self._keys)) for _ in range(WRITTEN_AT_ONCE)])
        writer.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=300_000, help="To each node, in each round.")
    parser.add_argument("--program", type=Path, default=ROOT, help="The checkout that runs.")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.FIELD=VALUE", help="A setting.")
    options = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in options.set)
    with LocalCluster(options.nodes, settings=settings, program=options.program.resolve()) as cluster:
        measurement = RandomKeysBenchmark(cluster, options.keys)
        measurement.load()
        for command, requests in (("get", options.requests), ("set", options.requests // 10)):
            found = [measurement.run(command, requests) for _ in range(options.rounds)]
            rate = statistics.median([rate for rate, _ in found])
            spent = {
                name: statistics.median([spent[name] for _, spent in found]) for name in ("api", "consensus", "storage")
            }
            costs = ", ".join(f"{name} {us:.1f} us" for name, us in spent.items())
            print(f"{command}: {rate:,.0f}/s of {options.keys:,} keys; processor time of one: {costs}", flush=True)
            print(f"memory of all nodes (sum of PSS): {measurement.memory_bytes() / 1e6:,.0f} MB", flush=True)
    return 0
