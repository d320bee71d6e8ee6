"""Mirrors on an in-memory node: waiting for a write, and ageing by the node's clock."""

from __future__ import annotations

import asyncio
import contextlib
import queue
from typing import Any

import pytest

from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client
from vaultdb.errors import BadRequest, Lost, TooStale
from vaultdb.testing import MemoryNode


def test_wait_returns_once_the_mirror_has_the_write(client: Client[str]) -> None:
    with client.mirror("in/") as mirror:
        for number in range(5):
            mirror.wait(client.put("in/a", str(number)))
            assert mirror["in/a"] == str(number)
        mirror.wait(revision := client.put("out", ""))
        assert mirror.revision == revision
        with pytest.raises(TooStale, match=f"did not reach revision {revision + 1}"):
            mirror.wait(revision + 1, timeout_s=0.01)
    mirror.wait(revision)
    with pytest.raises(Lost, match="closed"):
        mirror.wait(revision + 1, timeout_s=PATIENCE_S)


def test_wait_is_awaited_with_asyncio(node: MemoryNode) -> None:
    async def run() -> None:
        async with AsyncClient(node.address) as client:
            async with client.mirror("in/", max_staleness_s=3_600) as mirror:
                await mirror.wait(await client.put("in/a", b"1"))
                assert mirror["in/a"] == b"1"
                with pytest.raises(TooStale):
                    await mirror.wait(100, timeout_s=0.01)
                waiting = asyncio.create_task(mirror.wait(100))
            with pytest.raises(Lost, match="closed"):
                await waiting

    asyncio.run(run())


def test_a_callback_cannot_wait_for_its_own_mirror(client: Client[str]) -> None:
    refusals: queue.SimpleQueue[BadRequest] = queue.SimpleQueue()

    def on_change(event: Any) -> None:
        mirror.wait(event.revision)
        try:
            mirror.wait(event.revision + 1)
        except BadRequest as error:
            refusals.put(error)

    with client.mirror(on_change=on_change) as mirror:
        client.put("a", "")
        assert "its own mirror" in str(refusals.get(timeout=PATIENCE_S))


@pytest.mark.parametrize("wrong", [-1, "1", float("nan")])
def test_invalid_arguments_are_refused(client: Client[str], wrong: Any) -> None:
    with pytest.raises(BadRequest, match="max_staleness_s"):
        client.mirror(max_staleness_s=wrong)
    with client.mirror() as mirror:
        with pytest.raises(BadRequest, match="revision"):
            mirror.wait(wrong)
        with pytest.raises(BadRequest, match="timeout_s"):
            mirror.wait(0, timeout_s=wrong)


def test_the_result_of_a_delete_is_not_taken_for_a_revision(client: Client[str]) -> None:
    with client.mirror() as mirror, pytest.raises(BadRequest, match="expected a revision"):
        mirror.wait(client.delete("a"))


def test_advancing_the_clock_ages_a_mirror(client: Client[str], node: MemoryNode) -> None:
    def is_readable() -> bool:
        with contextlib.suppress(TooStale):
            return mirror["a"] == "1"
        return False

    client.put("a", "1")
    with client.mirror(max_staleness_s=3_600) as mirror:
        with node.unavailable():
            node.advance(3_000)
            assert mirror.staleness_s >= 3_000
            assert is_readable()
            node.advance(600)
            assert not is_readable()
        wait_until(is_readable, "the mirror has a new proof")


def test_writes_have_the_author_of_their_token(client: Client[str], node: MemoryNode) -> None:
    with client.watch() as events, Client(node.address, token=node.token("desk7")) as desk:
        for _ in range(2):
            client.put("a", "")
            desk.put("a", b"")
        assert [next(events).by for _ in range(4)] == [None, "desk7"] * 2
        desk.purge("a")
    history = client.history("a")
    assert (history[0].by, history.purges[0].by) == ("desk7", "desk7")
    with pytest.raises(BadRequest, match="name"):
        node.token("two words")
