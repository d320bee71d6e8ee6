"""Kills the leader again and again under a steady load of writes. No acknowledged write may be lost.

    python -m bench leader-kills [--kills 20] [--rate 100] [--reads 100]

Kills (-9) alternate between the whole node and its consensus process alone. The gap is the time from the kill until a
write that started after it is acknowledged by a surviving node. With --reads, linearizable reads run beside the writes,
so that leases are in use and followers stay with their leader. Their gap is measured in the same way, and each read
must show the last write that was acknowledged when it started. The exit status is 0 only if every acknowledged write is
there at the end, on every node, and no read was stale.
"""

from __future__ import annotations

import argparse
import statistics
from typing import NamedTuple

from bench.harness.cluster import QUICK_RESTARTS, LocalCluster, kill_now
from bench.load.steady import Reader, Writer, lost_writes, running
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

_SETTLE_MS = 1_000
"""The time of undisturbed load between two kills."""


class LeaderKill(NamedTuple):
    """One kill of a leader, and the gaps in writes and reads that it caused."""

    what: str
    node: int
    gap_ms: float
    read_gap_ms: float | None


class KillCampaign(NamedTuple):
    """The result of a run: the kills of leaders, the writer and reader with their statistics, and the keys that were
    lost.
    """

    kills: list[LeaderKill]
    writer: Writer
    reader: Reader | None
    lost: list[str]

    @property
    def has_passed(self) -> bool:
        """Whether no write was lost, no request was given up, and no read was stale."""
        reader = self.reader
        return not self.lost and not self.writer.given_up and not (reader and (reader.given_up or reader.stale))


def kill_leaders(cluster: LocalCluster, kills: int, writer: Writer, reader: Reader | None) -> list[LeaderKill]:
    """Kill leaders while the loads run. Returns with all nodes up."""
    results = []
    for number in range(kills):
        sleep_ms(_SETTLE_MS)
        leader = cluster.leader_of_all()
        pids = cluster.pids(leader)
        is_node = number % 2 == 0
        killed_ns = monotonic_ns()
        kill_now(pids, None if is_node else "consensus")
        gap_ms = writer.wait_for_success(killed_ns)
        read_gap_ms = reader.wait_for_success(killed_ns) if reader else None
        results.append(LeaderKill("node" if is_node else "consensus", leader, gap_ms, read_gap_ms))
        reads = "" if read_gap_ms is None else f", of reads {read_gap_ms:7.1f} ms"
        print(f"kill {number + 1:3}  {results[-1].what:9} of node{leader}  gap {gap_ms:7.1f} ms{reads}", flush=True)
        if is_node:
            cluster.restart(leader)
    cluster.leader_of_all()
    return results


def campaign(kills: int, rate: float, read_rate: float = 0) -> KillCampaign:
    """Start five nodes, kill leaders, and look for lost writes. At the end the digests of all nodes are equal."""
    with LocalCluster(5, settings=QUICK_RESTARTS) as cluster:
        writer = Writer(cluster, rate)
        reader = Reader(cluster, read_rate, writer) if read_rate else None
        with running(*([writer, reader] if reader else [writer])):
            results = kill_leaders(cluster, kills, writer, reader)
        digest = cluster.digests()
        lost = lost_writes(cluster, writer)
        print(
            f"all nodes: {digest['keys']:,} keys, digest {digest['digest'][:16]}… at index {digest['applied_index']:,}"
        )
    return KillCampaign(results, writer, reader, lost)


def summary(what: str, gaps: list[float]) -> str:
    return f"{len(gaps)} kills, {what} median {statistics.median(gaps):.0f} ms, worst {max(gaps):.0f} ms"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second")
    parser.add_argument("--reads", type=float, default=0.0, help="linearizable reads begun per second")
    arguments = parser.parse_args()
    found = campaign(arguments.kills, arguments.rate, arguments.reads)
    results, writer, reader, lost = found
    for what in ("node", "consensus", "all"):
        chosen = [kill for kill in results if what in ("all", kill.what)]
        if chosen:
            print(f"{what:9}: {summary('gap', [kill.gap_ms for kill in chosen])}")
        read_gaps = [kill.read_gap_ms for kill in chosen if kill.read_gap_ms is not None]
        if read_gaps:
            print(f"{what:9}: {summary('gap of reads', read_gaps)}")
    latencies = sorted((ended - begun) / NS_PER_MS for begun, ended in writer.times)
    print(
        f"writes   : {len(writer.acknowledged):,} acknowledged, slowest {latencies[-1]:.0f} ms,"
        f" {writer.given_up} given up, {writer.unknown} tries of unknown outcome, {len(lost)} LOST"
    )
    if reader:
        print(f"reads    : {len(reader.times):,} answered, {reader.given_up} given up, {reader.stale} STALE")
    return 0 if found.has_passed else 1
