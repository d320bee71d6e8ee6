"""Reads of hot keys at every node, which keep a read lease there and show whether it ever outlasts its safety.

Hot keys are written all the time, and are never deleted or given a time to live, so a lease holder answers reads of
them by itself. The other clients send one request at a time, and so are all waiting soon after a node has stalled.
These reads keep starting, because only a read that begins after a write was acknowledged can prove a node stale.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpTransport
from bench.chaos.workload.base import COUNTERS, WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadManyOp, ReadOp
from bench.chaos.workload.writes import PutOp

KEYS = ("hot/0", "hot/1")
KINDS = ("HotRead", "HotPut")
"""The names under which reports count these operations."""
_READ_INTERVAL_S, _WRITE_INTERVAL_S = 0.03, 0.25
"""The mean time between two requests of one client."""
_READ_MANY_CHANCE = 0.1


@dataclass(frozen=True)
class HotReadOp(ReadOp):
    pass


@dataclass(frozen=True)
class HotPutOp(PutOp):
    pass


class HotKeyClient:
    """Reads and writes hot keys through one node."""

    def __init__(self, connect: Callable[[], OpTransport], workload: WorkloadState, record: ClientRecord) -> None:
        """`connect` returns a new transport to the node."""
        self._connect = connect
        self._workload = workload
        self._record = record
        self._idle: list[OpTransport] = []

    async def run(self, stopping: asyncio.Event) -> None:
        """Sends requests until the event is set, and then waits for those in flight."""
        await asyncio.gather(self._read(stopping), self._write(stopping))
        for transport in self._idle:
            await transport.close()

    async def _read(self, stopping: asyncio.Event) -> None:
        """Starts reads without waiting for replies. The interval doubles with each read that is still in flight, which
        limits the number of connections to a stalled node.
        """
        in_flight: set[asyncio.Task[None]] = set()
        while not stopping.is_set():
            in_flight.add(asyncio.create_task(self._invoke(self._next_read())))
            await asyncio.sleep(self._workload.rng.uniform(0, 2 * _READ_INTERVAL_S))
            timeout_s = _READ_INTERVAL_S * (2 ** (len(in_flight) - 1) - 1)
            done, in_flight = await asyncio.wait(in_flight, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        await asyncio.gather(*in_flight)

    def _next_read(self) -> WorkloadOp:
        """Returns a read of a hot key, or of all counters, which the other clients change in transactions."""
        if self._workload.rng.random() < _READ_MANY_CHANCE:
            return ReadManyOp([HotReadOp(key) for key in COUNTERS])
        return HotReadOp(self._workload.rng.choice(KEYS))

    async def _write(self, stopping: asyncio.Event) -> None:
        while not stopping.is_set():
            await self._invoke(HotPutOp(self._workload.rng.choice(KEYS), self._workload.value()))
            await asyncio.sleep(self._workload.rng.uniform(0, 2 * _WRITE_INTERVAL_S))

    async def _invoke(self, request: WorkloadOp) -> None:
        transport = self._idle.pop() if self._idle else self._connect()
        await self._record.invoke(transport, request, self._workload)
        self._idle.append(transport)
