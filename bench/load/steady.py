"""Starts writes and linearizable reads at a fixed rate, however long each takes, and records their outcomes.

Attempts of unknown outcome are counted although they are retried, because a clean stop of a node must not cause any.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Protocol

from bench.harness import results
from bench.harness.cluster import wait_until
from bench.load.paced import schedule
from bench.load.retrying_client import RetryingClient
from vaultdb.client.http import Connection, Response
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

_GIVE_UP_MS = 10_000
_ATTEMPT_TIMEOUT_S = 3.0
_FAILOVER_TIMEOUT_S = 2.0
"""The timeout of one attempt if `avoids_failed_nodes` is set. It must exceed `api.leader_wait_ms`, the time that a node
holds a request while there is no leader.
"""
_AVOID_S = 1.0
_BETWEEN_TRIES_S = 0.002
_CONNECTIONS_MAX = 64
_FINISH_TIMEOUT_S = 30.0
_READS_AT_ONCE = 8
"""The number of concurrent reads per node in `lost_writes`."""


class Runnable(Protocol):
    """A load that `running` can drive. It stops when the event is set."""

    async def run(self, until: asyncio.Event) -> None: ...


class LoadTarget(Protocol):
    """A cluster that a load can send requests to: VaultDB or etcd, on loopback or on separate hosts."""

    nodes: int

    def connection(self, node: int, timeout_s: float) -> Connection:
        """Return a connection that understands PUT and GET of /key/KEY."""
        ...


class SteadyLoad(ABC):
    """Starts requests at a fixed rate. Each is retried on one node after another until it succeeds or 10 s have
    passed.
    """

    def __init__(
        self, cluster: LoadTarget, rate: float, nodes: Sequence[int] | None = None, *, avoids_failed_nodes: bool = False
    ) -> None:
        """Prepare to start `rate` requests per second, to `nodes` in rotation (default: all nodes).

        With `avoids_failed_nodes`, a node gets no requests for a second after an attempt on it has failed, as a real
        client would arrange. Use `set_members` then, instead of assigning to `nodes`.
        """
        self._cluster = cluster
        self.nodes = list(range(cluster.nodes) if nodes is None else nodes)
        """The nodes that get requests. The list may be replaced during a run, but not by an empty one."""
        self._members = list(self.nodes)
        self._avoids_failed_nodes = avoids_failed_nodes
        self._attempt_timeout_s = _FAILOVER_TIMEOUT_S if avoids_failed_nodes else _ATTEMPT_TIMEOUT_S
        self._rate = rate
        self._idle: dict[int, list[Connection]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._count = 0
        self.given_up = 0
        self.refused = 0
        """The number of attempts that had no effect: the node was unreachable, or replied with neither 200 nor 504."""
        self.unknown = 0
        """The number of attempts that got no reply, or 504."""
        self.times: list[tuple[int, int]] = []
        """The start and end of each successful request, in monotonic nanoseconds, ordered by their ends."""

    def set_members(self, nodes: Sequence[int]) -> None:
        """Send requests to these nodes from now on."""
        self._members = self.nodes = list(nodes)

    async def run(self, until: asyncio.Event) -> None:
        """Start requests until the event is set, then wait for those in progress."""
        async for _ in schedule(self._rate, is_over=until.is_set):
            task = asyncio.create_task(self._request(self._count))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            self._count += 1
            # If this loop lacks CPU time, a burst of overdue requests would delay it until all attempts time out.
            await asyncio.sleep(0)
        await asyncio.gather(*self._tasks)
        for connection in (one for idle in self._idle.values() for one in idle):
            connection.close()

    async def _request(self, number: int) -> None:
        begun_ns = monotonic_ns()
        deadline_ns = deadline_after_ms(_GIVE_UP_MS)
        prepared = self._prepare(number)
        cursor = number
        while ms_until(deadline_ns) > 0:
            nodes = self.nodes
            node = nodes[cursor % len(nodes)]
            try:
                response = await self._attempt(node, *prepared)
            except Unavailable:
                self.refused += 1
                self._avoid(node)
            except Unknown:
                self.unknown += 1
                self._avoid(node)
            else:
                if response.status == 200:
                    self.times.append((begun_ns, monotonic_ns()))
                    self._on_success(prepared, response)
                    return
                if response.status == 504:
                    self.unknown += 1
                else:
                    self.refused += 1
                if response.status in (503, 504, 507):
                    self._avoid(node)
            cursor += 1
            await asyncio.sleep(_BETWEEN_TRIES_S)
        self.given_up += 1

    async def _attempt(self, node: int, method: str, key: str, value: str) -> Response:
        idle = self._idle.setdefault(node, [])
        connection = idle.pop() if idle else self._cluster.connection(node, self._attempt_timeout_s)
        response = await self._send(connection, method, key, value)
        if len(idle) < _CONNECTIONS_MAX:
            idle.append(connection)
        else:
            connection.close()
        return response

    async def _send(self, connection: Connection, method: str, key: str, value: str) -> Response:
        body = value.encode() if method == "PUT" else b""
        return await connection.request(method, f"/key/{key}", body, (("Accept", "application/octet-stream"),))

    def _avoid(self, node: int) -> None:
        """Take a node that has failed out of the rotation for a second, if that is enabled and others remain."""
        if not self._avoids_failed_nodes:
            return
        for connection in self._idle.pop(node, []):
            connection.close()  # the address may belong to another machine by now
        others = [other for other in self.nodes if other != node]
        if node in self.nodes and others:
            self.nodes = others
            asyncio.get_running_loop().call_later(_AVOID_S, self._stop_avoiding, node)

    def _stop_avoiding(self, node: int) -> None:
        if node not in self.nodes and node in self._members:
            self.nodes = [*self.nodes, node]

    @abstractmethod
    def _prepare(self, number: int) -> tuple[str, str, str]:
        """Return the method, key and value of request `number` when it starts."""

    @abstractmethod
    def _on_success(self, prepared: tuple[str, str, str], response: Response) -> None: ...

    def has_succeeded(self, since_ns: int) -> bool:
        """Return whether a request that started after `since_ns` has succeeded."""
        return any(begun >= since_ns for begun, _ in self.times)

    def wait_for_success(self, since_ns: int) -> None:
        """Wait until a request that started after `since_ns` succeeds. Raises TimeoutError."""
        wait_until(lambda: self.has_succeeded(since_ns), "a request succeeds", poll_ms=10)

    def gap_during(self, fault: contextlib.AbstractContextManager[object], linger_ms: float = 0) -> float:
        """Hold a fault until `linger_ms` after a new request has succeeded, and return the longest gap in that time.

        Raises TimeoutError if no request succeeds.
        """
        begun_ns = monotonic_ns()
        with fault:
            self.wait_for_success(monotonic_ns())
            sleep_ms(linger_ms)
            return self.longest_gap_ms(begun_ns, monotonic_ns())

    def longest_gap_ms(self, from_ns: int, to_ns: int) -> float:
        """Return the longest time between the two moments in which no request succeeded."""
        return longest_gap_ms([self], from_ns, to_ns)


class Writer(SteadyLoad):
    """Writes a new key with each request, so that retries are harmless."""

    acknowledged: dict[str, str]
    latest: tuple[str, str] | None = None
    """The key and value of the last write that was acknowledged."""

    def __init__(
        self, cluster: LoadTarget, rate: float, nodes: Sequence[int] | None = None, *, avoids_failed_nodes: bool = False
    ) -> None:
        super().__init__(cluster, rate, nodes, avoids_failed_nodes=avoids_failed_nodes)
        self.acknowledged = {}

    def _prepare(self, number: int) -> tuple[str, str, str]:
        return "PUT", f"write/{number}", str(number)

    def _on_success(self, prepared: tuple[str, str, str], response: Response) -> None:  # noqa: ARG002
        _, key, value = prepared
        self.acknowledged[key] = value
        self.latest = key, value


class Reader(SteadyLoad):
    """Sends linearizable reads. Each read fetches the key that `writer` had most recently written successfully when the
    read started, and checks its value.
    """

    def __init__(
        self,
        cluster: LoadTarget,
        rate: float,
        writer: Writer,
        nodes: Sequence[int] | None = None,
        *,
        avoids_failed_nodes: bool = False,
    ) -> None:
        super().__init__(cluster, rate, nodes, avoids_failed_nodes=avoids_failed_nodes)
        self._writer = writer
        self.stale = 0
        """The number of reads that did not return the acknowledged value."""

    def _prepare(self, number: int) -> tuple[str, str, str]:  # noqa: ARG002
        return "GET", *(self._writer.latest or ("nothing-yet", ""))

    async def _attempt(self, node: int, method: str, key: str, value: str) -> Response:
        response = await super()._attempt(node, method, key, value)
        # A missing key is as wrong as a wrong value, except before the first write.
        return response._replace(status=200, body=b"") if response.status == 404 else response

    def _on_success(self, prepared: tuple[str, str, str], response: Response) -> None:
        self.stale += response.body.decode() != prepared[2]


def longest_gap_ms(loads: Sequence[SteadyLoad], from_ns: int, to_ns: int) -> float:
    """Return the longest time between the two moments in which no request of any load succeeded."""
    return results.longest_gap_ms((ended for load in loads for _, ended in list(load.times)), from_ns, to_ns)


def slowest_ms(loads: Sequence[SteadyLoad], from_ns: int, to_ns: int) -> float:
    """Return the longest latency, including retries, of the requests that ended between the two moments."""
    took = [ended - begun for load in loads for begun, ended in list(load.times) if from_ns <= ended <= to_ns]
    return max(took, default=0) / NS_PER_MS


@contextlib.contextmanager
def running(*loads: Runnable) -> Iterator[None]:
    """Run the loads in a separate thread during the block. Everything that they started has ended afterwards."""
    loop, done = asyncio.new_event_loop(), asyncio.Event()

    async def run_all() -> None:
        await asyncio.gather(*(load.run(done) for load in loads))

    thread = threading.Thread(target=lambda: loop.run_until_complete(run_all()), daemon=True)
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(done.set)
        thread.join(_FINISH_TIMEOUT_S)
        if thread.is_alive():
            raise TimeoutError(f"requests were still in flight {_FINISH_TIMEOUT_S} s after the last one began")
        loop.close()


def lost_writes(cluster: LoadTarget, writer: Writer, nodes: Sequence[int] | None = None) -> list[str]:
    """Return the keys whose acknowledged value a linearizable read does not show.

    Each key is read from one of `nodes` (default: all). A stale read is tried first because it is faster, and a value
    that it shows is not lost. Reads that a node cannot serve at the moment are retried. Raises Unavailable if they keep
    failing.
    """
    readers = list(range(cluster.nodes) if nodes is None else nodes) * _READS_AT_ONCE

    async def check(cursor: int, node: int) -> list[str]:
        client = RetryingClient([node], connect=cluster.connection)

        async def shows(key: str, value: str, level: str) -> bool:
            path, headers = f"/key/{key}?consistency={level}", (("Accept", "application/octet-stream"),)
            response = await client.request("GET", path, headers=headers)
            return response.status == 200 and response.body.decode() == value

        lost = []
        for key, value in list(writer.acknowledged.items())[cursor :: len(readers)]:
            if not await shows(key, value, "stale") and not await shows(key, value, "linearizable"):
                lost.append(key)
        client.close()
        return lost

    async def check_all() -> list[str]:
        checks = (check(cursor, node) for cursor, node in enumerate(readers))
        return [key for lost in await asyncio.gather(*checks) for key in lost]

    return asyncio.run(check_all())
