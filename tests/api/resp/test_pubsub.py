"""Publish, subscribe and keyspace notifications, mostly on an in-memory node."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from bench.harness.cluster import LocalCluster
from tests.api.conversation import turns
from tests.api.node import LoopNode
from tests.api.resp.client import Client, connections_of, scenario
from tests.api.resp.wire import Request, Wire, replies_of
from tests.time_slices import most_per_iteration
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.auth.rights import Rights
from vaultdb.api.load.clients import ClientTable
from vaultdb.api.model.watches import ChangesReply
from vaultdb.api.resp.databases import SHARED_DATABASES
from vaultdb.api.resp.login import RedisLogin
from vaultdb.api.resp.pubsub import subscriber_counts
from vaultdb.errors import Forbidden


@pytest.fixture(autouse=True)
def _no_announcement(monkeypatch: pytest.MonkeyPatch) -> None:
    """A subscriber to notifications need not wait for other nodes."""
    monkeypatch.setattr(subscriber_counts, "_ANNOUNCEMENT_S", 0)


async def subscribed(client: Client, *request: str) -> None:
    """Subscribe, and wait for the reply and for the broker to follow the history."""
    await client.ask(request)
    client.client.received = b""


def test_messages_reach_their_subscribers() -> None:
    """Promise: messages arrive in order, once per matching subscription, and only if they were published after the
    reply to SUBSCRIBE. They leave no keys behind.
    """

    async def run() -> None:
        connections = connections_of(LoopNode())
        one, other, publisher = (Client(None, connections) for _ in range(3))
        publisher.node = connections.node  # type: ignore[assignment]
        await publisher.ask(("PUBLISH", "news", "early"))
        await subscribed(one, "SUBSCRIBE", "news", "sport")
        await subscribed(other, "PSUBSCRIBE", "n*")
        answers = await publisher.ask(("PUBLISH", "news", "a"), ("PUBLISH", "sport", "b"), ("PUBLISH", "x", "c"))
        assert answers == [2, 1, 0]
        await turns()
        assert replies_of(one.client.received) == [[b"message", b"news", b"a"], [b"message", b"sport", b"b"]]
        assert replies_of(other.client.received) == [[b"pmessage", b"n*", b"news", b"a"]]
        assert await publisher.ask(("DBSIZE",)) == [0]
        for client in (one, other, publisher):
            client.protocol.connection_lost(None)
        assert not connections.broker.matches(b"news")

    scenario(run)


@pytest.mark.parametrize(
    ("channel", "writes", "received"),
    [
        ("news", [("PUBLISH", "news", "x")], [b"x"]),
        ("__keyevent@0__:set", [("SET", "a", 1)], [b"a"]),
        ("__keyevent@0__:set", [("SET", "a", 1), ("GET", "a"), ("SET", "b", 1)], [b"a", b"b"]),
        ("__keyevent@0__:set", [("APPEND", "a", 1)], [b"a"]),
        ("__keyevent@0__:set", [("MULTI",), ("SET", "a", 1), ("EXEC",)], [b"a"]),
    ],
)
def test_a_subscriber_sees_writes_sent_after_its_request(
    channel: str, writes: list[Request], received: list[bytes]
) -> None:
    """Promise: as in Redis, this holds even for writes that another connection sends before the reply to SUBSCRIBE,
    because redis-py does not wait for that reply. Catches: the subscription began at a revision that was read several
    writes later.
    """

    async def run() -> None:
        connections = connections_of(LoopNode())
        listener, writer = (Client(None, connections) for _ in range(2))
        may_reply, present = asyncio.Event(), connections.broker._current_revision

        async def delayed_revision() -> int:
            await may_reply.wait()
            return await present()

        connections.broker._current_revision = delayed_revision
        assert await listener.ask(("SUBSCRIBE", channel)) == []
        assert await writer.ask(("PING",)) == [b"PONG"], "nothing but writes waits"
        await writer.ask(*writes)
        may_reply.set()
        await turns()
        await turns()
        name = channel.encode()
        assert replies_of(listener.client.received) == [
            [b"subscribe", name, 1],
            *([b"message", name, one] for one in received),
        ]
        for client in (listener, writer):
            client.protocol.connection_lost(None)

    scenario(run)


def test_messages_of_a_transaction_are_sent_with_it() -> None:
    """Promise: PUBLISH works inside MULTI. By default, redis-py wraps every pipeline in a transaction, including one
    that publishes what it has written.
    """

    async def run() -> None:
        connections = connections_of(LoopNode())
        listener, client = (Client(None, connections) for _ in range(2))
        await subscribed(listener, "SUBSCRIBE", "news")
        calls: list[Request] = [("SET", "a", 1), ("PUBLISH", "news", "x"), ("INCR", "a"), ("PUBLISH", "news", "y")]
        assert (await client.ask(("MULTI",), *calls, ("EXEC",)))[-1] == [b"OK", 1, 2, 1]
        await turns()
        assert replies_of(listener.client.received) == [[b"message", b"news", b"x"], [b"message", b"news", b"y"]]
        listener.client.received = b""
        await client.ask(("WATCH", "a"), ("MULTI",), ("PUBLISH", "news", "z"))
        await listener.ask(("RESET",), ("SET", "a", 9), ("SUBSCRIBE", "news"))
        listener.client.received = b""
        assert await client.ask(("EXEC",)) == [None]
        await turns()
        assert listener.client.received == b""
        for one in (listener, client):
            one.protocol.connection_lost(None)

    scenario(run)


def test_notifications_of_keys_that_expire() -> None:
    """A string that expires also gets `del`."""

    async def run() -> None:
        connections = connections_of(node := LoopNode())
        listener, writer = Client(None, connections), Client(None, connections)
        await subscribed(listener, "PSUBSCRIBE", "__key*")
        await writer.ask(("SET", "a", 1, "PX", 50))
        await writer.ask(("PEXPIRE", "a", 100))
        node.backends.clock_ms += 100
        await writer.ask(("SET", "b", 1))
        await turns()
        assert [reply[2:] for reply in replies_of(listener.client.received)] == [
            [b"__keyspace@0__:a", b"set"],
            [b"__keyevent@0__:set", b"a"],
            *2 * [[b"__keyspace@0__:a", b"expire"], [b"__keyevent@0__:expire", b"a"]],
            [b"__keyspace@0__:a", b"del"],
            [b"__keyevent@0__:del", b"a"],
            [b"__keyspace@0__:a", b"expired"],
            [b"__keyevent@0__:expired", b"a"],
            [b"__keyspace@0__:b", b"set"],
            [b"__keyevent@0__:set", b"b"],
        ]
        for client in (listener, writer):
            client.protocol.connection_lost(None)

    scenario(run)


def test_notifications_of_keys() -> None:
    async def run() -> None:
        connections = connections_of(LoopNode())
        listener, everything, writer = (Client(None, connections) for _ in range(3))
        await subscribed(listener, "PSUBSCRIBE", "__keyspace@0__:order:*", "__keyevent@0__:del")
        await subscribed(everything, "PSUBSCRIBE", "*")
        await writer.ask(("SET", "order:1", "new"), ("SET", "other", ""), ("DEL", "order:1"))
        await turns()
        space, event = b"__keyspace@0__:order:*", b"__keyevent@0__:del"
        assert replies_of(listener.client.received) == [
            [b"pmessage", space, b"__keyspace@0__:order:1", b"set"],
            [b"pmessage", space, b"__keyspace@0__:order:1", b"del"],
            [b"pmessage", event, event, b"order:1"],
        ]
        assert everything.client.received == b"", "that is a pattern for messages"
        for client in (listener, everything, writer):
            client.protocol.connection_lost(None)

    scenario(run)


@pytest.mark.parametrize("database", SHARED_DATABASES)
def test_notifications_arrive_in_every_database(database: int) -> None:
    """A pattern that matches the channels of all databases gets each notification once."""

    async def run() -> None:
        connections = connections_of(LoopNode())
        named, everything, writer = (Client(None, connections) for _ in range(3))
        space, event = b"__keyspace@%d__:a" % database, b"__keyevent@%d__:set" % database
        await subscribed(named, "SUBSCRIBE", space.decode(), event.decode())
        await everything.ask(("SELECT", database))
        await subscribed(everything, "PSUBSCRIBE", "__key*")
        await writer.ask(("SET", "a", 1))
        await turns()
        for listener in (named, everything):
            assert [reply[-2:] for reply in replies_of(listener.client.received)] == [[space, b"set"], [event, b"a"]]
            listener.protocol.connection_lost(None)

    scenario(run)


@pytest.mark.parametrize("database", SHARED_DATABASES)
def test_notifications_need_the_right_to_read_their_keys(database: int) -> None:
    login = RedisLogin(cast(Authenticator, None), ClientTable().connect(""))
    login.principal = cast(Principal, SimpleNamespace(rights=Rights(read=(b"own:",))))
    assert login.check_channel(b"__keyspace@%d__:own:*" % database, is_pattern=True)
    for pattern in (b"__keyspace@%d__:*", b"__keyspace@%d__:other", b"__keyevent@%d__:own:"):
        with pytest.raises(Forbidden):
            login.check_channel(pattern % database, is_pattern=True)


@pytest.mark.system
def test_messages_of_a_transaction_or_script_keep_their_order(node: LocalCluster) -> None:
    """This needs a real node, whose history sorts the keys of a revision for watches."""
    listener, writer = Wire(node.ports(0)["native"]), Wire(node.ports(0)["native"])
    sent = [[channel, b"%d" % number] for number, channel in enumerate([b"order:z", b"order:a"] * 12)]
    listener.ask("PSUBSCRIBE", "order:*")
    publishing: list[Request] = [("PUBLISH", channel, message) for channel, message in sent]
    writer.ask_all([("MULTI",), *publishing, ("EXEC",)])
    assert [listener.receive()[2:] for _ in sent] == sent
    script = "for i = 1, #ARGV, 2 do redis.call('publish', ARGV[i], ARGV[i + 1]) end"
    writer.ask("EVAL", script, 0, *[part for message in sent for part in message])
    assert [listener.receive()[2:] for _ in sent] == sent
    listener.close()
    writer.close()


class TrimmedNode(LoopNode):
    """A node that reports `oldest` as the oldest revision in its history."""

    oldest = 1

    async def changes(self, from_revision: int) -> ChangesReply | None:
        reply = await super().changes(from_revision)
        return reply and ChangesReply(reply[0], self.oldest, *reply[2:])


def test_a_subscriber_that_missed_messages_is_disconnected() -> None:
    async def run() -> None:
        node = TrimmedNode()
        client = Client(node)
        aborted: list[bool] = []
        client.client.abort = lambda: aborted.append(True)  # type: ignore[method-assign]
        await subscribed(client, "SUBSCRIBE", "news")
        node.oldest = 100
        await Client(node).ask(("SET", "a", 1))
        await turns()
        assert aborted
        client.protocol.connection_lost(None)

    scenario(run)


def test_the_notifications_of_a_large_write_are_sent_in_time_slices() -> None:
    async def run() -> None:
        connections = connections_of(node := LoopNode())
        subscriber, writer = Client(node, connections), Client(node, connections)
        await subscribed(subscriber, "SUBSCRIBE", "__keyevent@0__:set")
        most = asyncio.create_task(most_per_iteration(lambda: subscriber.client.received.count(b"message"), 500))
        await writer.ask(("MSET", *range(1_000)))
        assert await most <= 100
        subscriber.protocol.connection_lost(None)

    scenario(run)
