"""Measures how long writes pause when the leader of a benchmarked cluster fails."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from bench.faults.leader_faults import killed
from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.load.steady import Writer, running
from bench.perf.ycsb.systems import SystemUnderTest
from vaultdb.runtime.clock import sleep_ms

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
    with running(writer):
        sleep_ms(_SETTLE_MS)
        leader = cluster.leader_of_all()
        # The leader is killed last, so that the follower takes no part in the election.
        victims = [(leader + offset) % cluster.nodes for offset in reversed(range(kills))]
        return writer.gap_during(killed(cluster, *victims) if kills else cluster.paused(leader))
