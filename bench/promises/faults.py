"""Checks the promises about faults, with the default timeouts. Each check also verifies the data."""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from bench.faults.leader_faults import killed
from bench.faults.prevote import ReturnRound, isolate_and_return
from bench.faults.process_kills import PROCESSES, wait_until_served
from bench.harness.cluster import LocalCluster, kill_now
from bench.harness.nodes import StandaloneCluster
from bench.promises.report import Result, Violation
from bench.promises.safety import CheckedLoad
from vaultdb.errors import Unknown
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

ROUNDS = 3
_SETTLE_MS = 500
_HOLD_MS = 2_000
_FROZEN_MS = 3_000
_MINORITY_ATTEMPTS = 5
_ELECTION_TIMEOUT_MS = 600
_PARTITION_TIMEOUTS = 3
"""The length of a partition, and of the measurement after it, in election timeouts."""

FAILOVER_ROWS = tuple(
    ("A new leader within 1 s", f"{fault}: the worst pause of {ROUNDS}") for fault in ("killed", "frozen")
)
QUORUM_ROWS = (
    ("Two of five nodes may fail", "the leader and a follower are killed"),
    ("A minority accepts no write", "a third node is frozen and later killed, and the other two get writes"),
)
PREVOTE_ROWS = (
    ("PreVote makes recovery 70% faster", f"a node returns from a partition, the median pause of {ROUNDS}"),
)
AVAILABILITY_ROWS = (
    ("99.9% availability, with automatic recovery", "six processes and two nodes are killed, and two nodes frozen"),
)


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
        survivors = sorted(set(range(cluster.nodes)) - set(dead))
        load.verify(survivors)
        counts = f"{len(load.writer.times):,} writes, {len(load.reader.times):,} reads"
        yield Result(f"no write lost or repeated ({counts})", is_met=True)
        result = _minority(cluster, survivors)
        with load.running():
            cluster.leader_of_all()
        load.verify()
    yield result


def _minority(cluster: LocalCluster, survivors: list[int]) -> Result:
    """Write to two of three nodes while the third is frozen, and again after it is killed. Then restart all dead nodes.

    A leader that sees a connection close refuses writes before Raft gets them, so only a frozen node tests the rule for
    commits. The leader stays in the minority, and must get the write before it steps down.
    """
    refused: list[tuple[int, str]] = []

    def roles() -> list[int]:
        for node in survivors:
            wait_until_served(cluster, node)
        leader = cluster.leader()
        return [leader, *(node for node in survivors if node != leader)]

    def may_commit(node: int) -> bool:
        key = f"minority/{node}/{monotonic_ns()}"
        if is_refused := _is_write_refused(cluster, node, key):
            refused.append((node, key))
        return not is_refused

    with ThreadPoolExecutor() as pool:
        for _ in range(_MINORITY_ATTEMPTS):
            *minority, third = roles()
            with cluster.paused(third):
                was_proposed, _ = pool.map(may_commit, minority)
            if was_proposed:
                break
        *minority, third = roles()
        cluster.kill(third)
        list(pool.map(may_commit, minority))
    for node in (third, *(set(range(cluster.nodes)) - set(survivors))):
        cluster.restart(node)
    for node, key in refused:
        wait_until_served(cluster, node)
        if cluster.get(node, key) is not None:
            raise Violation(f"node{node} refused a write that was then executed")
    return Result("none acknowledged" if was_proposed else "invalid (the leader proposed no write)", was_proposed)


def _is_write_refused(cluster: LocalCluster, node: int, key: str) -> bool:
    """Write to a node of a minority. Return False if the outcome is unknown, and raise Violation if it succeeds."""
    with suppress(Unknown):
        status = cluster.put(node, key, "1").status
        if status < 300:
            raise Violation(f"node{node} acknowledged a write without a majority")
        return status != 504
    return False


def prevote() -> Iterator[Result]:
    """A new term misses the promise. It is no violation, because a busy machine can also cause an election."""
    rounds, without = _return_rounds(pre_vote=True), _return_rounds(pre_vote=False)
    with_ms, without_ms = (statistics.median(one.gap_ms for one in each) for each in (rounds, without))
    undisturbed_ms = statistics.median(one.baseline_ms for one in rounds)
    gain, terms = 1 - with_ms / without_ms, sum(one.terms for one in rounds)
    change = f"{abs(gain):.0%} {'faster' if gain >= 0 else 'slower'}"
    term = f"the term rose by {terms}" if terms else "same term"
    pauses = f"{with_ms:,.0f} ms against {without_ms:,.0f} ms, undisturbed {undisturbed_ms:,.0f} ms"
    yield Result(f"{change}, {term} ({pauses})", gain >= 0.7 and not terms)


def _return_rounds(*, pre_vote: bool) -> list[ReturnRound]:
    with StandaloneCluster(settings={"raft.pre_vote": str(pre_vote).lower()}, is_relayed=True) as cluster:
        load = CheckedLoad(cluster)
        with load.running():
            rounds = [
                isolate_and_return(cluster, load.writer, _ELECTION_TIMEOUT_MS, _PARTITION_TIMEOUTS, _PARTITION_TIMEOUTS)
                for _ in range(ROUNDS)
            ]
        load.verify()
    return rounds


def availability() -> Iterator[Result]:
    """Kill each process and then the whole node, on a follower and on the leader. The cluster must restart them. Then
    freeze a follower and the leader, whose connections stay open.
    """
    with LocalCluster(settings={"cluster.self_healing": "true"}) as cluster:
        load = CheckedLoad(cluster, by_client=True)
        with load.running():
            for process in (*PROCESSES, None):
                for node in _follower_and_leader(cluster):
                    kill_now(cluster.pids(node), process)
            for node in _follower_and_leader(cluster):
                with cluster.paused(node):
                    sleep_ms(_FROZEN_MS)
        load.verify()
    times = [*load.writer.times, *load.reader.times]
    total = len(times) + load.writer.given_up + load.reader.given_up
    timely = sum(ended_ns - begun_ns <= NS_PER_S for begun_ns, ended_ns in times)
    yield Result(f"{timely / total:.2%} answered within 1 s ({timely:,} of {total:,})", timely >= 0.999 * total)


def _follower_and_leader(cluster: LocalCluster) -> Iterator[int]:
    """Yield the follower that serves the most reads and then the leader, and wait after each until it has recovered.

    The clients would not notice a fault of a follower that none of them uses.
    """

    def reads() -> list[int]:
        return [cluster.status(node)["api"]["reads_total"] for node in range(cluster.nodes)]

    for is_leader in (False, True):
        before = reads()
        sleep_ms(_HOLD_MS)
        leader = cluster.leader_of_all()
        _, follower = max((count - before[node], node) for node, count in enumerate(reads()) if node != leader)
        node = leader if is_leader else follower
        yield node
        wait_until_served(cluster, node)
