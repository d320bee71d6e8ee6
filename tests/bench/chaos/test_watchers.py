"""The watchers of all transports record the same events, even for binary values."""

from __future__ import annotations

import asyncio
import random

import pytest

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.registry import TRANSPORTS, VAULTDB_TRANSPORTS
from bench.chaos.watchers import WATCHERS
from bench.checkers.watches import CHANGE, WatchSegment
from tests.patient import PatientCluster

pytestmark = [pytest.mark.system, pytest.mark.long]


async def watch_until(name: str, address: MachineAddress, revision: int) -> list[WatchSegment]:
    watcher = WATCHERS[name](TRANSPORTS[name]([address], random.Random(1)))
    watcher.position = revision - 3

    async def no_pause() -> None:
        pass

    await watcher.run(lambda: (watcher.position or 0) >= revision, no_pause)
    return list(watcher.segments)


def test_binary_values_are_recorded_alike() -> None:
    """Planted bug: a watcher that mistakes a binary value for a deletion, or crashes on it."""
    with PatientCluster(1) as node:
        address = MachineAddress("127.0.0.1", node.ports(0)["http"], node.ports(0)["native"])
        loop = asyncio.new_event_loop()
        values: dict[str, list[str | None]] = {}
        for name in VAULTDB_TRANSPORTS:
            key = f"binary/{name}"
            watch_task = loop.create_task(watch_until(name, address, 3 * (len(values) + 1)))
            for method, body in (("PUT", b"\xff\x00"), ("PUT", b"text"), ("DELETE", None)):
                assert node.request(0, method, f"/key/{key}", body).status == 200
            frames = [frame for segment in loop.run_until_complete(watch_task) for frame in segment.frames]
            values[name] = [frame.changes[key] for frame in frames if frame.kind == CHANGE and key in frame.changes]
        loop.close()
    assert values == {name: ["/wA=", "text", None] for name in VAULTDB_TRANSPORTS}
