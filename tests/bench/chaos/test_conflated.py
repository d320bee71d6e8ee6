"""The checkers accept a correct feed whose batches fail, and report planted bugs."""

from __future__ import annotations

import asyncio
import random
from unittest.mock import Mock

import pytest

from bench.chaos.record import ClientRecord
from bench.chaos.workload import conflated
from bench.chaos.workload.base import WorkloadState
from bench.checkers import revisions
from bench.checkers.watches import CHANGE, WatchFrame
from vaultdb import AsyncClient, Client
from vaultdb.client import TEXT, AsyncFeed
from vaultdb.testing import MemoryNode


@pytest.mark.parametrize("loses_a_key", [False, True])
def test_only_a_planted_bug_is_reported(loses_a_key: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conflated, "_INTERVAL_S", 0.002)
    if loses_a_key:
        put = AsyncFeed.put
        monkeypatch.setattr(AsyncFeed, "put", lambda feed, key, value: put(feed, key.replace("/0", "/1"), value))
    record, stopping = ClientRecord("client"), Mock(is_set=Mock(side_effect=[False, False, True]))
    with MemoryNode() as node, Client(node.address, codec=TEXT) as client:
        node.lose_next_write(done=True)
        node.lose_next_write(done=False)
        workload = WorkloadState(1, random.Random(1))
        asyncio.run(conflated.publish(AsyncClient(node.address, codec=TEXT), None, workload, record, stopping))
        with client.watch(from_revision=1) as watch:
            events = [next(watch) for _ in range(client.snapshot().revision)]
    frames = [WatchFrame(CHANGE, one.revision, one.revision, one.revision - 1, one.changes) for one in events]
    assert bool(revisions.check(record.operations, frames).violations) == loses_a_key
    assert not conflated.violations([Mock(change_events=frames)])
    late = Mock(revision=len(frames) + 1, changes=frames[0].changes)
    assert conflated.violations([Mock(change_events=[*frames, late])])
