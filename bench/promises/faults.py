"""Checks the promises about faults, with the default timeouts. Each check also verifies the data."""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import product

from bench.faults.leader_faults import killed
from bench.faults.prevote import isolate_and_return
from bench.faults.process_kills import PROCESSES, wait_until_served
from bench.harness.cluster import LocalCluster, kill_now
from bench.harness.nodes import StandaloneCluster
from bench.load.steady import Incrementer, Reader, lost_writes, running
from bench.promises.report import Result, Violation
from vaultdb.errors import Unknown
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

_RATE = 100
"""The number of writes per second, and also that of reads."""
ROUNDS = 3
_SETTLE_MS = 500
_HOLD_MS = 2_000
_ELECTION_TIMEOUT_MS = 600
_PARTITION_TIMEOUTS = 3
"""The length of a partition, and of the measurement after it, in election timeouts."""

FAILOVER_ROWS = tuple(
    ("A new leader within 1 s", f"{fault}: the worst pause of {ROUNDS}") for fault in ("killed", "frozen")
)
QUORUM_ROWS = (
    ("Two of five nodes may fail", "the leader and a follower are killed"),
    ("A minority accepts no write", "a third node is killed, and the other two get writes"),
)
PREVOTE_ROWS = (
    ("PreVote makes recovery 70% faster", f"a node returns from a partition, the median pause of {ROUNDS}"),
)
AVAILABILITY_ROWS = (("99.9% availability, with automatic recovery", "six processes and two nodes are killed"),)


class CheckedLoad:
    """Increments counters and reads them linearizably, at a fixed rate."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.writer = Incrementer(cluster, _RATE, avoids_failed_nodes=True)
        self.reader = Reader(cluster, _RATE, self.writer, avoids_failed_nodes=True)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the load during the block. Raises TimeoutError unless it is served both before and afterwards."""
        with running(self.writer, self.reader):
            self.wait_for_success()
            yield
            self.wait_for_success()

    def wait_for_success(self) -> None:
        for load in (self.writer, self.reader):
            load.wait_for_success(monotonic_ns())

    def verify(self) -> None:
        """Raise Violation if a write or a read went wrong, or TimeoutError if the nodes do not reach the same state."""
        self._cluster.digests()
        if wrong := lost_writes(self._cluster, self.writer):
            raise Violation(f"acknowledged writes were lost or executed twice: {len(wrong):,}, including {wrong[0]}")
        if self.writer.wrong_replies:
            raise Violation(f"{self.writer.wrong_replies:,} increments got a wrong reply")
        if self.reader.stale:
            raise Violation(f"{self.reader.stale:,} linearizable reads returned a wrong value")


def failover() -> Iterator[Result]:
    with LocalCluster() as cluster:
        load = CheckedLoad(cluster)
        for fault in (killed, LocalCluster.paused):
            gaps_ms = []
            with load.running():
                for _ in range(ROUNDS):
                    sleep_ms(_SETTLE_MS)
                    gaps_ms.append(load.writer.gap_during(fault(cluster, cluster.leader_of_all())))
            load.verify()
            yield Result(f"{max(gaps_ms):,.0f} ms", max(gaps_ms) < 1_000)


def quorum() -> Iterator[Result]:
    with LocalCluster() as cluster:
        load = CheckedLoad(cluster)
        with load.running():
            sleep_ms(_SETTLE_MS)
            leader = cluster.leader_of_all()
            dead = [(leader + 1) % cluster.nodes, leader]
            for node in dead:
                cluster.kill(node)
            load.wait_for_success()
            sleep_ms(_HOLD_MS)
        if unserved := load.writer.given_up + load.reader.given_up:
            raise Violation(f"{unserved:,} requests were not served by the remaining three nodes")
        # The new leader stays in the minority, because it is the node that is most likely to accept a write.
        leader = cluster.leader()
        third, follower = set(range(cluster.nodes)) - {leader, *dead}
        cluster.kill(third)
        refused = [node for node in (leader, follower) if _is_write_refused(cluster, node)]
        for node in (third, *dead):
            cluster.restart(node)
        for node in refused:
            wait_until_served(cluster, node)
            if cluster.get(node, f"minority/{node}") is not None:
                raise Violation(f"node{node} refused a write that was then executed")
        with load.running():
            cluster.leader_of_all()
        load.verify()
    counts = f"{len(load.writer.times):,} writes, {len(load.reader.times):,} reads"
    yield Result(f"no write lost or repeated ({counts})", is_met=True)
    yield Result("none acknowledged", is_met=True)


def _is_write_refused(cluster: LocalCluster, node: int) -> bool:
    """Write to a node of a minority. Return False if the outcome is unknown, and raise Violation if it succeeds."""
    with suppress(Unknown):
        status = cluster.put(node, f"minority/{node}", "1").status
        if status < 300:
            raise Violation(f"node{node} acknowledged a write without a majority")
        return status != 504
    return False


def prevote() -> Iterator[Result]:
    with_ms, without_ms = _return_gap_ms(pre_vote=True), _return_gap_ms(pre_vote=False)
    gain = 1 - with_ms / without_ms
    change = f"{abs(gain):.0%} {'faster' if gain >= 0 else 'slower'}"
    yield Result(f"{change} ({with_ms:,.0f} ms against {without_ms:,.0f} ms)", gain >= 0.7)


def _return_gap_ms(*, pre_vote: bool) -> float:
    with StandaloneCluster(settings={"raft.pre_vote": str(pre_vote).lower()}, is_relayed=True) as cluster:
        load = CheckedLoad(cluster)
        with load.running():
            rounds = [
                isolate_and_return(cluster, load.writer, _ELECTION_TIMEOUT_MS, _PARTITION_TIMEOUTS, _PARTITION_TIMEOUTS)
                for _ in range(ROUNDS)
            ]
        load.verify()
    return statistics.median(one.gap_ms for one in rounds)


def availability() -> Iterator[Result]:
    """Kill each process and then the whole node, on a follower and on the leader. The cluster must restart them."""
    with LocalCluster(settings={"cluster.self_healing": "true"}) as cluster:
        load = CheckedLoad(cluster)
        with load.running():
            for process, offset in product((*PROCESSES, None), (1, 0)):
                sleep_ms(_HOLD_MS)
                node = (cluster.leader_of_all() + offset) % cluster.nodes
                kill_now(cluster.pids(node), process)
                wait_until_served(cluster, node)
        load.verify()
    times = [*load.writer.times, *load.reader.times]
    total = len(times) + load.writer.given_up + load.reader.given_up
    timely = sum(ended_ns - begun_ns <= NS_PER_S for begun_ns, ended_ns in times)
    yield Result(f"{timely / total:.2%} answered within 1 s ({timely:,} of {total:,})", timely >= 0.999 * total)
