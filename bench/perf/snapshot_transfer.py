"""Measures what a snapshot costs the other nodes, when a follower returns that lacks more than the logs hold.

    python -m bench snapshot-transfer [--mib 256] [--rate 100] [--bytes-per-s 67108864]

Three real nodes run. One is stopped, `--mib` of values are written, and the logs are truncated beyond its position.
Then it is started again under a steady load of small writes to the other two. The latencies of those writes are
compared before, during and after the transfer, and no leader may lose its leadership. The exit status is 0 only if the
term stayed the same, one snapshot was enough, no write was lost or given up, and all nodes hold the same data in the
end.
"""

from __future__ import annotations

import contextlib
import os
import threading
from itertools import pairwise
from typing import Any

import psutil

from bench.harness import tables
from bench.harness.cluster import wait_until
from bench.harness.nodes import StandaloneCluster
from bench.harness.results import percentile, plain_parser
from bench.load.steady import Writer, lost_writes, running
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB, MIB
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

COLUMNS = (
    "data size",
    "catch-up time",
    "write latency before transfer (ms)",
    "during transfer (ms)",
    "after transfer (ms)",
    "longest write pause",
)
_NODES = 3
_VALUE_BYTES = 256 * KIB
_CALM_MS = 8_000
_POLL_MS = 100
_TIMEOUT_MS = 400_000

Figures = dict[str, Any]


class PeakSampler:
    """Observes a node's consensus process from a separate thread, and records its largest log size and memory."""

    def __init__(self, cluster: StandaloneCluster, node: int) -> None:
        self._cluster = cluster
        self._node = node
        self._process = psutil.Process(cluster.pids(node)["consensus"])
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.log_bytes = self.rss_bytes = 0
        self._thread.start()

    def _run(self) -> None:
        while not self._done.wait(_POLL_MS / 1000):
            with contextlib.suppress(Unavailable, Unknown, psutil.Error):
                self.log_bytes = max(self.log_bytes, figures(self._cluster, self._node)["log_bytes"])
                self.rss_bytes = max(self.rss_bytes, self._process.memory_info().rss)

    def close(self) -> None:
        self._done.set()
        self._thread.join()


def figures(cluster: StandaloneCluster, node: int) -> Figures:
    found: Figures | None = cluster.status(node).get("consensus")
    if found is None:
        raise Unavailable(f"the consensus process of node{node} does not answer")
    return found


