"""The commands with which consoles, dashboards and clients inspect the server, on a node in memory."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.api.node import LoopNode
from tests.api.resp.node import connections_of, turns
from tests.api.resp.test_dispatcher import Client, scenario
from tests.api.resp.test_pubsub import subscribed
from tests.api.resp.wire import encoded, replies_of
from tests.processes import PATIENCE_S
from vaultdb.api.resp.commands import COMMANDS, server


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
    async def run() -> None:
        node = LoopNode()
        here, there = connections_of(node), connections_of(node, name="node1")
        one, other, client = Client(node, here), Client(node, there), Client(node, there)

        async def count(expected: int) -> None:
            async with asyncio.timeout(PATIENCE_S):
                while await client.ask(("PUBSUB", "NUMSUB", "news", "none")) != [[b"news", expected, b"none", 0]]:
                    await asyncio.sleep(0.01)

        await subscribed(one, "SUBSCRIBE", "news", "sport")
        await count(1)
        await subscribed(other, "SUBSCRIBE", "news")
        await count(2)
        one.protocol.connection_lost(None)
        await count(1)
        other.protocol.connection_lost(None)
        await count(0)

    scenario(run)


def test_connections_are_listed() -> None:
    async def run() -> None:
        connections = connections_of(LoopNode())
        client, other = Client(None, connections), Client(None, connections)
        await other.ask(("CLIENT", "SETNAME", "worker"), ("SELECT", 2), ("MULTI",), ("GET", "a"))
        lines = sorted((await client.ask(("CLIENT", "LIST")))[0].decode().splitlines())
        assert [dict(part.split("=") for part in line.split(" "))["name"] for line in lines] == ["", "worker"]
        assert " db=2 sub=0 psub=0 multi=1 user=default resp=2" in lines[1]
        assert (await client.ask(("CLIENT", "INFO")))[0].decode() == f"{lines[0]}\n"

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
        assert await client.ask(("CONFIG", "GET", events), ("CONFIG", "SET", events, "KEA", "timeout", 0)) == [
            [events.encode(), b"g$xKE"],
            b"OK",
        ]
        lists, append_only, unknown = await client.ask(
            ("CONFIG", "SET", events, "El"), ("CONFIG", "SET", "appendonly", "no"), ("CONFIG", "SET", "none", 1)
        )
        assert "it is always g$xKE here" in lists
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
        ("object", -3, (2, 2, 1)),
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
