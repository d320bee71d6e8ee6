"""Watches over the Redis protocol, on a real gateway with an in-memory store."""

from __future__ import annotations

import asyncio
import gc
import weakref
from typing import Any

import hiredis
import pytest

from tests.api.conversation import MemoryTransport
from tests.api.ranges import RangeNode, settle, with_range_node
from tests.api.resp.client import connections_of
from tests.api.resp.wire import comparable, encoded
from vaultdb.api.gateway.watches.stream import CHUNK_BYTES
from vaultdb.kv.store import LEASE_REVOKED, TTL_EXPIRED
from vaultdb.runtime.clock import monotonic_ns

_MORE = object()


class Reader(MemoryTransport):
    """A client that can stop reading, as if its socket buffer were full. `answers` and `pushes` are what it has
    received.
    """

    def __init__(self, node: RangeNode, protocol: int = 3) -> None:
        super().__init__()
        self.connections = connections_of(node.gateway)
        self.protocol = self.connections()
        self.protocol.connection_made(self)
        self.answers: list[Any] = []
        self.pushes: list[list[Any]] = []
        self.is_aborted = False
        self.stops_within = False
        """Whether it stops reading as soon as it has a partial push."""
        self._reader = hiredis.Reader(notEnoughData=_MORE)
        self.send("HELLO", protocol)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.is_aborted
        self._reader.feed(bytes(data))
        while (reply := self._reader.gets()) is not _MORE:
            if isinstance(reply, hiredis.PushNotification):
                self.pushes.append([part for part in reply])  # noqa: C416
            else:
                self.answers.append(comparable(reply))
        if self.stops_within and self._reader.has_data():
            self.stops_within = False
            self.protocol.pause_writing()

    def abort(self) -> None:
        self.is_aborted = self.is_closed = True

    def send(self, *request: str | int | bytes) -> None:
        self.protocol.data_received(encoded(*request))

    async def ask(self, *request: str | int | bytes) -> Any:
        count = len(self.answers)
        self.send(*request)
        await until(lambda: len(self.answers) > count)
        return self.answers[-1]

    def changes(self, id_: bytes = b"w") -> list[tuple[int, dict[bytes, bytes | None]]]:
        """Return the changes by revision, and check that their chain has no gap."""
        found, previous = [], None
        for kind, result, revision, *rest in self.pushes:
            if result != id_ or kind == b"vault.end":
                continue
            assert previous in (None, rest[0]), "something is missing"
            if kind == b"vault.change":
                found.append((revision, dict(zip(rest[2::2], rest[3::2], strict=True))))
            previous = revision if kind == b"vault.change" else rest[0]
        return found


async def until(condition: Any) -> None:
    """Wait until the condition is true. The `in_world` decorator enforces the timeout."""
    while not condition():
        await asyncio.sleep(0.001)


async def end(client: Reader) -> None:
    client.protocol.connection_lost(None)
    await settle()


@with_range_node
async def test_a_watch_pushes_every_change_and_resumes_without_a_gap(node: RangeNode) -> None:
    """Promise: a watch delivers every matching change exactly once, from any revision and on any connection."""
    first = Reader(node)
    for number in range(5):
        node.write((b"a%d" % number, b"%d" % number))
    assert await first.ask("VAULT.WATCH", "w", "PREFIX", "a", "FROM", 3) == 2
    node.write((b"b", b"not asked for"))
    node.write((b"a0", None), (b"a1", b"\xff\r\n"))
    await until(lambda: first.changes()[-1:] == [(7, {b"a0": None, b"a1": b"\xff\r\n"})])
    assert [revision for revision, _ in first.changes()] == [3, 4, 5, 7]
    await end(first)
    for number in range(50):
        node.write((b"a", b"%d" % number))
    second = Reader(node)
    assert await second.ask("VAULT.WATCH", "w", "PREFIX", "a", "FROM", 8) == 7
    node.write((b"a", b"last"))
    await until(lambda: second.changes()[-1:] == [(58, {b"a": b"last"})])
    assert [revision for revision, _ in second.changes()] == list(range(8, 59))
    await end(second)


