"""Measures how long writes are blocked when a leader fails, for several round-trip times, in simulated time.

The cluster has five nodes, no load and no other faults. The leader's machine stays up, so its connections are reset and
the other nodes notice half a round trip later. The gap ends when a new leader has committed the first entry of its
term.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from os import cpu_count
from pathlib import Path

from tests.simulation.cluster import Cluster
from tests.simulation.liveness import Liveness
from tests.simulation.plan import undisturbed
from tests.simulation.runner import quiet
from vaultdb.config import load
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

ROUND_TRIPS_MS = (0.5, 20.0, 100.0, 150.0)
CONFIGURATIONS = ("local", "production")
_CONFIG_DIR = Path(__file__).parents[2] / "config"
_PER_CLUSTER = 20
"""The number of elections that are run with each seed."""
_REST_MS = (1_100.0, 2_100.0)
"""The pause between two crashes, because a node that has just started withholds its vote for a while."""
_PATIENCE_NS = 600 * NS_PER_S


def gaps_ms(configuration: str, round_trip_ms: float, seed: int, elections: int) -> list[float]:
    """Crash `elections` leaders in turn, and return each failover time. Each node restarts once it has been
    replaced.
    """
    raft = load(_CONFIG_DIR / f"{configuration}.toml", environment={}).raft
    cluster = Cluster(seed, plan=undisturbed(round_trip_ms), raft=raft)
    cluster.nemesis.is_over = cluster.administrator.is_over = True
    world, members, liveness = cluster.world, cluster.members.values(), Liveness(cluster)

    def is_whole() -> bool:
        return len(liveness.settled()) == len(members) and all(m.connected == m.wanted for m in members)

    def wait(done: Callable[[], bool]) -> None:
        assert done() or world.run_until(world.now_ns + _PATIENCE_NS, done), f"seed {seed}: no leader"

    for member in members:
        member.start()
    found: list[float] = []
    for _ in range(elections):
        wait(is_whole)
        world.run_until(world.now_ns + world.between_ms(*_REST_MS))
        [leader] = [member for member in members if member.is_leader]
        last_index, began_ns = leader.raft.last_index, world.now_ns
        leader.crash()

        def is_replaced(last_index: int = last_index) -> bool:
            return any(member.is_leader and member.raft.commit_index > last_index for member in members)

        wait(is_replaced)
        found.append((world.now_ns - began_ns) / NS_PER_MS)
        leader.start()
    return found


def measure(elections: int) -> int:
    """Print the failover times of about `elections` elections, for each configuration and round-trip time."""
    seeds = range(1, max(1, elections // _PER_CLUSTER) + 1)
    print("| configuration | round trip | elections | median | 99 % | worst |\n|---|---|---|---|---|---|", flush=True)
    with ProcessPoolExecutor(cpu_count(), mp_context=get_context("fork"), initializer=quiet) as pool:
        for configuration in CONFIGURATIONS:
            for round_trip_ms in ROUND_TRIPS_MS:
                runs = [pool.submit(gaps_ms, configuration, round_trip_ms, seed, _PER_CLUSTER) for seed in seeds]
                gaps = sorted(gap for run in runs for gap in run.result())
                print(
                    f"| {configuration} | {round_trip_ms:g} ms | {len(gaps)} | {statistics.median(gaps):.0f} ms"
                    f" | {gaps[len(gaps) * 99 // 100]:.0f} ms | {gaps[-1]:.0f} ms |",
                    flush=True,
                )
    return 0
