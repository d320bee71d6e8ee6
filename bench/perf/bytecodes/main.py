"""Counts the Python bytecodes that one request of a single client costs in the processes of five nodes.

    python -m bench bytecodes [--request HSET] [--tree "leader consensus"]

The cluster is real, but the counts hardly depend on the machine or its load. The cluster's clock moves only between
requests, and consensus and storage run one process at a time, so every acknowledgement arrives alone, as it does
between separate machines. Heartbeats and other timers are included, except for those of the api. The origin is the
follower that gets the requests, or else another follower.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import socket
import sys
from collections import Counter
from pathlib import Path

import psutil

from bench.harness import tables
from bench.harness.builds import PROGRAM
from bench.harness.cluster import TIMEOUT_MS, LocalCluster, wait_until
from bench.harness.results import plain_parser
from bench.load.dialects import redis_command
from bench.perf.bytecodes import tracer
from bench.perf.bytecodes.tracer import NOW_NS, SCENARIO, Stack
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

SCENARIOS = TO_LEADER, _, WITH_LEASES = ("to the leader", "through a follower", "with read leases on all nodes")
_PUTS = 250
"""Followers apply entries in batches, and one batch more or less must hardly change the average."""
_GAP_MS = 4
_TREE_BYTECODES_MIN = 20
_PUT = b"PUT /key/k%04d HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100\r\n\r\n" + b"x" * 100
_GET = b"GET /key/k0000 HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
REQUESTS = {
    "put": _PUT,
    "GET": redis_command("GET", "k0000"),
    "SET": redis_command("SET", "k%04d", "x" * 100),
    "HSET": redis_command("HSET", "hash", "f%04d", "x" * 100),
}
"""A put over HTTP, and commands of the Redis protocol. A number of four digits replaces `%04d`."""
_PATIENT = {"raft.election_timeout_min_ms": "3000", "raft.election_timeout_max_ms": "4000"}
"""With these settings, a busy machine does not change the leader before the clock has stopped."""


class TracedCluster(LocalCluster):
    """Five nodes whose clock and scheduling are controlled from here, once `take_control` has been called."""

    def __init__(self, program: Path) -> None:
        super().__init__(5, program=program, settings=_PATIENT)
        self.words = tracer.shared_words(self.directory)
        self.resources = contextlib.ExitStack()
        self._links: list[tuple[str, int, socket.socket]] = []
        self._waiting: dict[socket.socket, tuple[int, list[int]]] = {}
        """The deadline and the descriptors for which each consensus and storage process waits."""
        self._free_threads: list[int] = []
        """The open stat files of the threads that are not scheduled here: those of ZeroMQ, and the api's loops."""

    def command(self, *arguments: str) -> list[str]:
        line = super().command(*arguments)
        traced = [sys.executable, tracer.__file__, str(self.directory), str(self._program), *line[2:]]
        return traced if arguments[0] == "start" else line

    def take_control(self) -> list[int]:
        """Stop the clock, and start tracing. Return the nodes, beginning with the leader."""
        leader = self.leader_of_all()
        self.words[NOW_NS] = monotonic_ns()
        nodes = sorted(range(self.nodes), key=lambda node: node != leader)
        roles = zip(("leader", "origin", "others", "others", "others"), map(self.pids, nodes), strict=True)
        names = {pids[kind]: f"{role} {kind}" for role, pids in roles for kind in ("api", "consensus", "storage")}
        for process in self.processes():
            if process.pid not in names:
                process.suspend()  # It takes no part in a put, and might ask for the status.
        listener = self.resources.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(str(self.directory / "turns"))
        listener.listen()
        listener.settimeout(TIMEOUT_MS / 1000)
        for pid, name in names.items():
            os.kill(pid, tracer.BEGIN)
            link = self.resources.enter_context(listener.accept()[0])
            link.settimeout(TIMEOUT_MS / 1000)
            self._links.append((name, pid, link))
            for task in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if "ZMQbg/IO" in (task / "comm").read_text() or ("api" in name and task.name == str(pid)):
                        self._free_threads.append(self.resources.enter_context((task / "stat").open("rb")).fileno())
        for name, _, link in self._links:
            if "api" not in name:
                self._await_poll(link)
        return nodes

    def connect(self, node: int, port: str) -> socket.socket:
        return self.resources.enter_context(socket.create_connection((self.host, self.ports(node)[port]), 10))

    def advance(self, duration_ms: int) -> None:
        """Move the clock, and run the processes until all of them wait."""
        self.words[NOW_NS] += duration_ms * NS_PER_MS
        wait_until(self._is_at_rest, "all processes wait", poll_ms=0.2)

    def exchange(self, client: socket.socket, request: bytes) -> None:
        """Send a request, and run the cluster until it has succeeded. The clock moves only if it waits for a timer."""
        client.sendall(request)
        for attempt in range(1_000):
            self.advance(min(attempt, 1))
            if select.select([client], [], [], 0.02)[0]:
                break
        if not (response := client.recv(65_536)).startswith((b"HTTP/1.1 200", b"+OK", b":", b"$100")):
            raise OSError(f"a request failed: {response!r}")

    def collect(self) -> dict[str, Counter[Stack]]:
        """Return the bytecodes of each scenario by call stack, including callees. A stack begins with its process."""
        found: list[Counter[Stack]] = [Counter() for _ in range(1 + len(SCENARIOS))]
        for name, pid, link in self._links:
            os.kill(pid, tracer.REPORT)
            with link.makefile("rb") as report:
                for (scenario, stack), bytecodes in pickle.load(report).items():
                    for depth in range(len(stack) + 2):
                        found[scenario][(name, *stack)[:depth]] += bytecodes
        return dict(zip(SCENARIOS, found[1:], strict=True))

    def close(self) -> None:
        for process in self.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        for link in self._waiting:
            self._close_descriptors(link)
        self.resources.close()
        super().close()

    def processes(self) -> list[psutil.Process]:
        """Leave out this process, which has the shared words open."""
        return [process for process in super().processes() if process.pid != os.getpid()]

    def _is_at_rest(self) -> bool:
        """Give a turn to the first process that has work. Return True if none has, and no message is in transit."""
        if any(b") S " not in os.pread(thread, 64, 0) for thread in self._free_threads * 2):
            return False
        for link, (due_ns, fds) in self._waiting.items():
            if due_ns <= self.words[NOW_NS] or select.select(fds, [], [], 0)[0]:
                self._close_descriptors(link)
                link.send(b".")
                self._await_poll(link)
                return False
        return True

    def _await_poll(self, link: socket.socket) -> None:
        due_ns, fds, _, _ = socket.recv_fds(link, 64, 64)
        self._waiting[link] = int(due_ns), fds

    def _close_descriptors(self, link: socket.socket) -> None:
        while fds := self._waiting[link][1]:
            os.close(fds.pop())


