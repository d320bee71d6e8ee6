"""A test can limit the tokens of an in-memory node. tests/api/auth/test_limits.py covers what each limit counts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import Key
from vaultdb.client._core.sending.executor import RetryBudget
from vaultdb.errors import BadRequest, Busy, Incomplete, NotFound
from vaultdb.files.records import ImportRecord
from vaultdb.files.store import TransferStore
from vaultdb.runtime import clock
from vaultdb.testing import MemoryNode


@pytest.fixture
def desk(node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client[bytes]]:
    """A client with the token `desk`. All clients give up after one attempt, instead of at their timeout."""
    monkeypatch.setattr(RetryBudget, "backoff_s", lambda *_: None)
    with Client(node.address, token=node.token("desk"), timeout_s=PATIENCE_S) as client:
        yield client


def test_an_allowance_is_refilled_only_by_advance(node: MemoryNode, desk: Client[bytes], client: Client[str]) -> None:
    node.limit("desk", writes=100_000)  # In real time, this allowance would be refilled between two requests.
    node.limit("desk", written_bytes=100_000)
    assert desk.put("a", b"x" * 99_999) == 1, "tokens and limits use no revisions"
    with pytest.raises(Busy, match="100000 written bytes a second") as refusal:
        desk.put("a", b"refused")
    assert (refusal.value.about, refusal.value.retry_after_s) == ({"limit": "written_bytes"}, 1)
    assert client.put("b", "others have no limit") == 2
    node.advance(0.001)
    assert desk.put("a", b"x" * 1_000) == 3
    node.limit("desk", written_bytes=None)
    assert desk.put("a", b"x") == 4


def test_a_limited_client_keeps_its_watch_and_releases_its_lock(
    node: MemoryNode, desk: Client[bytes], client: Client[str]
) -> None:
    with desk.watch("a") as events:
        with desk.lock("job", ttl_s=3_600):
            node.limit("desk", reads=0, writes=0)
            with pytest.raises(Busy):
                desk.get("a")
        assert list(client.scan()) == []
        client.put("a", "1")
        assert next(events).changes == {"a": b"1"}


def test_connections_are_limited(node: MemoryNode, desk: Client[bytes]) -> None:
    async def read() -> None:
        async with AsyncClient(node.address, token=node.token("desk"), timeout_s=PATIENCE_S) as second:
            await second.get("a")

    desk.put("a", b"1")
    node.limit("desk", connections=1)
    with pytest.raises(Busy, match="1 connections"):
        asyncio.run(read())
    assert desk.get("a") == b"1"


def test_wrong_limits_are_refused(node: MemoryNode) -> None:
    with pytest.raises(NotFound, match="desk"):
        node.limit("desk", writes=1)
    node.token("desk")
    for wrong in ({"writes": -1}, {"write": 1}):
        with pytest.raises(BadRequest, match="write"):
            node.limit("desk", **wrong)


def test_reading_ahead_uses_at_most_one_second_of_the_allowance(node: MemoryNode, desk: Client[bytes]) -> None:
    desk.txn(then=[Key("t/").append(b"")] * 500)
    node.limit("desk", reads=20)
    with desk.consume("t/", "risk", ttl_s=3_600) as consumer:
        for first in (1, 21, 41):
            assert [entry.number for entry in consumer.poll()] == list(range(first, first + 20))
            node.advance(1)
            assert consumer.commit()


@pytest.mark.long
def test_a_deletion_that_stops_halfway_reports_its_progress(node: MemoryNode, desk: Client[bytes]) -> None:
    for _ in range(2):
        desk.txn(then=[Key("t/").append(b"")] * 5_501, once=False)
    desk.put("opens a session", b"")
    for delete, count in (
        (lambda: desk.trim("t/", through=2_000, force=True), 1_000),
        (lambda: desk.delete_range("t/"), 10_000),
    ):
        node.limit("desk", writes=1)
        node.advance(1)
        with pytest.raises(Incomplete, match=f"{count:,} keys") as raised:
            delete()
        assert (raised.value.deleted, type(raised.value.__cause__)) == (count, Busy)
        with pytest.raises(Busy):
            delete()
        node.limit("desk", writes=None)
    assert len(list(desk.scan("t/"))) == 2


def test_import_and_export_wait_for_a_low_limit(node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def now_ms() -> int:
        return node._consensus.clock_ms

    simulated = SimpleNamespace(
        monotonic_ns=lambda: now_ms() * clock.NS_PER_MS,
        deadline_after_ms=lambda ms: (now_ms() + ms) * clock.NS_PER_MS,
        sleep_ms=lambda _: node.advance(20),
    )
    monkeypatch.setattr("vaultdb.client._failover.clock", simulated)
    store = TransferStore([(node.address, 1)], timeout_s=PATIENCE_S, retry_timeout_s=30, token=node.token("desk"))
    node.limit("desk", reads=1, writes=1)
    group = [ImportRecord(line, f"k{line}", b"") for line in range(100)]
    assert [store.put(group, name) for name in "ab"] == [1, 2]
    assert [len(list(store.scan("k")[1])) for _ in range(2)] == [100, 100]
    node.limit("desk", writes=0)
    with pytest.raises(Busy):
        store.put(group, "c")
    store.close()
