"""The quote feed of a chaos run passes on an in-memory node, and its check detects a put that is applied out of
order.
"""

from __future__ import annotations

import asyncio
import random

import pytest

from bench.chaos.analysis import violations
from bench.chaos.record import ClientRecord
from bench.chaos.run import ChaosRun
from bench.chaos.transports.base import OpResult, OpTransport, SendableOp
from bench.chaos.workload import feed
from bench.chaos.workload.base import WorkloadState
from bench.checkers.watches import CHANGE, PROGRESS, WatchFrame, WatchSegment
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import TEXT
from vaultdb.testing import MemoryNode

QUOTES = 30


class CountingTransport(OpTransport):
    """Stops the feed after QUOTES puts. With `is_overtaken`, it delays the first put until the others have been
    sent.
    """

    def __init__(self, address: str, is_overtaken: bool) -> None:
        super().__init__((), random.Random(1))
        self.client = AsyncClient(address, codec=TEXT)
        self.stopping = asyncio.Event()
        self._is_overtaken = is_overtaken
        self._count = 0

    async def execute(self, request: SendableOp) -> OpResult:
        self._count += 1
        if self._count == QUOTES:
            self.stopping.set()
        if self._count == 1 and self._is_overtaken:
            await self.stopping.wait()
        return await request.via_client(self.client)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_only_an_overtaken_quote_is_reported(is_overtaken: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "_INTERVAL_S", 0)
    monkeypatch.setattr(feed, "_TIMEOUTS_S", (PATIENCE_S, 2 * PATIENCE_S))
    record = ClientRecord("client")

    async def publish(address: str) -> None:
        transport = CountingTransport(address, is_overtaken)
        async with transport.client:
            await feed.publish(transport, WorkloadState(7, transport.rng), record, transport.stopping)

    with MemoryNode() as node, Client(node.address, codec=TEXT) as client:
        asyncio.run(publish(node.address))
        with client.watch(from_revision=1) as watch:
            events = [next(watch) for _ in record.operations]
    frames = [WatchFrame(CHANGE, one.revision, one.revision, one.revision - 1, one.changes) for one in events]
    record.segments = [[WatchSegment(None, [WatchFrame(PROGRESS, 0), *frames])]]
    found = violations(ChaosRun(1, 0, records=[record]))
    assert ["to an older quote" in violation.message for violation in found] == [True] * is_overtaken