def count(request: str = "put") -> dict[str, dict[Stack, int]]:
    """Return the bytecodes per request, by scenario and call stack. The empty stack has the total of the cluster."""
    with TracedCluster(PROGRAM) as cluster:
        nodes = cluster.take_control()
        clients = [cluster.connect(node, "http") for node in nodes]
        senders = clients if request == "put" else [cluster.connect(node, "native") for node in nodes[:2]]
        if request != "put":  # The reads need this key.
            cluster.exchange(clients[0], _PUT % 0)
        for _ in range(60):  # The reads of the start must no longer keep a lease alive.
            cluster.advance(50)
        for number, scenario in enumerate(SCENARIOS, 1):
            for put in range(-10, _PUTS):
                cluster.words[SCENARIO] = 0
                if scenario == WITH_LEASES and put % 5 == 0:
                    for client in clients:
                        cluster.exchange(client, _GET)
                    sleep_ms(250 if put < 0 else 0)  # The api's timer must notice the reads.
                cluster.words[SCENARIO] = 0 if put < 0 else number
                cluster.advance(10 * _GAP_MS if put < -5 else _GAP_MS)
                cluster.exchange(senders[scenario != TO_LEADER], REQUESTS[request].replace(b"%04d", b"%04d" % abs(put)))
        cluster.words[SCENARIO] = 0
        found = cluster.collect()
    return {name: {stack: total // _PUTS for stack, total in counts.items()} for name, counts in found.items()}


def main() -> None:
    parser = plain_parser(__doc__)
    parser.add_argument("--tree", action="append", default=[], metavar="PROCESS", help="also list this row's calls")
    parser.add_argument("--request", choices=REQUESTS, default="put")
    options = parser.parse_args()
    found = count(options.request).values()
    stacks = {stack for counts in found for stack in counts if counts[stack] >= _TREE_BYTECODES_MIN}
    rows = [
        (". " * len(stack[1:]) + ("all five nodes", *stack)[-1], *(f"{counts.get(stack, 0):,}" for counts in found))
        for stack in sorted(stacks)
        if len(stack) <= 1 or stack[0] in options.tree
    ]
    print(tables.table((f"bytecodes per {options.request}", *SCENARIOS), rows))
