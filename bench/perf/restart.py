"""Measures how long a node with many keys takes from its start until it serves, after a clean stop and after kill -9.

    python -m bench restart [--keys 1000000] [--rounds 5]

Three nodes are loaded through consensus, in random order. Then one of them is stopped and started again, and
immediately asked for a key: with a stale read, which it answers alone, and with a linearizable read, for which it must
have caught up.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import random
import signal
import statistics
from collections.abc import Callable

import psutil

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from vaultdb import config
from vaultdb.cluster.launcher import control
from vaultdb.config import Config
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

COLUMNS = ("start after", "median, ms", "worst, ms")
"""The headings of the summary table, which shows the time from a start until the first linearizable read."""
_NODE = 2
_IN_ONE_WRITE = 5_000
_VALUE = "x" * 100
_POLL_MS = 2
_STOPS_WITHIN_S = 30.0
_STARTS_WITHIN_MS = 30_000


def load(cluster: LocalCluster, keys: int) -> None:
    numbers = list(range(keys))
    random.Random(1).shuffle(numbers)
    for at in range(0, keys, _IN_ONE_WRITE):
        pairs = {f"key-{number:09d}": _VALUE for number in numbers[at : at + _IN_ONE_WRITE]}
        status = cluster.request(0, "POST", "/key", json.dumps(pairs).encode(), timeout_s=60.0).status
        assert status == 200, f"the load was answered with {status}"
    cluster.digests(within_ms=120_000)


def stop_cleanly(cluster: LocalCluster) -> None:
    pids = cluster.pids(_NODE)
    running = [psutil.Process(pid) for pid in pids.values()]
    os.kill(pids["supervisor"], signal.SIGTERM)
    _, left = psutil.wait_procs(running, timeout=_STOPS_WITHIN_S)
    assert not left, f"{left} did not stop"


def start_ms(cluster: LocalCluster, configuration: Config, node: int = _NODE) -> tuple[float, float]:
    """Return the times in ms from the start of the node to its first stale read, and to its first linearizable one."""
    begun_ns = monotonic_ns()
    control.send_command(configuration, "restart", node=f"node{node}", timeout_ms=_STARTS_WITHIN_MS)
    stale = _until(lambda: cluster.get(node, "key-000000001", "stale"), begun_ns)
    linearizable = _until(lambda: cluster.get(node, "key-000000002"), begun_ns)
    return stale, linearizable


def _until(reads: Callable[[], str | None], begun_ns: int) -> float:
    while True:
        with contextlib.suppress(Unavailable, Unknown):
            if reads() == _VALUE:
                return (monotonic_ns() - begun_ns) / NS_PER_MS
        sleep_ms(_POLL_MS)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    with LocalCluster(3) as cluster:
        load(cluster, arguments.keys)
        configuration = config.load(cluster.config_path, environment={})
        print(f"{arguments.keys:,} keys, values of {len(_VALUE)} bytes")
        summary = []
        for way in ("a clean stop", "kill -9"):
            found = []
            for _ in range(arguments.rounds):
                if way == "kill -9":
                    cluster.kill(_NODE)
                else:
                    stop_cleanly(cluster)
                found.append(start_ms(cluster, configuration))
            for name, times in zip(("stale", "linearizable"), zip(*found, strict=True), strict=True):
                median = statistics.median(times)
                print(f"after {way:12} first {name:12} read: median {median:5.0f} ms, worst {max(times):5.0f} ms")
            times = tuple(linearizable for _, linearizable in found)
            summary.append((way, f"{statistics.median(times):.0f}", f"{max(times):.0f}"))
        cluster.digests()
    print(tables.table(COLUMNS, summary))
    return 0