@with_range_node
async def test_a_connection_has_many_watches_beside_its_commands(node: RangeNode) -> None:
    client = Reader(node)
    await client.ask("VAULT.WATCH", "one", "KEY", "k")
    await client.ask("VAULT.WATCH", "two", "START", "a", "END", "c", "KEYS")
    assert str(await client.ask("VAULT.WATCH", "one")).startswith(
        '-ERR this connection already has a watch with the id "one"'
    )
    node.write((b"k", b"v"))
    node.write((b"b", b"v"))
    assert await client.ask("VAULT.GET", "linearizable", "k") == [2, b"v", 1]
    await until(lambda: client.changes(b"one") and client.changes(b"two"))
    assert client.changes(b"one") == [(1, {b"k": b"v"})]
    assert client.changes(b"two") == [(2, {b"b": b""})]
    assert await client.ask("VAULT.UNWATCH", "one") == 1
    assert await client.ask("VAULT.UNWATCH", "one") == 0
    node.write((b"k", b"w"), (b"b", b"w"))
    await until(lambda: len(client.changes(b"two")) == 2)
    assert len(client.changes(b"one")) == 1
    assert len(node.gateway.watches) == 1
    await client.ask("RESET")
    await until(lambda: len(node.gateway.watches) == 0)
    await end(client)


@with_range_node
async def test_a_watch_that_is_reset_before_its_first_push_leaves_nothing(node: RangeNode) -> None:
    """Catches: the watch's task was cancelled before it had started, so it never released its id and its slot."""
    client = Reader(node)
    client.protocol.data_received(encoded("VAULT.WATCH", "w") + encoded("RESET") + encoded("HELLO", 3))
    await until(lambda: len(client.answers) == 4)
    await until(lambda: len(node.gateway.watches) == 0)
    assert await client.ask("VAULT.WATCH", "w") == 0
    await end(client)


@with_range_node
async def test_a_watch_that_ends_reports_the_reason(node: RangeNode) -> None:
    """`compacted` means that the next changes are gone, and `dropped` that the watch can be resumed."""
    client = Reader(node)
    node.storage.keep_history(1_500)
    node.storage.write(*[{b"k": b"v"}] * 2_000)
    await client.ask("VAULT.WATCH", "old", "FROM", 5)
    await until(lambda: client.pushes and client.pushes[-1][0] == b"vault.end")
    assert client.pushes[-1][1:3] == [b"old", b"compacted"]
    assert client.pushes[-1][4] == 501
    assert str(await client.ask("VAULT.WATCH", "new", "FROM", 9_999)).startswith("-ERR cannot start a watch after")
    assert await client.ask("VAULT.WATCH", "new") == 2_000
    node.gateway.stop_streams()
    await until(lambda: client.pushes[-1][:3] == [b"vault.end", b"new", b"dropped"])
    await end(client)


@with_range_node
async def test_nothing_comes_between_the_pieces_of_a_large_change(node: RangeNode) -> None:
    """Promise: replies and other watches wait until a push has been sent completely, even if its watch is cancelled
    meanwhile. Planted bug: replies are written immediately.
    """
    client = Reader(node)
    value = b"x" * (5 * CHUNK_BYTES)
    for id_ in ("w", "other"):
        await client.ask("VAULT.WATCH", id_)
    client.stops_within = True
    node.write((b"large", value))
    await until(lambda: not client.stops_within)
    client.protocol.dispatcher.is_write_paused = False  # Simulate commands that were already executing.
    client.send("PING")
    client.send("VAULT.UNWATCH", "w")
    client.send("VAULT.UNWATCH", "other")
    await settle()
    assert client.answers[-1] != b"PONG"
    client.protocol.resume_writing()
    await until(lambda: client.answers[-3:] == [b"PONG", 1, 1])
    assert client.changes() == [(1, {b"large": value})]
    assert not client.is_aborted
    await end(client)


