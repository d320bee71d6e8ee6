"""The checkers accept the bookings and reverts of a correct client, and report planted bugs."""

from __future__ import annotations

import asyncio
import random

import pytest

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpResult, OpTransport, SendableOp
from bench.chaos.workload import bookings
from bench.chaos.workload.base import WorkloadState
from bench.checkers import revisions
from bench.checkers.watches import CHANGE, WatchFrame
from vaultdb import AsyncClient, Client
from vaultdb.client import DECIMAL_JSON, JSON, TEXT, Key
from vaultdb.client._core.revisions import revert
from vaultdb.testing import MemoryNode

BUGS = {
    "a fraction is read as a float": (bookings, "DECIMAL_JSON", DECIMAL_JSON._replace(decode=JSON.decode)),
    "a revert restores no deletion": (
        revert,
        "_undo_operation",
        lambda one, _is_string: Key(one.key).put(one.before.value or one.after.value),
    ),
}


class MemoryTransport(OpTransport):
    def __init__(self, client: AsyncClient[str]) -> None:
        super().__init__((), random.Random(1))
        self._client = client

    async def execute(self, request: SendableOp) -> OpResult:
        return await request.via_client(self._client)


@pytest.mark.parametrize("bug", [None, *BUGS])
def test_only_a_planted_bug_is_reported(bug: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    if bug is not None:
        monkeypatch.setattr(*BUGS[bug])
    record, workloads = ClientRecord("client"), [WorkloadState(number, random.Random(number)) for number in (1, 2)]

    async def book(address: str) -> None:
        async with AsyncClient(address, codec=TEXT) as client:
            for workload in workloads * 30:
                await record.invoke(MemoryTransport(client), bookings.generate(workload), workload)

    with MemoryNode() as node, Client(node.address, codec=TEXT) as client:
        asyncio.run(book(node.address))
        with client.watch(from_revision=1) as watch:
            events = [next(watch) for _ in range(client.snapshot().revision)]
    frames = [WatchFrame(CHANGE, one.revision, one.revision, one.revision - 1, one.changes) for one in events]
    assert not record.errors
    assert bool(revisions.check(record.operations, frames).violations) == (bug is not None)
