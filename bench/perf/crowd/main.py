"""Starts a hundred clients together, and then a thousand, on three nodes with TLS and tokens.

    python -m bench crowd [--clients 100 1000] [--rounds 5] [--parts crowds resume costs]

crowds  Each client holds a lease, loads a mirror of 0.1 MB (every tenth, 1.2 MB), watches its own key, and sends the
        first commands of a Redis program, while a feed writes quotes. Every client's key and a mirrored key then change
        once a second. After some of these rounds, a follower is killed, and later restarted. Then the leader is killed.
resume  As many watches as in the largest crowd resume from before ten times as many changes, on VaultDB and on etcd.
costs   Measures the cost of a connection, a watch and a mirror for the sizing page.

The exit status is 0 only if no client saw an error, missed a change or lost its lease, the nodes' CPU time and memory
grew at most 1.2 times as much as the number of clients, and the watches resumed no slower than etcd's. The clients
share two processes on the machine of the nodes, and each process starts them as fast as its CPU time allows.
"""

from __future__ import annotations

import multiprocessing
import resource
import statistics
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count, pairwise
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from bench.harness import tables
from bench.harness.cluster import LocalCluster, kill_now
from bench.harness.etcd import EtcdCluster
from bench.harness.results import CampaignResult, plain_parser, report
from bench.perf.crowd import clients, costs
from bench.perf.crowd.clients import Endpoints
from bench.perf.crowd.resume import resume_ms
from bench.perf.idle import processor_seconds
from vaultdb import Client
from vaultdb.client.admin import ClusterAdmin
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

COLUMNS = ("clients", "start (s)", "node CPU (s)", "node memory (MB)", "faults")
RESUME_COLUMNS = ("resumed watches", "missed changes", "VaultDB (ms)", "etcd (ms)")
COST_COLUMNS = ("each", "memory (kB)", "CPU to open (ms)", "idle CPU (ms/s)")
GROWTH_MAX = 1.2
_NODES = 3
_TOKENS = 30
_PROCESSES = 2
_QUOTES_PER_S = 50
_RESUME_ROUNDS = 5
_REPLY_TIMEOUT_S = 240.0


class CrowdOutcome(NamedTuple):
    clients: int
    start_s: float
    """The time until the last client had started."""
    cpu_s: float
    memory_mb: float
    """The largest sum of the nodes' proportional set sizes, measured after the start and before each kill."""
    faults: list[str]

    def cells(self) -> list[object]:
        return [
            f"{self.clients:,}",
            f"{self.start_s:.1f}",
            f"{self.cpu_s:.1f}",
            f"{self.memory_mb:.0f}",
            len(self.faults),
        ]


def excessive_growth(small: CrowdOutcome, large: CrowdOutcome) -> list[str]:
    factors = {"CPU time": large.cpu_s / small.cpu_s, "memory": large.memory_mb / small.memory_mb}
    return [
        f"{large.clients} clients cost {factor:.1f} times the {name} of {small.clients}"
        for name, factor in factors.items()
        if factor > GROWTH_MAX * large.clients / small.clients
    ]


@contextmanager
def prepared_cluster() -> Iterator[tuple[LocalCluster, Endpoints, Client[bytes]]]:
    """Start a cluster, create its tokens all at once, and write the data of the mirrors."""
    with LocalCluster(_NODES, is_secure=True) as cluster:
        ports = [cluster.ports(node) for node in range(_NODES)]

        def create_token(number: int) -> str:
            address = cluster.host, ports[number % _NODES]["http"]
            admin = ClusterAdmin([address], timeout_s=30, trust=cluster.trust, token=cluster.token)
            return str(admin.create_token({"name": f"desk{number}", "read": [""], "write": ["account/"]})["token"])

        with ThreadPoolExecutor(_TOKENS) as threads:
            tokens = [*threads.map(create_token, range(_TOKENS))]
        nodes = [f"{cluster.host}:{one['http']}" for one in ports]
        with Client(nodes, token=cluster.token, cacert=cluster.cacert) as writer:
            keys = [f"{clients.REFERENCE}{number:04}" for number in range(clients.REFERENCE_KEYS)]
            writer.put_many(dict.fromkeys(keys, clients.REFERENCE_VALUE) | {clients.ROUND_KEY: b"0"})
            yield cluster, Endpoints(nodes, [one["native"] for one in ports], cluster.cacert, tokens), writer


