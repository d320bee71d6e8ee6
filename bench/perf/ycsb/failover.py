"""Measures how long writes pause when the leader of a benchmarked cluster fails."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product

from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.load.steady import Writer, running
from bench.perf.ycsb.systems import SystemUnderTest
from vaultdb.runtime.clock import monotonic_ns, sleep_ms

FAULTS = {"the leader is killed": 1, "a follower and the leader are killed": 2, "the leader is frozen": 0}
"""The number of nodes that each fault kills."""
_WRITES_PER_S = 100
_SETTLE_MS = 2_000


def measure(systems: Sequence[SystemUnderTest], rounds: int) -> dict[str, dict[str, list[float]]]:
    """Inject each fault into the clusters in turns, and return the gaps in milliseconds, by fault and system."""
    gaps: dict[str, dict[str, list[float]]] = {fault: {} for fault in FAULTS}
    for _, (fault, kills), system in product(range(rounds), FAULTS.items(), systems):
        if system.cluster is not None:
            gaps[fault].setdefault(system.name, []).append(_gap_ms(system.cluster, kills))
    return gaps


def _gap_ms(cluster: LocalCluster | EtcdCluster, kills: int) -> float:
    """Return the longest time without an acknowledged write. Raises TimeoutError if writes do not resume."""
    writer = Writer(cluster, _WRITES_PER_S, avoids_failed_nodes=True)
    with running(writer), ExitStack() as repairs:
        sleep_ms(_SETTLE_MS)
        leader, begun_ns = cluster.leader_of_all(), monotonic_ns()
        if not kills:
            repairs.enter_context(cluster.paused(leader))
        # The leader is killed last, so that the follower takes no part in the election.
        for node in ((leader + offset) % cluster.nodes for offset in reversed(range(kills))):
            cluster.kill(node)
            repairs.callback(cluster.restart, node)
        writer.wait_for_success(monotonic_ns())
        return writer.longest_gap_ms(begun_ns, monotonic_ns())
