"""Reads of hot keys at every node. They keep a read lease there, and show whether the node relies on it for too long.

Hot keys are written all the time, and are never deleted or given a time to live, so a lease holder answers reads of
them by itself. Only a read that begins after a write was acknowledged can prove a node stale, and a faulty lease may
allow that for just a few milliseconds. So each acknowledgement starts a read of its key at every node. Unlike the other
clients, which send one request at a time, these reads keep starting while a node is stalled.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpTransport
from bench.chaos.workload.base import COUNTERS, WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadManyOp, ReadOp
from bench.chaos.workload.writes import PutOp

KEYS = ("hot/0", "hot/1")
KINDS = ("HotRead", "HotPut")
"""The names under which reports count these operations."""
_READ_INTERVAL_S = 0.05
"""The mean time between two reads at one node. An acknowledged write triggers the next read sooner."""
_WRITE_INTERVAL_S = 0.25
"""The mean time between two writes through one node."""
_READ_MANY_CHANCE = 0.1


@dataclass(frozen=True)
class HotReadOp(ReadOp):
    pass


@dataclass(frozen=True)
class HotPutOp(PutOp):
    pass


@dataclass
class HotKeyNode:
    """The state of the client that reads and writes hot keys through one node."""

    connect: Callable[[], OpTransport]
    """Returns a new transport to the node."""
    workload: WorkloadState
    idle: list[OpTransport] = field(default_factory=list)
    has_unread_write: asyncio.Event = field(default_factory=asyncio.Event)


class HotKeyLoad:
    """Reads and writes hot keys through all nodes."""

    def __init__(self, nodes: Sequence[HotKeyNode], record: ClientRecord, stopping: asyncio.Event) -> None:
        self._nodes = nodes
        self._record = record
        self._stopping = stopping
        self._last_written = KEYS[0]

    async def run(self) -> None:
        """Sends requests until `stopping` is set, and then waits for those in flight."""
        await asyncio.gather(*map(self._read, self._nodes), *map(self._write, self._nodes))
        for transport in (transport for node in self._nodes for transport in node.idle):
            await transport.close()

    async def _write(self, node: HotKeyNode) -> None:
        workload = node.workload
        while not self._stopping.is_set():
            write = HotPutOp(workload.rng.choice(KEYS), workload.value())
            await self._invoke(node, write)
            self._last_written = write.key
            for other in self._nodes:
                other.has_unread_write.set()
            await asyncio.sleep(workload.rng.uniform(0, 2 * _WRITE_INTERVAL_S))

    async def _read(self, node: HotKeyNode) -> None:
        """Starts reads without waiting for replies. The interval doubles with each read that is still in flight, which
        limits the number of connections to a stalled node.
        """
        in_flight: set[asyncio.Task[None]] = set()
        while not self._stopping.is_set():
            node.has_unread_write.clear()
            in_flight.add(asyncio.create_task(self._invoke(node, self._next_read(node.workload))))
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(node.has_unread_write.wait(), node.workload.rng.uniform(0, 2 * _READ_INTERVAL_S))
            timeout_s = _READ_INTERVAL_S * (2 ** (len(in_flight) - 1) - 1)
            done, in_flight = await asyncio.wait(in_flight, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        await asyncio.gather(*in_flight)

    def _next_read(self, workload: WorkloadState) -> WorkloadOp:
        """Returns the next read request. Usually it reads the hot key that was written last. Sometimes it reads all
        counters instead, which other clients change in transactions.
        """
        if workload.rng.random() < _READ_MANY_CHANCE:
            return ReadManyOp([HotReadOp(key) for key in COUNTERS])
        return HotReadOp(self._last_written)

    async def _invoke(self, node: HotKeyNode, request: WorkloadOp) -> None:
        transport = node.idle.pop() if node.idle else node.connect()
        await self._record.invoke(transport, request, node.workload)
        node.idle.append(transport)
