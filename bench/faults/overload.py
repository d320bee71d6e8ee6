"""Sends three times as many requests as five nodes can handle, for a minute, while one follower is stopped.

    python -m bench overload [--seconds 60] [--store etcd] [--cases "http writes" "redis counts" ...]

The offered load rises in steps until throughput stops growing: that is the peak. Then all processes of one follower are
stopped (SIGSTOP), and the other four nodes are offered three times the peak. When the follower runs again, half the
peak is offered. Requests start on schedule, whatever happens to the others (bench/load/paced.py), on 2,500 connections
to each node. A request that finds no free connection waits for one. Its latency includes the wait, and it may never
start. Values have 100 bytes, and keys are drawn from 100,000; `mixed` is half linearizable reads. `counts` is
DBSIZE, which fills the queue of a concurrency limit.

Before the overload, VaultDB gets the peak load until its caches have filled, so that this is not mistaken for a leak.

The exit status is 0 only if throughput stayed above 70 % of the peak, no process exited or exceeded MEMORY_MB_MAX or
GROWTH_MB_MAX, the leader did not change, and the 99th percentile of the latency soon returned to normal. Every other
request must have been refused in time (429 or 503 with Retry-After; TRYAGAIN or CLUSTERDOWN over the Redis protocol).
Requests that never started are counted, but are not a violation: at this rate all connections are busy even if a reply
takes half a second, and no node has received those requests.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import random
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.harness import results
from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.harness.results import CampaignResult, percentile
from bench.load import paced
from bench.load.dialects import http_request, redis_command
from bench.load.paced import DONE, LoadStats, PacedClients, ReplyClassifier

NODES = 5
KEYS = 100_000
VALUE = "x" * 100
OVERLOAD = 3
GOODPUT_MIN = 0.7
MEMORY_MB_MAX = 256
GROWTH_MB_MAX = 16
"""How much the resident memory of any process may grow during the overload, once its buffers have filled."""
ANSWER_MS_MAX = 4_500
"""The time limit for any reply, which allows for a node's `api.request_timeout_ms`."""
_REQUESTS = 20_000
"""The number of requests that are prepared; they are sent repeatedly."""
_CONNECTIONS = 2_500
"""The number of connections to each node."""
WARM_WRITES = 400_000
"""The number of writes that fill the history (100,000 revisions), and then RocksDB's block cache (32 MiB), into which
the oldest revisions are read when they are trimmed.
"""
_WARM_STEPS_MAX = 40
_FIRST_RATE = 2_000.0
_STEP = 1.5
_STEP_S = 3.0
_BEFORE_S = 5.0
"""How long half the peak load is offered before the overload."""
_AFTER_S = 60.0
"""How long the load continues after the overload. The stopped follower must catch up on a minute of writes
meanwhile.
"""

AnyCluster = LocalCluster | EtcdCluster


class OverloadProtocol(NamedTuple):
    """The port, request encodings and expected refusals of one protocol."""

    port: str
    """The name of the port in `LocalCluster.ports`. etcd has only one."""
    put: Callable[[str], bytes]
    """Returns the request that sets a key to VALUE."""
    get: Callable[[str], bytes]
    classify: ReplyClassifier
    refusals: frozenset[str]
    """The refusals that clients may get under overload."""


def _etcd(path: str, **fields: str) -> bytes:
    return http_request(
        "POST", path, json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
    )


PROTOCOLS = {
    "http": OverloadProtocol(
        "http",
        lambda key: http_request("PUT", f"/key/{key}", VALUE),
        lambda key: http_request("GET", f"/key/{key}"),
        paced.classify_http,
        frozenset(("429", "503")),
    ),
    "redis": OverloadProtocol(
        "native",
        lambda key: redis_command("SET", key, VALUE),
        lambda key: redis_command("GET", key),
        paced.classify_redis,
        frozenset(("TRYAGAIN", "CLUSTERDOWN")),
    ),
    "etcd": OverloadProtocol(
        "http",
        lambda key: _etcd("/v3/kv/put", key=key, value=VALUE),
        lambda key: _etcd("/v3/kv/range", key=key),
        paced.classify_http,
        frozenset(("429", "503")),
    ),
}
CASES = {
    "vaultdb": ("http writes", "http mixed", "redis writes", "redis counts"),
    "etcd": ("http writes", "http mixed"),
}
_DEFAULT_CASES = {"vaultdb": CASES["vaultdb"][:3], "etcd": ("http writes",)}
"""The cases of the scorecard."""


