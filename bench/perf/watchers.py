"""Measures what watches cost writers: put throughput of a real cluster with and without them, and memory per watch.

    python -m bench watchers [--watchers 2000] [--seconds 10]

Separate processes hold the watches. On a machine with few cores they compete with the nodes, so the figure includes
their own cost. Phases alternate, so that a slow minute of the machine does not count as a cost of watches.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import resource
import subprocess
import sys
from collections.abc import Iterator

import psutil

from bench.harness.cluster import ROOT, LocalCluster, wait_until
from bench.load.sse import SseWatch
from vaultdb.client.http import Connection
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns, ms_until

WRITERS = 16
READERS = 2
"""The number of processes that hold the watches."""
_OPEN_AT_ONCE = 50


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--watchers", type=int, default=2_000, help="all on one node")
    parser.add_argument("--seconds", type=float, default=10.0, help="of each phase")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--matching", type=float, default=1.0, help="part of the watches that see the writes")
    parser.add_argument("--hold", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.hold is not None:
        asyncio.run(_hold(options.port, options.hold, options.matching))
        return 0
    with LocalCluster(options.nodes) as cluster:
        _measure(cluster, options)
    return 0


def _measure(cluster: LocalCluster, options: argparse.Namespace) -> None:
    node = (cluster.leader() + 1) % options.nodes
    port = cluster.base_port + node
    api = psutil.Process(cluster.pids(node)["api"])
    print(f"{options.nodes} nodes, {WRITERS} writers and all watches on node{node}, a follower", flush=True)
    each = 0.0
    without: list[float] = []
    with_watches: list[float] = []
    asyncio.run(_put(port, 2.0))
    for number in range(options.rounds):
        without.append(asyncio.run(_put(port, options.seconds)))
        idle_bytes = api.memory_full_info().uss
        with _watchers(port, options) as readers:
            _wait_for(cluster, node, options.watchers)
            held_bytes = api.memory_full_info().uss
            with_watches.append(asyncio.run(_put(port, options.seconds)))
            busy_bytes = api.memory_full_info().uss
            seen = _collect_counts(readers)
        if number == 0:  # freed memory is not returned to the system, so only the first round shows the growth
            each = (held_bytes - idle_bytes) / options.watchers
        print(
            f"round {number + 1}: {without[-1]:,.0f} puts/s without, {with_watches[-1]:,.0f} with {options.watchers:,}"
            f" watches; {seen['events'] / options.seconds:,.0f} events/s delivered,"
            f" lag at the end {seen['lag_ms']:,.0f} ms;"
            f" {each / 1024:,.1f} KiB a watch, api {busy_bytes / 2**20:,.0f} MiB",
            flush=True,
        )
        _wait_for(cluster, node, 0)
    ratio = sorted(with_watches)[len(with_watches) // 2] / sorted(without)[len(without) // 2]
    print(f"median: {ratio:.0%} of the throughput without watches")


async def _put(port: int, seconds: float) -> float:
    """Write for this many seconds, and return writes per second."""
    done = 0
    end_ns = deadline_after_ms(seconds * 1_000)

    async def write(writer: int) -> None:
        nonlocal done
        connection = Connection("127.0.0.1", port)
        number = 0
        while ms_until(end_ns) > 0:
            number += 1
            path = f"/key/w/{writer}/{number % 100}"
            response = await connection.request("PUT", path, b"%d" % (monotonic_ns() // NS_PER_MS))
            done += response.status == 200
        connection.close()

    begun_ns = monotonic_ns()
    await asyncio.gather(*(write(writer) for writer in range(WRITERS)))
    return done * NS_PER_S / (monotonic_ns() - begun_ns)


@contextlib.contextmanager
def _watchers(port: int, options: argparse.Namespace) -> Iterator[list[subprocess.Popen[str]]]:
    readers = []
    for number in range(READERS):
        hold = options.watchers // READERS + (number < options.watchers % READERS)
        command = [sys.executable, "-m", "bench", "watchers", "--hold", str(hold), "--port", str(port)]
        command += ["--matching", str(options.matching)]
        readers.append(subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    try:
        yield readers
    finally:
        for reader in readers:
            reader.kill()
            reader.wait()


def _collect_counts(readers: list[subprocess.Popen[str]]) -> dict[str, float]:
    """Return the number of events that the readers have received, and their largest lag."""
    events = 0
    lag_ms = 0.0
    for reader in readers:
        assert reader.stdin is not None
        assert reader.stdout is not None
        reader.stdin.write("\n")
        reader.stdin.flush()
        counts = json.loads(reader.stdout.readline())
        events += counts["events"]
        lag_ms = max(lag_ms, counts["lag_ms"])
    return {"events": events, "lag_ms": lag_ms}


def _wait_for(cluster: LocalCluster, node: int, watches: int) -> None:
    wait_until(lambda: cluster.status(node)["api"]["watches"] == watches, f"there are {watches} watches")


async def _hold(port: int, count: int, matching: float) -> None:
    """Open `count` watches and read their events. The share `matching` of them watches the keys that are written.

    When a line arrives on standard input, print the number of changes received so far and the largest lag of any watch,
    which is how old its last change was on arrival.
    """
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(count + 100, 1_024), resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    events = 0
    lags_ms: dict[int, float] = {}

    async def read(number: int, watch: SseWatch) -> None:
        nonlocal events
        async for raw in watch.raw_chunks():
            found = raw.count(b"event: change")
            if found:
                events += found
                value = int(raw.rpartition(b'"value":"')[2].partition(b'"')[0])
                lags_ms[number] = monotonic_ns() / NS_PER_MS - value

    tasks = []
    for first in range(0, count, _OPEN_AT_ONCE):
        numbers = range(first, min(first + _OPEN_AT_ONCE, count))
        queries = ["prefix=w/" if number < matching * count else f"prefix=other/{number}" for number in numbers]
        opened = await asyncio.gather(*(SseWatch.open("127.0.0.1", port, query) for query in queries))
        tasks += [asyncio.ensure_future(read(*pair)) for pair in zip(numbers, opened, strict=True)]
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    print(json.dumps({"events": events, "lag_ms": max(lags_ms.values(), default=0.0)}), flush=True)
    await asyncio.gather(*tasks)
