"""The checkers accept the appends and the consumers of a correct node, and report planted bugs."""

from __future__ import annotations

import asyncio
import copy
import random
from dataclasses import replace

import pytest

from bench.chaos.record import ClientRecord
from bench.chaos.workload import tapes
from bench.chaos.workload.base import WorkloadState
from bench.checkers import revisions
from bench.checkers.history import RecordedOp
from bench.checkers.watches import CHANGE, WatchFrame
from vaultdb import AsyncClient, Client
from vaultdb.client import TEXT
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.testing import MemoryNode

History = tuple[list[RecordedOp], list[WatchFrame]]


@pytest.fixture(scope="module")
def history() -> History:
    """Record two turns of a consumer. Each follows three appends, one of which expires before it is read."""
    record, workload = ClientRecord("client"), WorkloadState(1, random.Random(0))

    async def run(node: MemoryNode) -> None:
        async with AsyncClient(node.address, codec=TEXT) as client:
            for _ in range(2):
                for ttl_ms in (0, 1, 0):
                    append = tapes.AppendOp(tapes.TAPE, workload.value(), ttl_ms)
                    operation = RecordedOp(1, append, monotonic_ns(), renews=append.renews(None))
                    operation.output = (await append.via_client(client)).output
                    operation.returned_ns = monotonic_ns()
                    record.operations.append(operation)
                node.advance(1)
                await tapes.ConsumerClient(client, workload, record)._take_turn(asyncio.Event())

    with pytest.MonkeyPatch.context() as patch, MemoryNode() as node, Client(node.address, codec=TEXT) as client:
        patch.setattr(tapes, "TTL_S", 3_600)
        patch.setattr(tapes, "_PAUSE_S", 0)
        patch.setattr(workload.rng, "randint", lambda *_: 3)
        asyncio.run(run(node))
        assert client.get(tapes.CONSUMED) == "6"
        with client.watch(from_revision=1) as watch:
            events = [next(watch) for _ in range(client.snapshot().revision)]
    return record.operations, [
        WatchFrame(CHANGE, one.revision, one.revision, one.revision - 1, one.changes, monotonic_ns()) for one in events
    ]


def messages(operations: list[RecordedOp], frames: list[WatchFrame]) -> list[str]:
    return [violation.message for violation in revisions.check(operations, frames).violations]


def test_a_correct_history_passes(history: History) -> None:
    assert messages(*history) == []


def test_a_wrong_number_is_reported(history: History) -> None:
    operations, frames = copy.deepcopy(history)
    operations[0].output = 2
    assert messages(operations, frames)


@pytest.mark.parametrize("wrong", [{"after": 1}, {"values": (None,)}, {"values": ("other",)}, {"owner": "deposed"}])
def test_a_wrong_commit_is_reported(history: History, wrong: dict[str, object]) -> None:
    operations, frames = copy.deepcopy(history)
    commit = next(one for one in operations if isinstance(one.command, tapes.CommitOp))
    commit.command = replace(commit.command, **wrong)
    assert messages(operations, frames)
