"""Measures what clients see when something happens to the leader: the longest time in which no write succeeds.

    python -m bench leader-faults [--faults kill pause ...] [--rounds 9] [--store etcd] [--rate 100] [--reads 100]

Five nodes on separate hosts (network namespaces) take writes at a fixed rate, in turn. Each round injects one fault
into the leader, holds it for at least HOLD_MS, ends it, and waits until all nodes follow one leader again. The gap is
measured from the fault until a second after its end, so that it includes the return of the old leader.

    kill        kill -9 of all its processes; it is started again after the gap
    two         the same for a follower and the leader
    consensus   kill -9 of its consensus process alone, which its supervisor starts again (VaultDB only)
    pause       SIGSTOP, then SIGCONT
    blackhole   all packets from and to its host are lost, those of clients too
    deaf        it receives no packet of the other nodes; they receive its packets
    mute        they receive none of its packets; it receives theirs
    stall       its disk completes no sync

With --reads, linearizable reads run beside the writes, and each must show the last write that was acknowledged when it
started. The exit status is 0 only if every acknowledged write is there at the end, no request was given up after 10 s,
no read was stale, and all nodes have the same state. It needs root, iproute2 and nftables; `stall` needs strace.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from bench.harness import network, results, strace
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster, kill_now, wait_until
from bench.harness.etcd import EtcdCluster
from bench.harness.etcd import missing_requirement as why_no_etcd
from bench.harness.hosts import HostCluster
from bench.harness.isolation import SKIPPED
from bench.harness.network import Network
from bench.harness.results import CampaignResult
from bench.harness.strace import SyscallFault
from bench.load.steady import Reader, Writer, longest_gap_ms, lost_writes, running, slowest_ms
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until, sleep_ms

NODES = 5
HOLD_MS = 5_000
"""The minimum duration of a fault. It is longer than an election takes, and longer than a leader keeps its role without
hearing from a majority.
"""
SETTLE_MS = 1_000
_GIVE_UP_MS = 60_000
_POLL_MS = 10

AnyCluster = HostCluster | EtcdCluster


@contextlib.contextmanager
def killed(cluster: LocalCluster | EtcdCluster, *nodes: int) -> Iterator[None]:
    """Kill these nodes in order, and restart them after the block."""
    with contextlib.ExitStack() as restarts:
        for node in nodes:
            cluster.kill(node)
            restarts.callback(cluster.restart, node)
        yield


def kill_two(cluster: AnyCluster, leader: int) -> contextlib.AbstractContextManager[None]:
    """Kill a follower and then the leader, so that the follower takes no part in the election."""
    return killed(cluster, (leader + 1) % NODES, leader)


@contextlib.contextmanager
def consensus(cluster: AnyCluster, leader: int) -> Iterator[None]:
    kill_now(cluster.pids(leader), "consensus")
    yield


def pause(cluster: AnyCluster, leader: int) -> contextlib.AbstractContextManager[None]:
    return cluster.paused(leader)


def _cut(cluster: AnyCluster, links: Sequence[tuple[int, int]]) -> Iterator[None]:
    try:
        cluster.network.cut(*links)
        yield
    finally:
        cluster.network.heal()


@contextlib.contextmanager
def blackhole(cluster: AnyCluster, leader: int) -> Iterator[None]:
    others = [host for host in range(NODES + 1) if host != leader]
    yield from _cut(cluster, [link for other in others for link in ((other, leader), (leader, other))])


@contextlib.contextmanager
def deaf(cluster: AnyCluster, leader: int) -> Iterator[None]:
    yield from _cut(cluster, [(node, leader) for node in range(NODES) if node != leader])


@contextlib.contextmanager
def mute(cluster: AnyCluster, leader: int) -> Iterator[None]:
    yield from _cut(cluster, [(leader, node) for node in range(NODES) if node != leader])


@contextlib.contextmanager
def stall(cluster: AnyCluster, leader: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for name, pid in cluster.pids(leader).items():
            if name in ("consensus", "storage", "etcd"):
                stack.enter_context(SyscallFault(pid, "fsync,fdatasync", f"delay_enter={_GIVE_UP_MS * 1000}"))
        yield


FAULTS: dict[str, Callable[[AnyCluster, int], contextlib.AbstractContextManager[None]]] = {
    "kill": killed,
    "two": kill_two,
    **{one.__name__: one for one in (consensus, pause, blackhole, deaf, mute, stall)},
}


class FaultRounds:
    """Injects faults one after another while the loads run."""

    def __init__(self, cluster: AnyCluster, writer: Writer, reader: Reader | None) -> None:
        self._cluster = cluster
        self.loads = [writer, *([reader] if reader else [])]
        self.gaps_ms: dict[str, list[float]] = defaultdict(list)
        self.slowest_ms: dict[str, list[float]] = defaultdict(list)
        self.violations: list[str] = []

    def run(self, name: str) -> None:
        """Inject one fault. Raises TimeoutError if some nodes have not come back since the previous one."""
        leader = self._cluster.leader_of_all()
        sleep_ms(SETTLE_MS)
        begun_ns = monotonic_ns()
        hold_until_ns = deadline_after_ms(HOLD_MS)
        with FAULTS[name](self._cluster, leader):
            self._wait_for_success(name)
            if name not in ("kill", "two", "consensus"):
                sleep_ms(max(0.0, ms_until(hold_until_ns)))
        sleep_ms(SETTLE_MS)
        ended_ns = monotonic_ns()
        # Measure each load separately, so that successful writes do not hide a gap in the reads.
        self.gaps_ms[name].append(max(longest_gap_ms([load], begun_ns, ended_ns) for load in self.loads))
        self.slowest_ms[name].append(slowest_ms(self.loads, begun_ns, ended_ns))
        print(
            f"{name:9} {len(self.gaps_ms[name]):3}  node{leader}  longest gap {self.gaps_ms[name][-1]:7.0f} ms,"
            f" slowest request {self.slowest_ms[name][-1]:7.0f} ms",
            flush=True,
        )

    def _wait_for_success(self, name: str) -> None:
        """Wait until each load has had a success with a request that started after this call. Record a violation if
        that takes too long.
        """
        now_ns = monotonic_ns()
        try:
            wait_until(lambda: all(load.has_succeeded(now_ns) for load in self.loads), name, _GIVE_UP_MS, _POLL_MS)
        except TimeoutError:
            self.violations.append(f"{name}: nothing succeeded within {_GIVE_UP_MS} ms")


def campaign(names: Sequence[str], rounds: int, rate: float, read_rate: float, store: str) -> CampaignResult:
    """Inject the faults in turns, so that other activity on the machine affects all of them alike."""
    new_cluster = (
        EtcdCluster(NODES, network=Network(NODES + 1))
        if store == "etcd"
        else HostCluster(NODES, settings=QUICK_RESTARTS)
    )
    with new_cluster as cluster:
        writer = Writer(cluster, rate, avoids_failed_nodes=True)
        reader = Reader(cluster, read_rate, writer, avoids_failed_nodes=True) if read_rate else None
        run = FaultRounds(cluster, writer, reader)
        with contextlib.ExitStack() as load_runs:
            with cluster.on_client_host():  # the load's thread inherits this network namespace
                load_runs.enter_context(running(*run.loads))
            try:
                for name in [name for _ in range(rounds) for name in names]:
                    run.run(name)
                cluster.leader_of_all()
            except TimeoutError as error:
                run.violations.append(str(error))
        with cluster.on_client_host():
            lost = lost_writes(cluster, writer)
        try:
            cluster.digests()
        except TimeoutError as error:
            run.violations.append(str(error))
    violations = [*run.violations, *(f"{key} was acknowledged and is not there" for key in lost)]
    violations += [f"{load.given_up} requests were given up after 10 s" for load in run.loads if load.given_up]
    figures: dict[str, float] = {
        "rounds": rounds,
        "writes_acknowledged": len(writer.acknowledged),
        "writes_lost": len(lost),
        "tries_unknown": writer.unknown,
    }
    for name in names:
        figures |= results.spread(f"{name}_gap_ms", run.gaps_ms[name])
        figures |= results.spread(f"{name}_slowest_ms", run.slowest_ms[name])
    if reader:
        figures |= {"reads": len(reader.times), "reads_stale": reader.stale}
        violations += [f"{reader.stale} reads were stale"] if reader.stale else []
    return CampaignResult(figures, violations)


def missing_requirement(names: Sequence[str], store: str) -> str | None:
    """Return the reason why these faults cannot be injected on this machine, or None if they can."""
    return (
        network.missing_requirement()
        or ("stall" in names and strace.missing_requirement())
        or (store == "etcd" and why_no_etcd())
        or None
    )


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=["kill"])
    parser.add_argument("--rounds", type=int, default=9, help="of each fault")
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second")
    parser.add_argument("--reads", type=float, default=0.0, help="linearizable reads begun per second")
    parser.add_argument("--store", choices=("vaultdb", "etcd"), default="vaultdb")
    arguments = results.parse(parser)
    if reason := missing_requirement(arguments.faults, arguments.store):
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    found = campaign(arguments.faults, arguments.rounds, arguments.rate, arguments.reads, arguments.store)
    return results.report(found, arguments.json)
