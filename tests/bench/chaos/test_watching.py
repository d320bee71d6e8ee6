"""Watchers over each way in are told the same, whatever the values are."""

from __future__ import annotations

import asyncio
import random

import pytest

from bench.chaos.site import MemberAddress
from bench.chaos.watching import WATCHERS
from bench.chaos.ways import VAULTDB, WAYS
from bench.checkers.watches import CHANGE, Watching
from bench.harness.cluster import LocalCluster

pytestmark = pytest.mark.system


async def told(name: str, address: MemberAddress, revision: int) -> list[Watching]:
    watcher = WATCHERS[name](WAYS[name]([address], random.Random(1)))
    watcher.position = revision - 3

    async def no_pause() -> None:
        pass

    await watcher.run(lambda: (watcher.position or 0) >= revision, no_pause)
    return list(watcher.watchings)


def test_values_that_are_no_text_are_told_alike() -> None:
    """Planted bug: a watcher that takes such a value for a deletion, or fails over it."""
    with LocalCluster(1) as node:
        address = MemberAddress("127.0.0.1", node.ports(0)["http"], node.ports(0)["native"])
        loop = asyncio.new_event_loop()
        found: dict[str, list[str | None]] = {}
        for name in VAULTDB:
            key = f"binary/{name}"
            watching = loop.create_task(told(name, address, 3 * (len(found) + 1)))
            for method, body in (("PUT", b"\xff\x00"), ("PUT", b"text"), ("DELETE", None)):
                assert node.request(0, method, f"/key/{key}", body).status == 200
            frames = [frame for one in loop.run_until_complete(watching) for frame in one.frames]
            found[name] = [frame.changes[key] for frame in frames if frame.kind == CHANGE and key in frame.changes]
        loop.close()
    assert found == {name: ["/wA=", "text", None] for name in VAULTDB}