def fill(cluster: StandaloneCluster, node: int, mib: int) -> None:
    """Write values that do not compress, each under a new key."""
    headers = {"Content-Type": "application/octet-stream"}
    for number in range(mib * MIB // _VALUE_BYTES):
        reply = cluster.request(node, "PUT", f"/key/fill/{number}", os.urandom(_VALUE_BYTES), headers, timeout_s=30)
        if reply.status != 200:
            raise Unavailable(f"value {number} was refused: {reply.status} {reply.body.decode()}")


def latencies(writer: Writer, from_ns: int, to_ns: int) -> str:
    """Format the median and the 99th percentile latency of the writes that began in this period."""
    times = [(ended - begun) / NS_PER_MS for begun, ended in writer.times if from_ns <= begun < to_ns]
    if len(times) < 2:
        return "too few writes"
    return f"{percentile(times, 0.5):.1f} / {percentile(times, 0.99):.1f}"


def common_digest(cluster: StandaloneCluster) -> Figures:
    """Return the digest that all nodes share. It reads all data, so it takes some time."""
    found: list[Figures] = []

    def is_common() -> bool:
        replies = [cluster.request(node, "GET", "/digest", timeout_s=60) for node in cluster.founders]
        found[:] = [reply.json for reply in replies if reply.status == 200]
        return len(found) == len(replies) and len({(one["applied_index"], one["digest"]) for one in found}) == 1

    wait_until(is_common, "all nodes hold the same", _TIMEOUT_MS)
    return found[0]


def transfer(cluster: StandaloneCluster, mib: int, rate: float) -> bool:
    leader = cluster.leader(among=cluster.founders)
    follower = next(node for node in cluster.founders if node != leader)
    present = [node for node in cluster.founders if node != follower]
    cluster.digests(among=cluster.founders)
    last = figures(cluster, follower)["last_index"]
    cluster.terminate(follower)
    begun_ns = monotonic_ns()
    fill(cluster, leader, mib)
    print(f"filled   : {mib} MiB in {(monotonic_ns() - begun_ns) / 1e9:.1f} s", flush=True)
    wait_until(lambda: figures(cluster, leader)["log_base_index"] > last, "the log is cut", _TIMEOUT_MS)
    before = figures(cluster, leader)
    sampler, writer = PeakSampler(cluster, leader), Writer(cluster, rate, present)
    with running(writer):
        sleep_ms(1_000)
        calm_ns = monotonic_ns()
        sleep_ms(_CALM_MS)
        started_ns = monotonic_ns()
        cluster.restart(follower)
        wait_until(
            lambda: figures(cluster, follower)["counters"]["snapshots_received_total"], "it has come", _TIMEOUT_MS
        )
        received_ns = monotonic_ns()
        target = figures(cluster, leader)["commit_index"]
        wait_until(lambda: figures(cluster, follower)["applied_index"] >= target, "it has caught up", _TIMEOUT_MS)
        caught_up_ns = monotonic_ns()
        sleep_ms(_CALM_MS)
        ended_ns = monotonic_ns()
    sampler.close()
    after = figures(cluster, leader)
    sent = after["counters"]["snapshot_bytes_sent_total"] - before["counters"]["snapshot_bytes_sent_total"]
    offers = after["counters"]["snapshots_offered_total"] - before["counters"]["snapshots_offered_total"]
    is_stable = (after["term"], after["leader"]) == (before["term"], before["leader"])
    periods = [latencies(writer, *period) for period in pairwise((calm_ns, started_ns, caught_up_ns, ended_ns))]
    catch_up, gap = f"{(caught_up_ns - started_ns) / 1e9:.1f} s", f"{writer.longest_gap_ms(calm_ns, ended_ns):.0f} ms"
    print(tables.table(COLUMNS, [(f"{mib:,} MiB", catch_up, *periods, gap)]))
    print(
        f"transfer : {sent / MIB:.0f} MiB in {offers} snapshots; from the start of the node to the whole state"
        f" {(received_ns - started_ns) / 1e9:.1f} s, to having caught up {(caught_up_ns - started_ns) / 1e9:.1f} s"
    )
    print(f"leader   : log at most {sampler.log_bytes / MIB:.0f} MiB, process {sampler.rss_bytes / MIB:.0f} MiB RSS")
    print(f"term     : {before['term']} before, {after['term']} after: {'same leader' if is_stable else 'DISTURBED'}")
    digest = common_digest(cluster)
    lost = lost_writes(cluster, writer, cluster.founders)
    print(f"writes   : {len(writer.acknowledged):,} acknowledged, {writer.given_up} given up, {len(lost)} LOST")
    print(f"all nodes: {digest['keys']:,} keys, digest {digest['digest'][:16]}… at index {digest['applied_index']:,}")
    return is_stable and offers == 1 and not lost and not writer.given_up


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--mib", type=int, default=256, help="what the follower lacks")
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second")
    parser.add_argument("--bytes-per-s", type=int, default=64 * MIB, help="snapshots.bytes_per_s")
    arguments = parser.parse_args()
    settings = {
        "api.request_timeout_ms": "60000",
        "log.segment_bytes": str(4 * MIB),
        "log.retain_bytes": str(16 * MIB),
        "snapshots.bytes_per_s": str(arguments.bytes_per_s),
    }
    with StandaloneCluster(_NODES, settings=settings) as cluster:
        return 0 if transfer(cluster, arguments.mib, arguments.rate) else 1
