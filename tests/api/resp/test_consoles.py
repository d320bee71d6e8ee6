"""The commands with which consoles, dashboards and clients inspect the server, on a node in memory."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from tests.api.conversation import turns
from tests.api.node import LoopNode
from tests.api.resp.client import Client, connections_of, scenario
from tests.api.resp.test_pubsub import subscribed
from tests.api.resp.wire import encoded, replies_of
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.resp.commands import COMMANDS, server
from vaultdb.api.resp.pubsub import subscriber_counts
from vaultdb.errors import InsufficientStorage
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns


def fields_of(info: bytes) -> dict[str, str]:
    lines = [line for line in info.decode().split("\r\n") if ":" in line]
    return dict(line.split(":", 1) for line in lines)


def test_info_has_what_dashboards_read(monkeypatch: Any) -> None:
    """Promise: `redis-cli --stat` and redis_exporter show this node's statistics. The number of keys is left out within
    a transaction, and for tokens that may not read all keys.
    """
    monkeypatch.setattr(server, "_key_count", server.CachedKeyCount())
    monkeypatch.setattr(server, "_COUNT_WAIT_S", PATIENCE_S)

    async def run() -> None:
        connections = connections_of(LoopNode())
        client, other = Client(None, connections), Client(None, connections)
        await subscribed(other, "SUBSCRIBE", "news")
        await client.ask(("MSET", "a", 1, "__redis_db15__/b", 2))
        (info,) = await client.ask(("INFO",))
        found = fields_of(info)
        assert found["db0"] == "keys=2,expires=0,avg_ttl=0"
        assert (found["db15"], found.get("db3")) == ("keys=1,expires=0,avg_ttl=0", None)
        assert (found["connected_clients"], found["maxclients"], found["total_connections_received"]) == (
            "2",
            "10",
            "2",
        )
        assert int(found["total_commands_processed"]) >= 2
        assert int(found["used_memory"]) > 2**20
        assert (found["pubsub_channels"], found["loading"], found["role"]) == ("1", "0", "master")
        assert fields_of((await client.ask(("INFO", "clients", "cluster")))[0]).keys() == {
            "connected_clients",
            "maxclients",
            "blocked_clients",
            "cluster_enabled",
        }
        *_, (within,) = await client.ask(("MULTI",), ("INFO",), ("EXEC",))
        assert "db0" not in fields_of(within)
        other.protocol.connection_lost(None)

    scenario(run)


def test_pubsub_reports_the_subscriptions() -> None:
    async def run() -> None:
        connections = connections_of(LoopNode())
        one, other, client = (Client(None, connections) for _ in range(3))
        await subscribed(one, "SUBSCRIBE", "news", "sport")
        await subscribed(other, "SUBSCRIBE", "news")
        await subscribed(other, "PSUBSCRIBE", "n*")
        requests = (("PUBSUB", "CHANNELS"), ("PUBSUB", "CHANNELS", "n*"), ("PUBSUB", "NUMPAT"))
        assert await client.ask(*requests) == [[b"news", b"sport"], [b"news"], 1]
        assert await client.ask(("PUBSUB", "NUMSUB", "news", "none"), ("PUBSUB", "NUMSUB")) == [
            [b"news", 2, b"none", 0],
            [],
        ]
        for listener in (one, other):
            listener.protocol.connection_lost(None)
        assert await client.ask(("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMPAT")) == [[], 0]

    scenario(run)


def test_subscribers_of_all_nodes_are_counted() -> None:
    """Promise: the counts are linearizable, so a subscription is confirmed only once they are stored."""

    async def run() -> None:
        node = LoopNode()
        here, there = connections_of(node), connections_of(node, name="node1")
        one, other, client = Client(node, here), Client(node, there), Client(node, there)

        async def count(subcommand: str = "NUMSUB") -> int:
            ((_, found),) = await client.ask(("PUBSUB", subcommand, "news"))
            return int(found)

        async def with_delayed_writes(*request: str) -> list[Any]:
            with mock.patch.object(node, "propose") as propose:
                assert await one.ask(request) == []
            node.propose(*propose.call_args.args)
            await turns()
            return replies_of(one.client.received)

        assert await with_delayed_writes("SUBSCRIBE", "news") == [[b"subscribe", b"news", 1]]
        assert await count() == 1
        await subscribed(other, "SUBSCRIBE", "news")
        await subscribed(other, "SSUBSCRIBE", "news")
        assert (await count(), await count("SHARDNUMSUB")) == (2, 1)
        assert (await client.ask(("MULTI",), ("PUBSUB", "NUMSUB", "news"), ("EXEC",)))[-1] == [[b"news", 2]]
        assert await with_delayed_writes("UNSUBSCRIBE") == [[b"unsubscribe", b"news", 0]]
        assert await count() == 1
        other.protocol.connection_lost(None)
        assert (await count(), await count("SHARDNUMSUB")) == (0, 0)

    scenario(run)


def test_nobody_is_subscribed_without_being_counted(monkeypatch: Any) -> None:
    monkeypatch.setattr(subscriber_counts, "_GIVE_UP_S", 3_600)

    async def run() -> None:
        connections = connections_of(node := LoopNode())
        old, new = Client(node, connections), Client(node, connections)
        await subscribed(old, "SUBSCRIBE", "news")
        with mock.patch.object(limits, "VALUE_BYTES_MAX", 100):
            refusal, pong = await new.ask(("SUBSCRIBE", "x" * 100), ("PING",))
        assert ("size limit" in refusal, pong) == (True, b"PONG")
        node.error_after_write = InsufficientStorage("the disk is full")
        assert await new.ask(("SUBSCRIBE", "sport"), ("PING",)) == ["-OOM the disk is full", b"PONG"]
        assert not old.client.is_closed
        monkeypatch.setattr(subscriber_counts, "_GIVE_UP_S", 0)
        await new.ask(("PUBSUB", "NUMSUB"))
        assert old.client.is_closed

    scenario(run)


def clients_of(reply: bytes) -> list[dict[str, str]]:
    return [dict(part.split("=") for part in line.split(" ")) for line in reply.decode().splitlines()]


def test_connections_are_listed() -> None:
    async def run() -> None:
        connections = connections_of(LoopNode())
        client, other, listener = (Client(None, connections) for _ in range(3))
        await subscribed(listener, "SSUBSCRIBE", "news")
        await other.ask(("CLIENT", "SETNAME", "worker"), ("CLIENT", "SETINFO", "lib-name", "lib"), ("SELECT", 2))
        await other.ask(("CLIENT", "NO-TOUCH", "ON"), ("CLIENT", "NO-EVICT", "ON"), ("MULTI",))
        await other.ask(("GET", "a"))
        connections.sweep(monotonic_ns() - 100 * NS_PER_S)
        mine, worker, subscriber = clients_of((await client.ask(("CLIENT", "LIST")))[0])
        assert (mine["cmd"], mine["idle"], mine["flags"], mine["laddr"]) == ("client|list", "0", "N", ":13000")
        expected = {"name": "worker", "db": "2", "multi": "1", "cmd": "get", "flags": "xeT", "lib-name": "lib"}
        assert worker.items() >= expected.items()
        assert int(worker["idle"]) >= 100
        assert (subscriber["sub"], subscriber["ssub"], subscriber["flags"]) == ("0", "1", "P")
        for words, ids in {"INFO": "1", "LIST ID 3 1 9": "13", "LIST TYPE pubsub": "3", "LIST TYPE master": ""}.items():
            assert [one["id"] for one in clients_of((await client.ask(("CLIENT", *words.split())))[0])] == [*ids]
        for words in ("LIST ID x", "LIST ID", "LIST TYPE x", "LIST x y", "SETINFO x y", "NO-TOUCH x"):
            assert (await client.ask(("CLIENT", *words.split())))[0].startswith("-ERR")

    scenario(run)


def test_options_that_describe_the_server_take_effect() -> None:
    async def run() -> None:
        client = Client()
        assert await client.ask(
            ("COMMAND", "LIST", "FILTERBY", "PATTERN", "getr*"),
            ("COMMAND", "LIST", "FILTERBY", "MODULE", "json"),
            ("COMMAND", "LIST", "FILTERBY", "ACLCAT", "transaction"),
            ("COMMAND", "LIST", "ALL"),
            ("COMMAND", "GETKEYS", "EVALSHA", "x", 2, "a", "b", "c"),
            ("WAITAOF", 1, 1, 0),
            ("CONFIG", "RESETSTAT"),
        ) == [
            [b"getrange"], [], [b"multi", b"exec", b"discard", b"unwatch", b"watch"], "-ERR syntax error",
            [b"a", b"b"], [1, 2], b"OK",
        ]  # fmt: skip
        everything, stats = await client.ask(("INFO",), ("INFO", "stats"))
        assert (everything.count(b"uptime_in_seconds"), stats.count(b"uptime_in_seconds")) == (1, 1)
        expected = {"total_connections_received": "0", "arch_bits": "64", "maxmemory_policy": "noeviction"}
        assert fields_of(everything).items() >= expected.items()

    scenario(run)


def test_a_client_can_turn_replies_off() -> None:
    """As in Redis, CLIENT REPLY also applies to commands that arrive in the same packet."""

    async def run() -> None:
        client = Client()
        sets = [("SET", "a", number) for number in range(3)]
        assert await client.ask(("CLIENT", "REPLY", "SKIP"), ("SET", "a", 9), ("GET", "a")) == [b"9"]
        assert await client.ask(("CLIENT", "REPLY", "OFF"), *sets, ("GET", "a"), ("NONE",)) == []
        client.protocol.data_received(encoded("GET", "a"))
        client.protocol.data_received(encoded("CLIENT", "REPLY", "ON"))
        await turns()
        assert replies_of(client.client.received) == [b"OK"]
        assert await client.ask(("GET", "a"), ("CLIENT", "REPLY", "LATER")) == [b"2", "-ERR syntax error"]

    scenario(run)


def test_settings_can_be_set_to_their_current_values() -> None:
    """Promise: programs that enable notifications keep working. CONFIG SET accepts only values that are in effect."""

    async def run() -> None:
        client = Client()
        events = "notify-keyspace-events"
        assert await client.ask(("CONFIG", "GET", events), ("CONFIG", "SET", events, "Elhz", "timeout", 0)) == [
            [events.encode(), b"AKE"],
            b"OK",
        ]
        misses, append_only, unknown = await client.ask(
            ("CONFIG", "SET", events, "Em"), ("CONFIG", "SET", "appendonly", "no"), ("CONFIG", "SET", "none", 1)
        )
        assert "it is always AKE here" in misses
        assert "it is always yes here" in append_only
        assert unknown == "-ERR Unknown option or number of arguments for CONFIG SET - 'none'"

    scenario(run)


def test_keys_are_described() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("MSET", "n", 12, "s", "x" * 44, "r", "x" * 45), ("HSET", "h", "f", 1))
        keys = ("n", "s", "r", "h", "none")
        encodings = [b"int", b"embstr", b"raw", b"hashtable", None]
        assert await client.ask(*(("OBJECT", "ENCODING", key) for key in keys)) == encodings
        requests = (("MEMORY", "USAGE", "n", "SAMPLES", 0), ("MEMORY", "USAGE", "none"), ("OBJECT", "REFCOUNT", "n"))
        assert await client.ask(*requests) == [3, None, 1]
        assert await client.ask(("OBJECT", "FREQ", "n")) == [
            "-ERR access times and frequencies of keys are not tracked"
        ]

    scenario(run)


def test_subcommands_have_their_number_of_arguments() -> None:
    """Catches: surplus arguments were ignored."""

    async def run() -> None:
        client = Client()
        for request in (("CLIENT", "ID", "x"), ("CONFIG", "GET"), ("COMMAND", "COUNT", "x"), ("SLOWLOG", "LEN", "x")):
            name = "|".join(request[:2]).lower()
            assert await client.ask(request) == [f"-ERR wrong number of arguments for '{name}' command"]

    scenario(run)


@pytest.mark.parametrize(
    ("name", "arity", "keys"),
    [
        ("get", 2, (1, 1, 1)),
        ("set", -3, (1, 1, 1)),
        ("mset", -3, (1, -1, 2)),
        ("mget", -2, (1, -1, 1)),
        ("copy", -3, (1, 2, 1)),
        ("object", -2, (2, 2, 1)),
        ("eval", -3, (0, 0, 0)),
        ("client", -2, (0, 0, 0)),
        ("vault.get", -3, (2, -1, 1)),
        ("vault.lease", 3, (0, 0, 0)),
        ("vault.deleterange", -3, (0, 0, 0)),
    ],
)
def test_arity_and_keys_follow_from_the_usage(name: str, arity: int, keys: tuple[int, int, int]) -> None:
    command = COMMANDS[name.upper().encode()]
    assert (command.arity, command.key_positions) == (arity, keys)
