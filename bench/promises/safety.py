"""Verifies that a cluster loses no write, repeats none, and serves no overwritten value."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

from bench.harness.cluster import TIMEOUT_MS, LocalCluster, wait_until
from bench.load.counters import TOTAL, ClientIncrementer, ClientReader, Incrementer, TotalIncrementer, TotalReader
from bench.load.dialects import redis_command
from bench.load.retrying_client import RetryingClient
from bench.load.steady import Reader, lost_writes, running
from bench.promises.report import Violation
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import monotonic_ns

_RATE = 100
"""The number of measured writes per second, and also that of reads."""
_TOTAL_WRITE_RATE, _TOTAL_READ_RATE = 5, 25
_OVERWRITES = 5


class CheckedLoad:
    """Increments counters and reads them linearizably, at a fixed rate.

    `writer` and `reader` use a new counter for each write. A smaller load, which is not timed, keeps changing one
    further counter and reads it on every node in turn.
    """

    def __init__(self, cluster: LocalCluster, *, by_client: bool = False) -> None:
        """With `by_client`, `writer` and `reader` use the Python client instead of HTTP."""
        self._cluster = cluster
        self.writer: Incrementer
        self.reader: Reader
        if by_client:
            self.writer = ClientIncrementer(cluster, _RATE)
            self.reader = ClientReader(cluster, _RATE, self.writer)
        else:
            self.writer = Incrementer(cluster, _RATE, avoids_failed_nodes=True)
            self.reader = Reader(cluster, _RATE, self.writer, avoids_failed_nodes=True)
        self._total_writer = TotalIncrementer(cluster, _TOTAL_WRITE_RATE, avoids_failed_nodes=True)
        self._total_reader = TotalReader(cluster, _TOTAL_READ_RATE, self._total_writer)
        self._loads = (self.writer, self.reader, self._total_writer, self._total_reader)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the load during the block. Raises TimeoutError unless it is served both before and afterwards."""
        with running(*self._loads):
            self.wait_for_success()
            yield
            self.wait_for_success()

    def wait_for_success(self) -> None:
        since_ns = monotonic_ns()
        for load in self._loads:
            load.wait_for_success(since_ns)

    def verify(self, nodes: Sequence[int] = ()) -> None:
        """Raise Violation if a write or a read went wrong, or TimeoutError if `nodes` (default: all) do not reach the
        same state.
        """
        nodes = nodes or range(self._cluster.nodes)
        if self.writer.wrong_replies:
            raise Violation(f"{self.writer.wrong_replies:,} increments got a wrong reply")
        self._cluster.digests(among=nodes)
        if wrong := lost_writes(self._cluster, self.writer, nodes):
            raise Violation(f"acknowledged writes were lost or executed twice: {len(wrong):,}, including {wrong[0]}")
        if stale := self.reader.stale + self._total_reader.stale:
            raise Violation(f"{stale:,} linearizable reads returned a stale or wrong value")
        verify_overwrites(self._cluster, nodes)
        asyncio.run(self._verify_total(nodes))

    async def _verify_total(self, nodes: Sequence[int]) -> None:
        """Retry an increment from before the faults, since these may have caused no retry, and then check the sum."""
        writer = self._total_writer
        with closing(RetryingClient(nodes, connect=self._cluster.connection)) as client:
            first = next(iter(writer.acknowledged))
            await client.request("POST", f"/key/{TOTAL}/increment", b'{"by": 1}', (("Idempotency-Key", first),))
            response = await client.request("GET", f"/key/{TOTAL}", headers=(("Accept", "application/octet-stream"),))
        total, acknowledged = int(response.body) if response.status == 200 else 0, len(writer.acknowledged)
        if not acknowledged <= total <= acknowledged + writer.given_up:
            raise Violation(f"increments were lost or executed twice: {acknowledged:,} of them added up to {total:,}")


def verify_overwrites(cluster: LocalCluster, nodes: Sequence[int]) -> None:
    """Overwrite a key repeatedly. Raise Violation unless all `nodes` return each new value over both protocols."""

    def attempt() -> bool:
        key = f"overwritten/{monotonic_ns()}"  # A write of a failed attempt may still be executed later.
        for number in range(_OVERWRITES):
            if cluster.put(nodes[number % len(nodes)], key, str(number)).status != 200:
                return False
            for node in nodes:
                if wrong := {cluster.get(node, key), _redis_get(cluster, node, key)} - {str(number)}:
                    raise Violation(f"node{node} returned a stale or wrong value: {wrong.pop()} instead of {number}")
        return True

    wait_until(attempt, "a key is overwritten, and read on every node")


def _redis_get(cluster: LocalCluster, node: int, key: str) -> str | None:
    address = cluster.host, cluster.ports(node)["native"]
    with socket.create_connection(address, TIMEOUT_MS / 1_000) as connection, connection.makefile() as replies:
        connection.sendall(redis_command("GET", key))
        header = replies.readline().strip()
        if not header.startswith("$"):
            raise Unavailable(f"node{node} answered {header!r}")
        return None if header == "$-1" else replies.readline().strip()
