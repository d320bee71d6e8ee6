"""Counts the work that one request of a single client costs: how often each process is woken, and its processor time.

One connection sends one request at a time to a follower. The work of the idle nodes in the same time is subtracted.
Wake-ups (voluntary context switches of all threads) hardly depend on what else the machine does, so
tests/system/test_budget.py can check them.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Self

from bench.harness.cluster import LocalCluster
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

_SETTLE_MS = 2_000
_IDLE_MS = 3_000
_PIPELINED = 16
_HTTP = b"HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
_VALUE = b"x" * 100


class RequestTemplate(NamedTuple):
    """A kind of request whose cost is measured, and how to recognize the end of its reply."""

    request: Callable[[int], bytes]
    """Builds the request with the given sequence number."""
    answer_end: bytes = b"}"
    port: str = "http"
    pipeline: int = 1
    """The number of requests that are sent before any reply is read."""


def _over_http(request_line: bytes, body: bytes = b"") -> RequestTemplate:
    return RequestTemplate(lambda _: request_line + b" " + _HTTP % (len(body), body))


def _over_redis(answer_end: bytes, *parts: bytes) -> RequestTemplate:
    def request(number: int) -> bytes:
        text = [part % (number % KEYS) if b"%d" in part else part for part in parts]
        return b"*%d\r\n" % len(text) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in text)

    return RequestTemplate(request, answer_end, "native", _PIPELINED)


KEYS = 1_000
"""The number of keys that are written before the measurement: `budget0`, `budget1` and so on."""
OPERATIONS = {
    "put": _over_http(b"PUT /key/budget", _VALUE),
    "get stale": _over_http(b"GET /key/budget?consistency=stale"),
    "GET, pipelined": _over_redis(b"x\r\n", b"GET", b"budget%d"),
    "SET, pipelined": _over_redis(b"+OK\r\n", b"SET", b"budget%d", _VALUE),
}


class CpuUsage(NamedTuple):
    """The context switches and CPU time of a group of processes, in total or between two measurements."""

    switches: float = 0
    """The number of voluntary context switches."""
    cpu_us: float = 0

    @classmethod
    def of(cls, pids: list[int]) -> Self:
        """Return the usage so far of all threads of these processes, read from /proc."""
        switches = cpu_ns = 0
        for pid in pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                text = (thread / "status").read_text().split("\nvoluntary_ctxt_switches:", 1)[1]
                switches += int(text.split("\n", 1)[0])
                cpu_ns += int((thread / "schedstat").read_text().split()[0])
        return cls(switches, cpu_ns / 1_000)

    def minus(self, other: CpuUsage, times: float = 1) -> CpuUsage:
        return CpuUsage(self.switches - times * other.switches, self.cpu_us - times * other.cpu_us)

    def per(self, count: float) -> CpuUsage:
        return CpuUsage(self.switches / count, self.cpu_us / count)


class RequestCostMeter:
    """Measures the cost of requests in a running cluster, which it first fills with KEYS keys."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        leader = cluster.leader()
        self._entry_node = (leader + 1) % cluster.nodes
        self._parts: dict[str, list[int]] = {}
        for node in range(cluster.nodes):
            role = "leader" if node == leader else "asked" if node == self._entry_node else "others"
            for name, pid in cluster.pids(node).items():
                self._parts.setdefault(f"{role}: {name}", []).append(pid)
        values = {"budget": _VALUE.decode()} | {f"budget{number}": _VALUE.decode() for number in range(KEYS)}
        assert cluster.request(self._entry_node, "POST", "/key", json.dumps(values).encode()).status == 200
        sleep_ms(_SETTLE_MS)
        self._idle, idle_s = self._measure_during(lambda: sleep_ms(_IDLE_MS))
        self._idle = {part: usage.per(idle_s) for part, usage in self._idle.items()}

    def measure(self, operation: str, requests: int) -> dict[str, CpuUsage]:
        """Return the cost of one request for each group of processes, such as "leader: api"."""
        request, answer_end, port, pipeline = OPERATIONS[operation]
        address = (self._cluster.host, self._cluster.ports(self._entry_node)[port])
        with socket.create_connection(address, timeout=10) as connection:

            def send_requests(first: int) -> None:
                connection.sendall(b"".join(map(request, range(first, first + pipeline))))
                answered = b""
                while answered.count(answer_end) < pipeline:
                    answered += connection.recv(65536)
                assert answered.startswith((b"HTTP/1.1 200 ", b"$", b"+OK")), f"{operation}: {answered!r}"

            def send_all() -> None:
                for first in range(0, requests, pipeline):
                    send_requests(first)

            send_requests(requests)
            usage, seconds = self._measure_during(send_all)
        return {part: done.minus(self._idle[part], seconds).per(requests) for part, done in usage.items()}

    def _measure_during(self, action: Callable[[], None]) -> tuple[dict[str, CpuUsage], float]:
        """Run `action`. Return the CPU usage of each group of processes during it, and its duration in seconds."""
        before, begun_ns = {part: CpuUsage.of(pids) for part, pids in self._parts.items()}, monotonic_ns()
        action()
        seconds = (monotonic_ns() - begun_ns) / NS_PER_S
        return {part: CpuUsage.of(pids).minus(before[part]) for part, pids in self._parts.items()}, seconds