@with_range_node
async def test_a_client_that_does_not_read_is_cut_off(node: RangeNode) -> None:
    """Promise: no data piles up for the client, and it is eventually disconnected."""
    client = Reader(node)
    await client.ask("VAULT.WATCH", "w")
    await until(lambda: client.pushes)
    client.protocol.pause_writing()
    count = len(client.pushes)
    for _ in range(100):
        node.write((b"k", b"v"))
    await settle()
    assert len(client.pushes) == count
    client.protocol.resume_writing()
    await until(lambda: len(client.changes()) == 100)
    client.protocol.pause_writing()
    client.connections.sweep(monotonic_ns() + 10**10)
    assert client.is_aborted
    await end(client)


@with_range_node
async def test_version_2_has_no_pushes(node: RangeNode) -> None:
    client = Reader(node, protocol=2)
    assert "HELLO 3" in str(await client.ask("VAULT.WATCH", "w"))
    await client.ask("HELLO", 3)
    await client.ask("VAULT.WATCH", "w")
    await client.ask("HELLO", 2)
    await until(lambda: len(node.gateway.watches) == 0)
    await end(client)


@with_range_node
async def test_a_slow_reader_may_have_the_latest_only(node: RangeNode) -> None:
    client = Reader(node)
    await client.ask("VAULT.WATCH", "w", "CONFLATE")
    await until(lambda: client.pushes)
    client.protocol.pause_writing()
    node.storage.write(*({b"k%d" % (number % 2): b"%d" % number} for number in range(500)))
    await settle()
    client.protocol.resume_writing()
    await until(lambda: client.changes()[-1:] and client.changes()[-1][0] == 500)
    assert len(client.changes()) < 100
    assert client.changes()[-1][1].get(b"k1") == b"499"
    await end(client)


@with_range_node
@pytest.mark.sources
async def test_authors_are_included_only_on_request(node: RangeNode) -> None:
    """Both watches cover the same range, and must not share their encoded events."""
    for by in ("ann", TTL_EXPIRED, [LEASE_REVOKED, "bob"]):
        node.storage.write({b"a": None}, author=by)
    node.write((b"a", b"1"))
    client = Reader(node)
    await client.ask("VAULT.WATCH", "with", "FROM", 1, "AUTHORS")
    await client.ask("VAULT.WATCH", "without", "FROM", 1)

    def events_for(id_: bytes) -> list[list[Any]]:
        return [push[5:] for push in client.pushes if push[:2] == [b"vault.change", id_]]

    await until(lambda: len(events_for(b"with")) == len(events_for(b"without")) == 4)
    assert events_for(b"with") == [
        [b"ann", None, b"a", None],
        [None, b"ttl_over", b"a", None],
        [b"bob", b"lease_revoked", b"a", None],
        [None, None, b"a", b"1"],
    ]
    assert events_for(b"without") == [row[2:] for row in events_for(b"with")]
    await end(client)


@with_range_node
@pytest.mark.sources
async def test_a_cancelled_watch_is_freed_without_the_garbage_collector(node: RangeNode) -> None:
    client = Reader(node)
    await client.ask("VAULT.WATCH", "w")
    [task] = [weakref.ref(one) for one in asyncio.all_tasks() if one.get_coro().__name__ == "_push"]
    gc.disable()
    try:
        assert await client.ask("VAULT.UNWATCH", "w") == 1
        await settle()
        assert task() is None
    finally:
        gc.enable()
    await end(client)


@with_range_node
async def test_a_watch_can_end_in_the_pipeline_that_starts_it(node: RangeNode) -> None:
    client = Reader(node)
    client.protocol.data_received(encoded("VAULT.WATCH", "w") + encoded("VAULT.UNWATCH", "w"))
    await until(lambda: client.answers[1:] == [0, 1])
    assert len(node.gateway.watches) == 0
    await end(client)
