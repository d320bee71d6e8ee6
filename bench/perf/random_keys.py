"""Measures GETs and SETs of random keys over Redis' protocol, on all nodes at once, beside writes.

    python -m bench random-keys [--nodes 5] [--keys 100000] [--rounds 5] [--requests 300000]

Each node gets 16 connections, with 16 requests pipelined on each. Reads are stale. Meanwhile 200 of the keys are
written per second, in batches of 100. Each line has the rate of all nodes together, and the CPU time that each kind of
process spent on one request. Unlike the rate, that time depends little on what else the machine does.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import statistics
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

import psutil

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.load.dialects import RespDialect, redis_command
from bench.load.player import play_once
from bench.perf.request_cost import CpuUsage

COLUMNS = ("command", "keys", "requests/s", "api CPU (µs)", "consensus CPU (µs)", "storage CPU (µs)", "memory (MB)")
VALUE = "x" * 100
WRITTEN_AT_ONCE = 100
WRITES_EVERY_S = 0.5
_CONNECTIONS = 16
"""The number of connections to each node."""
_PIPELINED = 16
_PROCESSES = ("api", "consensus", "storage")
_KEYS_AT_ONCE = 500


def key(number: int) -> str:
    return f"key:{number:012d}"


def _mset(numbers: Iterable[int]) -> bytes:
    return redis_command("MSET", *(word for number in numbers for word in (key(number), VALUE)))


class RandomKeysBenchmark:
    """Measures a running cluster that has `keys` keys."""

    def __init__(self, cluster: LocalCluster, keys: int) -> None:
        self._cluster, self._keys = cluster, keys
        self._ports = [cluster.ports(node)["native"] for node in range(cluster.nodes)]
        pids = [cluster.pids(node) for node in range(cluster.nodes)]
        self._pids = {name: [of[name] for of in pids] for name in _PROCESSES}

    def load(self) -> None:
        """Write all keys, and read each once at every node to fill its caches."""
        groups = [range(at, min(at + _KEYS_AT_ONCE, self._keys)) for at in range(0, self._keys, _KEYS_AT_ONCE)]
        play_once("redis", map(_mset, groups), [self._ports[self._cluster.leader()]], connections=1)
        for port in self._ports:
            play_once("redis", (redis_command("MGET", *map(key, group)) for group in groups), [port], connections=1)

    def run(self, command: str, requests: int) -> tuple[float, dict[str, float]]:
        """Send `requests` of the command "get" or "set" to each node.

        Returns the requests per second of all nodes together, and the CPU time per request in µs, by process.
        """
        total = requests * len(self._ports)
        value = [VALUE] if command == "set" else []
        prepared = [redis_command(command.upper(), key(random.randrange(self._keys)), *value) for _ in range(total)]
        connections, stale = _CONNECTIONS * len(self._ports), RespDialect("stale").greeting
        with self._background_writes():
            before = {name: CpuUsage.of(pids) for name, pids in self._pids.items()}
            rate = play_once(
                "redis", prepared, self._ports, connections=connections, pipeline=_PIPELINED, greeting=stale
            )
            spent = {name: CpuUsage.of(pids).minus(before[name]).cpu_us / total for name, pids in self._pids.items()}
        return rate, spent

    def memory_bytes(self) -> int:
        pids = [pid for node in range(self._cluster.nodes) for pid in self._cluster.pids(node).values()]
        return sum(psutil.Process(pid).memory_full_info().pss for pid in pids)

    @contextlib.contextmanager
    def _background_writes(self) -> Iterator[None]:
        """Overwrite random keys in a separate thread during the block, which invalidates cached values."""
        stopping = threading.Event()

        def write() -> None:
            while not stopping.wait(WRITES_EVERY_S):
                numbers = [random.randrange(self._keys) for _ in range(WRITTEN_AT_ONCE)]
                play_once("redis", [_mset(numbers)], self._ports[:1], connections=1)

        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(write)
            try:
                yield
            finally:
                stopping.set()
            writing.result()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=300_000, help="To each node, in each round.")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.FIELD=VALUE", help="A setting.")
    options = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in options.set)
    with LocalCluster(options.nodes, settings=settings) as cluster:
        measurement = RandomKeysBenchmark(cluster, options.keys)
        measurement.load()
        print(tables.table(COLUMNS), flush=True)
        for command, requests in (("get", options.requests), ("set", options.requests // 10)):
            found = [measurement.run(command, requests) for _ in range(options.rounds)]
            rate = statistics.median([rate for rate, _ in found])
            costs = [f"{statistics.median(spent[name] for _, spent in found):.1f}" for name in _PROCESSES]
            title, memory = "stale `GET`" if command == "get" else "`SET`", f"{measurement.memory_bytes() / 1e6:,.0f}"
            print(tables.row((title, f"{options.keys:,}", f"{rate:,.0f}", *costs, memory)), flush=True)
    return 0
