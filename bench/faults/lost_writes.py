"""Counts the acknowledged writes that Redis with Sentinel and VaultDB lose in the same faults.

    python -m bench lost-writes [--faults kill stall partition] [--stores redis min-replicas wait vaultdb] [--rounds 3]

Each round starts three new hosts. A redis-py client finds the leader through Sentinel, and appends up to 200 numbers a
second to a list. After the failover, the list is compared with the acknowledgements.

    kill        kill -9 of all processes on the leader's host
    stall       the leader's host is cut off from the other two, and killed 300 ms later
    partition   it is cut off for 10 s (longer if no new leader exists yet), while the client can reach all hosts

    redis          appendfsync always
    min-replicas   also min-replicas-to-write 1 and min-replicas-max-lag 2
    wait           like redis, but a write counts as acknowledged only if WAIT 1 500 confirms it
    vaultdb        the default settings

The exit status is 0 only if every store fails over and VaultDB loses nothing. It needs root, iproute2 and nftables.
"""

from __future__ import annotations

import contextlib
import itertools
import shutil
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

import redis

from bench.harness import network, results, tables
from bench.harness.cluster import kill_now, wait_until
from bench.harness.hosts import HostCluster
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from bench.harness.sentinel import CLIENT_OPTIONS, MASTER_NAME, SENTINEL_PORT, SentinelCluster
from vaultdb.runtime.clock import sleep_ms

FAULTS = {
    "kill": "The leader is killed",
    "stall": "Replication stalls for 300 ms, then the leader is killed",
    "partition": "The leader is cut off from its peers for 10 s",
}
STORES = {"redis": "Redis", "min-replicas": "with `min-replicas-to-write`", "wait": "with `WAIT`", "vaultdb": "VaultDB"}
COLUMNS = ("fault", *STORES.values())
_NODES = 3
_ATTEMPTS = 5
_KEY = "fills"
_INTERVAL_S = 0.005
_STALL_MS, _PARTITION_MS = 300, 10_000
_WRITES = 200
"""The number of acknowledged writes before the fault, and again after the recovery."""


class _AddressedCluster(HostCluster):
    """Its sentinels reply with IP addresses, because the client cannot resolve the names of the hosts."""

    def host_of(self, node: int) -> str:
        return self.network.address(node)


def _new_cluster(store: str) -> HostCluster | SentinelCluster:
    if store == "vaultdb":
        return _AddressedCluster(_NODES)
    settings = ("min-replicas-to-write 1", "min-replicas-max-lag 2") if store == "min-replicas" else ()
    return SentinelCluster(_NODES, *settings)


def _connect(cluster: HostCluster | SentinelCluster, leader: int) -> Any:
    """Return a client that asks the leader's sentinel first, so that it writes to the leader in VaultDB too."""
    sentinels = []
    for node in sorted(range(_NODES), key=lambda node: node != leader):
        port = cluster.ports(node)["native"] if isinstance(cluster, HostCluster) else SENTINEL_PORT
        sentinels.append((cluster.network.address(node), port))
    return redis.Sentinel(sentinels, sentinel_kwargs=CLIENT_OPTIONS, **CLIENT_OPTIONS).master_for(MASTER_NAME)


@contextlib.contextmanager
def _writing(client: redis.Redis, *, waits: bool) -> Iterator[list[int]]:
    """Write before, during and after the block. Yields the growing list of acknowledged numbers."""
    acknowledged: list[int] = []
    stopping, numbers = threading.Event(), itertools.count()

    def write() -> None:
        while not stopping.wait(_INTERVAL_S):
            number, pipeline = next(numbers), client.pipeline(transaction=False)
            pipeline.rpush(_KEY, number)
            if waits:
                pipeline.wait(1, 500)
            with contextlib.suppress(redis.RedisError):
                if pipeline.execute()[-1]:
                    acknowledged.append(number)

    def wait_for_writes() -> None:
        wanted = len(acknowledged) + _WRITES
        wait_until(lambda: len(acknowledged) >= wanted, "writes are acknowledged")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for_writes()
        yield acknowledged
        wait_for_writes()
    finally:
        stopping.set()
        writer.join()


def _fail_over(cluster: HostCluster | SentinelCluster, leader: int, fault: str) -> int:
    """Inject the fault, and return the new leader once all surviving nodes follow it."""
    pids, others = cluster.pids(leader), [node for node in range(_NODES) if node != leader]
    if fault != "kill":
        cluster.network.cut(*(link for other in others for link in ((leader, other), (other, leader))))
        sleep_ms(_STALL_MS if fault == "stall" else _PARTITION_MS)
    if fault != "partition":
        kill_now(pids)
        return cluster.leader(but=leader, among=others)
    cluster.leader(but=leader, among=others)
    cluster.network.heal()
    return cluster.leader_of_all()


def run_round(store: str, fault: str) -> tuple[int, int]:
    """Return the numbers of lost and of acknowledged writes. Raises TimeoutError if the store does not recover."""
    for _ in range(_ATTEMPTS):
        with _new_cluster(store) as cluster, cluster.network.inside(_NODES):
            leader = cluster.leader_of_all()
            with _connect(cluster, leader) as client, _writing(client, waits=store == "wait") as written:
                if cluster.leader_of_all() != leader:
                    continue  # A busy machine has caused an election, so the fault would miss the client's node.
                leader = _fail_over(cluster, leader, fault)
            with _connect(cluster, leader) as client:
                return len({*written} - {*map(int, client.lrange(_KEY, 0, -1))}), len(written)
    raise TimeoutError("the leader keeps changing without a fault")


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=[*FAULTS])
    parser.add_argument("--stores", nargs="+", choices=STORES, default=[*STORES])
    parser.add_argument("--rounds", type=int, choices=range(1, 101), default=3, metavar="N", help="of each combination")
    arguments = results.parse(parser)
    if reason := network.missing_requirement() or (not shutil.which("redis-server") and "redis-server not found"):
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    figures: Counter[str] = Counter()
    violations = []
    for _, fault, store in itertools.product(range(arguments.rounds), arguments.faults, arguments.stores):
        lost, written = run_round(store, fault)
        figures.update({f"{fault}_{store}_lost": lost, f"{fault}_{store}_writes": written})
        print(message := f"{fault}: {store} lost {lost} of {written} acknowledged writes", flush=True)
        if lost and store == "vaultdb":
            violations.append(message)

    def cell(name: str) -> str:
        return f"{figures[f'{name}_lost']:,} of {figures[f'{name}_writes']:,}" if f"{name}_lost" in figures else "–"

    rows = [[FAULTS[fault], *(cell(f"{fault}_{store}") for store in STORES)] for fault in arguments.faults]
    print(tables.table(COLUMNS, rows))
    return results.report(CampaignResult(figures, violations), arguments.json)