@contextmanager
def feeding(writer: Client[bytes]) -> Iterator[None]:
    """Write quotes during the block."""
    is_over = threading.Event()

    def write() -> None:
        with writer.feed() as quotes:
            for number in count():
                quotes.put(f"quote/{number % 100}", b"%d" % number)
                if is_over.wait(1 / _QUOTES_PER_S):
                    return

    with ThreadPoolExecutor(1) as thread:
        written = thread.submit(write)
        try:
            yield
        finally:
            is_over.set()
        written.result()


def _exchange(pipes: list[Connection], *messages: object) -> list[Any]:
    """Send the messages to all client processes, and return the next message of each."""
    for pipe in pipes:
        for message in messages:
            pipe.send(message)
    if not all(pipe.poll(_REPLY_TIMEOUT_S) for pipe in pipes):
        raise TimeoutError(f"a client process has not replied within {_REPLY_TIMEOUT_S:.0f} s")
    return [pipe.recv() for pipe in pipes]


def run_crowd(size: int, rounds: int, ttl_s: float = 10.0) -> CrowdOutcome:
    """`rounds` is the number of rounds of changes before, between and after the kills."""
    with prepared_cluster() as (cluster, endpoints, writer), feeding(writer), ExitStack() as stack:
        pipes: list[Connection] = []
        for first in range(_PROCESSES):
            context = multiprocessing.get_context("spawn")
            pipe, other_end = context.Pipe()
            process = context.Process(
                target=clients.run_process,
                args=(endpoints._replace(ttl_s=ttl_s), range(first, size, _PROCESSES), other_end),
            )
            process.start()
            other_end.close()
            stack.callback(process.join)
            stack.callback(process.kill)
            pipes.append(pipe)
        _exchange(pipes)
        running = {node: costs.node_processes(cluster, node) for node in range(_NODES)}
        cpu_s, sizes_bytes, written = -sum(map(processor_seconds, running.values())), [], count(1)

        def write_rounds() -> None:
            sizes_bytes.append(sum(map(costs.memory_bytes, running.values())))
            for _ in range(rounds):
                keys = [*map(clients.own_key, range(size)), clients.ROUND_KEY]
                writer.put_many(dict.fromkeys(keys, b"%d" % next(written)))
                sleep_ms(1_000)
            sizes_bytes.append(sum(map(costs.memory_bytes, running.values())))

        began_ns = monotonic_ns()
        _exchange(pipes, None)
        start_s = (monotonic_ns() - began_ns) / NS_PER_S
        write_rounds()
        for is_leader in (False, True):
            victim = (cluster.leader_of_all() + (not is_leader)) % _NODES
            pids = cluster.pids(victim)
            cpu_s += processor_seconds(running.pop(victim))
            kill_now(pids)
            write_rounds()
            if not is_leader:
                cluster.restart(victim)
                running[victim] = costs.node_processes(cluster, victim)
        faults = [fault for found in _exchange(pipes, next(written) - 1) for fault in found]
        cpu_s += sum(map(processor_seconds, running.values()))
    return CrowdOutcome(size, start_s, cpu_s, max(sizes_bytes) / 1e6, faults)


def compare_resuming(watches: int) -> list[str]:
    medians_ms = []
    for kind in (LocalCluster, EtcdCluster):
        with kind(_NODES) as cluster:
            medians_ms.append(statistics.median(resume_ms(cluster, watches, 10 * watches, _RESUME_ROUNDS)))
    print(tables.table(RESUME_COLUMNS, [[f"{one:,.0f}" for one in (watches, 10 * watches, *medians_ms)]]), flush=True)
    return ["the watches resumed more slowly than etcd's"] if medians_ms[0] > medians_ms[1] else []


def main() -> int:
    parser, parts = plain_parser(__doc__), ["crowds", "resume", "costs"]
    parser.add_argument("--clients", type=int, nargs="+", default=[100, 1_000])
    parser.add_argument("--rounds", type=int, default=5, help="before, between and after the kills")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    arguments = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    sizes, faults = sorted(arguments.clients), []
    if "crowds" in arguments.parts:
        print(tables.table(COLUMNS), flush=True)
        outcomes = []
        for size in sizes:
            outcomes.append(run_crowd(size, arguments.rounds))
            print(tables.row(outcomes[-1].cells()), flush=True)
        faults += [fault for outcome in outcomes for fault in outcome.faults]
        faults += [fault for pair in pairwise(outcomes) for fault in excessive_growth(*pair)]
    if "resume" in arguments.parts:
        faults += compare_resuming(sizes[-1])
    if "costs" in arguments.parts:
        with prepared_cluster() as (cluster, endpoints, _):
            rows = costs.measure(cluster, endpoints, max(sizes[-1] // 2, 1), 2 * arguments.rounds)
        print(tables.table(COST_COLUMNS, rows), flush=True)
    return report(CampaignResult({}, faults))