class MemorySampler:
    """Records the resident memory of processes once per second during the context.

    Shared memory is left out. It holds the cache, which has a fixed size, and which writes fill steadily.
    """

    def __init__(self, cluster: AnyCluster) -> None:
        self._pids = {
            f"{name} {node}": pid for node in range(cluster.nodes) for name, pid in cluster.pids(node).items()
        }
        self.samples: dict[str, list[float]] = {name: [] for name in self._pids}
        """The resident memory of each process in MB, one sample per second."""
        self.exited: set[str] = set()
        """The processes that have exited. Their later samples are 0."""
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._sample)

    def __enter__(self) -> MemorySampler:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _sample(self) -> None:
        while not self._is_over.wait(1.0):
            for name, pid in self._pids.items():
                sizes_kib: list[str] = []
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
                    sizes_kib = re.findall(r"^Rss(?:Anon|File):\s*(\d+)", status, re.MULTILINE)
                if not sizes_kib:  # A zombie has a status file, but no memory.
                    self.exited.add(name)
                self.samples[name].append(sum(map(int, sizes_kib)) * 1_024 / 1e6)

    @property
    def peak_mb(self) -> tuple[float, str]:
        return max((max(sizes), name) for name, sizes in self.samples.items())

    @property
    def growth_mb(self) -> tuple[float, str]:
        """The largest memory growth of any process, in MB, and that process's name.

        Growth is the maximum in the second half of the samples minus the maximum in the second quarter. The first
        quarter is skipped, because buffers are still filling then.
        """
        return max(
            (max(sizes[len(sizes) // 2 :]) - max(sizes[len(sizes) // 4 : len(sizes) // 2 + 1]), name)
            for name, sizes in self.samples.items()
        )


def fill_caches(cluster: LocalCluster, clients: PacedClients, requests: Sequence[bytes], rate: float) -> None:
    """Offer the load until the cluster has executed WARM_WRITES, but for at most _WARM_STEPS_MAX steps.

    Filling the block cache with other data would not do: memory still grows while the load replaces that data.
    """
    for _ in range(_WARM_STEPS_MAX):
        clients.offer(requests, rate, _STEP_S)
        status = cluster.full_status(cluster.leader())
        if status["revision"] >= WARM_WRITES:
            break
    cached_mb = status["storage"]["rocksdb"]["block_cache_bytes"] / 1e6
    print(f"  after {status['revision']:,} writes, the leader's block cache holds {cached_mb:.0f} MB", flush=True)


def find_peak(clients: PacedClients, requests: Sequence[bytes]) -> float:
    """Raise the offered load until throughput stops growing, and return the highest throughput per second."""
    peak, rate, failed = 0.0, float(_FIRST_RATE), 0
    while failed < 2:
        tally = clients.offer(requests, rate, _STEP_S)
        done = tally.done_per_second
        print(f"  offered {rate:7,.0f}/s  {describe(tally)}", flush=True)
        failed = failed + 1 if done < 1.05 * peak else 0
        peak = max(peak, done)
        rate *= _STEP
    return peak


class OverloadOutcome(NamedTuple):
    """The measurements before, during and after one overload."""

    peak: float
    """The highest throughput, in requests per second."""
    before: LoadStats
    """The statistics of the requests before the overload, at half the peak rate."""
    during: LoadStats
    after: LoadStats
    """The statistics of the requests after the overload, at half the peak rate."""
    memory: MemorySampler
    leaders: tuple[tuple[int, int], tuple[int, int]]
    """The leader and its term, before and after the overload."""

    @property
    def goodput(self) -> float:
        return self.during.done_per_second / self.peak

    @property
    def not_started_share(self) -> float:
        """The share of requests that never started, because every connection was waiting."""
        return self.during.not_started / (self.during.not_started + sum(self.during.counts().values()))

    @property
    def recovery_s(self) -> float | None:
        """The time from the end of the overload to the first second whose p99 latency is back to normal, or None if
        there is no such second.
        """
        usual_ms = max(_p99_ms(second) for second in self.before.ended if second)
        for number, second in enumerate(self.after.ended[: int(self.after.seconds)]):
            if DONE in second and _p99_ms(second) <= usual_ms:
                return self.during.late_s + number + 1
        return None

    def faults(self, refusals: frozenset[str]) -> list[str]:
        """Return a message for each limit that was violated."""
        others = (self.during.counts().keys() | self.after.counts().keys()) - refusals - {DONE}
        (most_mb, largest), (grown_mb, growing) = self.memory.peak_mb, self.memory.growth_mb
        found = {f"some requests ended with {outcome}": True for outcome in sorted(others)} | {
            f"only {self.goodput:.0%} of the peak were done": self.goodput < GOODPUT_MIN,
            f"an answer took {self.during.slowest_ms:,.0f} ms": self.during.slowest_ms > ANSWER_MS_MAX,
            f"{largest} had {most_mb:.0f} MB": most_mb > MEMORY_MB_MAX,
            f"{growing} grew by {grown_mb:.0f} MB": grown_mb > GROWTH_MB_MAX,
            f"{', '.join(sorted(self.memory.exited))} exited": bool(self.memory.exited),
            f"the leader changed, or its term: {self.leaders}": self.leaders[0] != self.leaders[1],
            f"p99 was not back within {_AFTER_S:.0f} s": self.recovery_s is None,
        }
        return [message for message, is_so in found.items() if is_so]

    def figures(self, case: str) -> dict[str, float]:
        begun = sum(self.during.counts().values())
        found = {
            "peak_per_second": self.peak,
            "goodput_percent": 100 * self.goodput,
            "refused_percent": 100 - 100 * self.during.counts().get(DONE, 0) / begun,
            "never_begun_percent": 100 * self.not_started_share,
            "answer_ms_max": self.during.slowest_ms,
            "memory_mb_max": self.memory.peak_mb[0],
            "growth_mb_max": max(self.memory.growth_mb[0], 0.0),
            "recovery_s": _AFTER_S if self.recovery_s is None else self.recovery_s,
        }
        return {f"{case.replace(' ', '_')}_{name}": value for name, value in found.items()}


def _p99_ms(second: Mapping[str, Sequence[float]]) -> float:
    return percentile(second.get(DONE, ()), 0.99)


def describe(tally: LoadStats) -> str:
    done = tally.times_ms(DONE)
    others = {outcome: count for outcome, count in sorted(tally.counts().items()) if outcome != DONE}
    if tally.not_started:
        others["without a free connection"] = tally.not_started
    return (
        f"done {tally.done_per_second:7,.0f}/s  p50 {percentile(done, 0.5):6.1f}  p99 {percentile(done, 0.99):7.1f} ms"
        f"  at most {tally.slowest_ms:7.1f} ms since it was sent"
        + "".join(f"; {count:,} {outcome}" for outcome, count in others.items())
    )


def measure(cluster: AnyCluster, protocol: OverloadProtocol, mix: str, seconds: float, seed: int) -> OverloadOutcome:
    rng = random.Random(seed)
    make = [protocol.put] if mix == "writes" else [protocol.put, protocol.get]
    requests = [make[n % len(make)](f"key-{rng.randrange(KEYS):06d}") for n in range(_REQUESTS)]
    if mix == "counts":
        requests = [redis_command("DBSIZE")]
    leader = _leader(cluster)
    stopped = (leader[0] + 1) % NODES
    ports = [
        cluster.http_address(node)[1] if isinstance(cluster, EtcdCluster) else cluster.ports(node)[protocol.port]
        for node in range(NODES)
        if node != stopped
    ]
    with high_priority(), PacedClients(ports, _CONNECTIONS, protocol.classify) as clients:
        peak = find_peak(clients, requests)
        if isinstance(cluster, LocalCluster) and mix != "counts":
            fill_caches(cluster, clients, requests, peak)
        before = clients.offer(requests, peak / 2, _BEFORE_S)
        print(f"  half the peak     {describe(before)}", flush=True)
        with MemorySampler(cluster) as memory, cluster.paused(stopped):
            over = clients.offer(requests, OVERLOAD * peak, seconds)
        print(f"  {OVERLOAD} times the peak  {describe(over)}", flush=True)
        after = clients.offer(requests, peak / 2, _AFTER_S)
        print(f"  half of it again  {describe(after)}", flush=True)
    return OverloadOutcome(peak, before, over, after, memory, (leader, _leader(cluster)))


def _leader(cluster: AnyCluster) -> tuple[int, int]:
    """Return the leader and its term."""
    leader = cluster.leader()
    status = cluster.status(leader)
    return leader, int(status["raftTerm"] if "raftTerm" in status else status["term"])


@contextlib.contextmanager
def high_priority() -> Iterator[None]:
    """Raise this process's CPU priority during the block, if permitted, since real clients have their own machines."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, -15)
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, before)


def run(store: str, case: str, seconds: float, seed: int) -> CampaignResult:
    protocol, mix = case.split()
    protocol = "etcd" if store == "etcd" else protocol
    with EtcdCluster(NODES) if protocol == "etcd" else LocalCluster(NODES) as cluster:
        outcome = measure(cluster, PROTOCOLS[protocol], mix, seconds, seed)
        return CampaignResult(
            outcome.figures(case), [f"{case}: {fault}" for fault in outcome.faults(PROTOCOLS[protocol].refusals)], seed
        )


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--store", choices=CASES, default="vaultdb")
    parser.add_argument("--cases", nargs="+", help="default: the first three for VaultDB, and the first for etcd")
    parser.add_argument("--seconds", type=float, default=60.0, help="of the overload")
    arguments = results.parse(parser)
    cases = arguments.cases or _DEFAULT_CASES[arguments.store]
    if not set(cases) <= set(CASES[arguments.store]):
        parser.error(f"the cases of {arguments.store} are: {', '.join(CASES[arguments.store])}")
    found = [run(arguments.store, case, arguments.seconds, arguments.seed) for case in cases]
    figures = {name: value for one in found for name, value in one.figures.items()}
    for total in ("memory_mb_max", "growth_mb_max"):
        figures[total] = max(value for name, value in figures.items() if name.endswith(total))
    return results.report(
        CampaignResult(figures, [fault for one in found for fault in one.faults], arguments.seed), arguments.json
    )
