"""Measures `client.feed()` through a leader kill and through the loss of the quorum.

    python -m bench feed [--nodes 5] [--rate 50000] [--symbols 5000] [--seconds 15] [--outage 10]

One thread puts quotes for random symbols, and a mirror in another process measures their delay. In the first run, the
leader is killed halfway. In the second, the feed has a `max_delay_s`, and followers are paused so that there is no
quorum for `--outage` seconds.

The cost of a put is the CPU time of the calling thread, including the loop that creates the quotes.

The exit status is 0 only if the rate is reached, memory stays flat, no key goes back, every key ends on its last quote
in the first run, and no overdue quote is sent in the second.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import psutil

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.results import percentile, plain_parser
from bench.load.paced import schedule
from vaultdb.client import TEXT, Client, Event, Feed
from vaultdb.client._core.requests import PutMany
from vaultdb.limits import MIB
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

MAX_DELAY_S = 0.5
COLUMNS = ("figure", "leader killed", f"no quorum, `max_delay_s={MAX_DELAY_S}`")
_SLACK_MS = 50
"""The time that may pass between the feed's check of a batch and this benchmark's, because of thread switches."""
_GROWTH_MIB_MAX = 10
_RATE_SHARE_MIN = 0.95
_BURST = 100
_PATIENCE_S = 120


@dataclass
class Received:
    """What the mirror has seen. The value of a quote is the time of its put."""

    latest: dict[str, str] = field(default_factory=dict)
    delays_ms: list[float] = field(default_factory=list)
    reversals: int = 0

    def add(self, event: Event[str]) -> None:
        now_ns = monotonic_ns()
        for key, value in event.changes.items():
            assert value is not None
            self.reversals += int(value) < int(self.latest.get(key, 0))
            self.latest[key] = value
            self.delays_ms.append((now_ns - int(value)) / NS_PER_MS)


@dataclass
class Offered:
    """What the publisher has done."""

    latest: dict[str, str] = field(default_factory=dict)
    count: int = 0
    seconds: float = 0
    cpu_s: float = 0
    memory_mib: list[float] = field(default_factory=list)
    oldest_sent_ms: float = 0

    def observe(self, client: Client[str]) -> None:
        """Record the age of the quotes in every request that the client sends, including retries."""
        send = client._transport.send

        def observed(port: Any, request: Any, *others: Any) -> Any:
            if isinstance(request, PutMany):
                age_ms = (monotonic_ns() - min(map(int, request.values))) / NS_PER_MS
                self.oldest_sent_ms = max(self.oldest_sent_ms, age_ms)
            return send(port, request, *others)

        client._transport.send = observed

    async def publish(self, feed: Feed[str], keys: list[str], rate: int, is_over: Callable[[], bool]) -> None:
        started_ns, generator = monotonic_ns(), random.Random(1)
        async for _ in schedule(rate / _BURST, is_over=is_over):
            burst, cpu_s = generator.choices(keys, k=_BURST), time.thread_time()
            for key in burst:
                self.latest[key] = value = str(monotonic_ns())
                feed.put(key, value)
            self.cpu_s += time.thread_time() - cpu_s
            self.count += _BURST
            self.seconds = (monotonic_ns() - started_ns) / NS_PER_S
            if self.seconds > 1 + len(self.memory_mib) / 10:  # The first second is the warm-up.
                self.memory_mib.append(psutil.Process().memory_info().rss / MIB)


def receive(nodes: str, name: str) -> Received:
    """Mirror the quotes of a run, from the creation of the key `name` until its deletion."""
    received = Received()
    with (
        Client(nodes, codec=TEXT, timeout_s=_PATIENCE_S) as client,
        client.mirror(f"{name}/", on_change=received.add, max_staleness_s=MAX_DELAY_S) as mirror,
        client.watch(key=name, from_revision=client.put(name, "ready") + 1) as end,
    ):
        mirror.wait(next(end).revision)
    return received


def measure(
    nodes: str, name: str, fault: Callable[[], None], max_delay_s: float | None, options: argparse.Namespace
) -> tuple[dict[str, str], list[str]]:
    """Publish quotes while `fault` runs. Return the figures, and the reasons why the run has failed."""
    offered, keys = Offered(), [f"{name}/{number}" for number in range(options.symbols)]
    with (
        Client(nodes, codec=TEXT, timeout_s=_PATIENCE_S) as client,
        multiprocessing.get_context("spawn").Pool(1) as process,
        ThreadPoolExecutor(1) as thread,
    ):
        receiver = process.apply_async(receive, (nodes, name))
        while client.get(name) is None and not receiver.ready():
            time.sleep(0.1)
        offered.observe(client)
        with client.feed(max_delay_s=max_delay_s) as feed:
            running = thread.submit(fault)
            asyncio.run(offered.publish(feed, keys, options.rate, running.done))
            running.result()
        client.delete(name)
        received, stored = receiver.get(_PATIENCE_S), client.snapshot(f"{name}/").values
    delays_ms, rate, memory_mib = sorted(received.delays_ms), offered.count / offered.seconds, offered.memory_mib
    correct = sum(value == stored.get(key) == received.latest.get(key) for key, value in offered.latest.items())
    figures = {
        "puts per second": f"{rate:,.0f}",
        "CPU time of a put (µs)": f"{1e6 * offered.cpu_s / offered.count:.1f}",
        "quotes written": f"{feed.written:,}",
        "quotes replaced by a newer one": f"{feed.replaced:,}",
        "quotes dropped as overdue": f"{feed.dropped:,}",
        "peak memory of the publisher (MiB)": f"{max(memory_mib):.0f}",
        "keys that end on their last quote": f"{correct:,} of {len(offered.latest):,}",
        "age of the oldest quote sent (ms)": f"{offered.oldest_sent_ms:,.0f}",
        "delay to a mirror (ms)": f"{percentile(delays_ms, 0.5):,.0f} / {percentile(delays_ms, 0.99):,.0f}",
        "longest delay to a mirror (ms)": f"{percentile(delays_ms, 1):,.0f}",
        "quotes that arrived over 5 s late": f"{sum(delay_ms > 5_000 for delay_ms in delays_ms):,}",
    }
    checks = {
        "the rate was not reached": rate >= _RATE_SHARE_MIN * options.rate,
        "no quote arrived": bool(delays_ms),
        "memory has grown": max(memory_mib) - memory_mib[0] <= _GROWTH_MIB_MAX,
        "a key went back to an older quote": not received.reversals,
        "a key did not end on its last quote": max_delay_s is not None or correct == len(offered.latest),
        "an overdue quote was sent": max_delay_s is None or offered.oldest_sent_ms <= 1000 * max_delay_s + _SLACK_MS,
    }
    return figures, [f"{name}: {failure}" for failure, holds in checks.items() if not holds]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--rate", type=int, default=50_000, help="quotes per second")
    parser.add_argument("--symbols", type=int, default=5_000)
    parser.add_argument("--seconds", type=float, default=15, help="the duration of a run, not counting its fault")
    parser.add_argument("--outage", type=float, default=10, help="the seconds without a quorum")
    options = parser.parse_args()
    if options.nodes < 3 or options.seconds < 2 or min(options.rate, options.symbols, options.outage) <= 0:
        parser.error("--nodes must be at least 3, --seconds at least 2, and the other options positive")
    with LocalCluster(options.nodes) as cluster:
        nodes = ",".join(f"{cluster.host}:{cluster.base_port + node}" for node in range(cluster.nodes))
        alive = set(range(cluster.nodes))

        def kill_leader() -> None:
            time.sleep(options.seconds / 2)
            leader = cluster.leader()
            cluster.kill(leader)
            alive.remove(leader)
            time.sleep(options.seconds / 2)

        def lose_quorum() -> None:
            time.sleep(options.seconds / 2)
            followers = sorted(alive - {cluster.leader()})
            with cluster.paused(*followers[: len(alive) - cluster.nodes // 2]):
                time.sleep(options.outage)
            time.sleep(options.seconds / 2)

        kill, kill_failures = measure(nodes, "kill", kill_leader, None, options)
        outage, outage_failures = measure(nodes, "outage", lose_quorum, MAX_DELAY_S, options)
    print(tables.table(COLUMNS, [(name, kill[name], outage[name]) for name in kill]))
    for failure in kill_failures + outage_failures:
        print(f"WRONG: {failure}", file=sys.stderr)
    return 1 if kill_failures or outage_failures else 0
