"""While CPU time is short, small writes of many clients wait for each other, and nothing else does."""

import asyncio

import pytest

from tests.api.links import ScriptedNode, turn
from vaultdb.api.gateway import pacing
from vaultdb.errors import Unknown
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.wire import ipc


@pytest.fixture(autouse=True)
def _endless_pace(monkeypatch):
    monkeypatch.setattr(pacing, "PACE_NS", 3_600 * NS_PER_S)


class BusyNode(ScriptedNode):
    def __init__(self, is_contended=True):
        super().__init__(is_contended=lambda _: is_contended)
        self.earlier(0)

    async def proposed_after(self, writes, **options):
        """Submit some writes, and return the numbers of the requests that are then proposed."""
        for _ in range(writes):
            self.write(**options)
        await turn()
        sent, self.consensus.sent = self.consensus.sent, []
        return [number for one in sent if type(one) is ipc.Propose for number in self.requests_of(one.payload)]

    def complete(self, numbers):
        self.storage.send(ipc.Results, [[number, ipc.DONE, number, 1] for number in numbers], 0)


def test_writes_that_arrive_during_a_proposal_share_the_next_one():
    async def scenario():
        node = BusyNode()
        first = await node.proposed_after(4)
        for _ in range(5):
            assert await node.proposed_after(1) == []
        node.complete(first)
        assert await node.proposed_after(0) == [5, 6, 7, 8, 9]

    asyncio.run(scenario())


def test_asynchronous_writes_wait_only_for_the_previous_acknowledgement():
    async def scenario():
        node = BusyNode()
        node.write(queued=True)
        await turn()
        number, *_ = node.consensus.take(ipc.Propose)
        assert await node.proposed_after(2, queued=True) == [2, 3], "a few clients do not wait"
        assert await node.proposed_after(100, queued=True) == []
        node.consensus.send(ipc.Queued, number + 1, True)
        assert len(await node.proposed_after(0)) == 100

    asyncio.run(scenario())


@pytest.mark.parametrize("queued", [False, True])
def test_two_large_groups_of_clients_merge_into_one_run(queued):
    async def scenario():
        node = BusyNode()
        node.complete(await node.proposed_after(256, queued=queued))
        assert await node.proposed_after(100, queued=queued) == []
        assert len(await node.proposed_after(156, queued=queued)) == 256

    asyncio.run(scenario())


def test_clients_that_write_after_each_reply_stay_in_one_batch():
    async def scenario():
        node = BusyNode()
        node.complete(await node.proposed_after(8))
        assert await node.proposed_after(1) == []
        assert len(await node.proposed_after(7)) == 8

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("is_contended", "in_flight", "writes", "options"),
    [
        (False, 8, 1, {}),
        (True, 3, 1, {}),
        (True, 8, 64, {}),
        (True, 8, 1, {"value": bytes(70_000)}),
        (True, 8, 1, {"queued": True}),
    ],
    ids=["a calm machine", "few clients", "a full batch", "a large value", "an asynchronous write"],
)
def test_other_writes_do_not_wait(is_contended, in_flight, writes, options):
    async def scenario():
        node = BusyNode(is_contended)
        await node.proposed_after(in_flight)
        assert len(await node.proposed_after(writes, **options)) == writes

    asyncio.run(scenario())


def test_the_wait_ends_without_a_reply_although_writes_keep_arriving(monkeypatch):
    monkeypatch.setattr(pacing, "PACE_NS", 0)

    async def scenario():
        node = BusyNode()
        await node.proposed_after(4)
        assert 5 in [number for _ in range(10) for number in await node.proposed_after(1)]

    asyncio.run(scenario())


def test_reads_pass_waiting_writes_and_a_stopping_node_answers_those():
    async def scenario():
        node = BusyNode()
        node.complete(await node.proposed_after(4))
        waiting, reading = node.write(), node.read(b"k")
        await turn()
        node.consensus.take(ipc.ReadIndex)
        node.gateway.close()
        assert isinstance(waiting.exception(), Unknown)
        await asyncio.gather(reading, return_exceptions=True)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("is_contended", "writers", "expected"), [(True, 3, False), (True, 4, True), (False, 4, False), (False, 16, True)]
)
def test_a_node_stays_saturated_between_waves_of_writes(monkeypatch, is_contended, writers, expected):
    monkeypatch.setattr(pacing, "_SATURATED_S", 3_600)

    async def scenario():
        node = BusyNode(is_contended)
        node.complete(await node.proposed_after(writers))
        monkeypatch.setattr(pacing, "PACE_NS", 0)
        node.write()
        while not await node.proposed_after(0):
            pass
        assert node.gateway.is_saturated is expected

    asyncio.run(asyncio.wait_for(scenario(), 60))
