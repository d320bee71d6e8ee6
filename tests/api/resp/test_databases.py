"""Databases 3 to 15. test_collections_like_redis.py also compares their replies with those of Redis."""

from __future__ import annotations

import shlex
from unittest import mock

import pytest

from tests.api.conversation import until
from tests.api.resp.client import PatientClient
from tests.api.resp.lua import test_execution
from tests.api.resp.wire import replies_of
from tests.api.served_node import with_ports
from vaultdb.api.resp import databases
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands import COMMANDS
from vaultdb.errors import Forbidden

run = test_execution.run


async def ask(client, *lines):
    return (await client.ask(*map(shlex.split, lines)))[-1]


async def connect(first, *numbers):
    clients = [PatientClient(first.node, first.connections) for _ in numbers]
    for client, number in zip(clients, numbers, strict=True):
        assert await ask(client, f"SELECT {number}") == b"OK"
    return clients


LINES = [
    "SET a 1", "GET a", "GET a", "MSET b b c 3", "MGET a b x", "INCR a", "APPEND b b", "RENAME c d", "COPY d e",
    "EXPIRE e 1000", "PERSIST e", "HSET h h h", "HGETALL h", "OBJECT ENCODING a", "RPUSH 1 1 1 1 1", "LMPOP 1 1 LEFT",
    "BLPOP x 1 0", "LMOVE 1 l LEFT LEFT", "ZADD z 1 z 2 y", "ZUNIONSTORE u 1 z", "BZPOPMIN z 0", "XADD s 1-1 s s",
    "XREAD STREAMS s 0", "XPENDING s g", "XINFO HELP", "EXISTS a x", "DEL d", "MSETNX m 1 n 2", "GETDEL n",
    "VAULT.IDEMPOTENT {}-1 INCR a", "VAULT.IDEMPOTENT {}-2 RPUSH l x", "VAULT.IDEMPOTENT {}-2 RPUSH l x",
    "EVAL \"redis.call('SET', 'lua', KEYS[1]) return {{redis.call('MGET', KEYS[1], 'b'), redis.call('KEYS', 'l*')}}\""
    " 1 a",
    "MULTI", "SET t 1", "GET lua", "EXEC", "MULTI", "LPOP l", "EVAL 'return KEYS' 1 a", "EXEC",
    "KEYS *", "KEYS [ab]", "SCAN 0 MATCH l* COUNT 99", "SCAN 0 TYPE zset COUNT 99", "DBSIZE",
]  # fmt: skip


def test_every_database_replies_as_if_it_were_alone(run):
    async def scenario(first):
        zero, three, last = await connect(first, 0, 3, 15)
        expected = [await ask(zero, line.format(0)) for line in LINES]
        keys = await ask(zero, "KEYS *")
        assert [await ask(three, line.format(3)) for line in LINES] == expected
        assert await last.ask(*[shlex.split(line.format(15)) for line in LINES]) == expected
        assert await ask(three, "RANDOMKEY") in keys
        assert "use FLUSHDB" in await ask(three, "FLUSHALL")
        assert "prefix __redis_db3__/" in await ask(three, "VAULT.PUT a 1")
        assert "prefix __redis_db3__/" in await ask(three, "VAULT.IDEMPOTENT i VAULT.PUT a 1")
        assert await ask(three, "FLUSHDB", "RANDOMKEY") is None
        assert await ask(zero, "KEYS *") == sorted(keys + [b"__redis_db15__/" + key for key in keys])

    run(scenario)


def test_every_key_command_says_where_its_keys_are():
    assert all(one.key_positions[0] or one.find_keys for one in COMMANDS.values() if type(one) is KeyCommand
        and one.for_scripts())  # fmt: skip


def test_commands_that_cross_databases(run):
    async def scenario(first):
        zero, three = await connect(first, 0, 3)
        await ask(zero, "SET a 0", "COPY a b DB 3")
        await ask(three, "COPY b b DB 4", "COPY b c DB 0", "MULTI", "SELECT 5", "DISCARD", "SET d 1")
        await ask(three, "MULTI", "SET e 1", "SELECT 5", "EVAL \"redis.call('SET', 'f', 1)\" 0", "EXEC", "SET g 1")
        await ask(three, "RESET", "SET h 1")
        expected = b"3__/b 3__/d 3__/e 4__/b 5__/f 5__/g a c h".split()
        assert [key.removeprefix(b"__redis_db") for key in await ask(zero, "KEYS *")] == expected
        for key, reply in ("b", [b"OK"]), ("__redis_db3__/b", None):
            await ask(three, "SELECT 3", "WATCH b")
            await ask(zero, f"SET {key} 1")
            assert await ask(three, "MULTI", "SET x 1", "EXEC") == reply

    run(scenario)


@pytest.mark.parametrize(
    ("command", "write", "reply"),
    [
        ("BLPOP q 0", "RPUSH q", [b"q", b"3"]),
        ("XREAD BLOCK 0 STREAMS q $", "XADD q 1-1 f", [[b"q", [[b"1-1", [b"f", b"3"]]]]]),
    ],
)
def test_a_worker_gets_only_the_jobs_of_its_database(run, command, write, reply):
    async def scenario(first):
        worker, producer = await connect(first, 3, 0)
        worker.send(command.split())
        await until(lambda: worker.session.is_blocked)
        await ask(producer, f"{write} 0", "SELECT 4", f"{write} 4", "SELECT 3", f"{write} 3")
        assert await worker.replies() == [reply]

    run(scenario)


def test_notifications_have_no_prefix_and_channels_are_global(run):
    async def scenario(first):
        listener, writer = await connect(first, 3, 4)
        await ask(listener, "SUBSCRIBE end __keyevent@3__:set __keyevent@0__:set", "PSUBSCRIBE __keyspace@*")
        listener.client.received = b""
        await ask(writer, "SET a 1", "SELECT 3", "SET b 1", "SELECT 5", "PUBLISH end now")
        await until(lambda: b"now" in listener.client.received)
        assert [b" ".join(one[-2:]) for one in replies_of(listener.client.received)] == [
            b"__keyspace@4__:a set", b"__keyevent@0__:set __redis_db4__/a",
            b"__keyspace@3__:b set", b"__keyevent@3__:set b", b"__keyevent@0__:set __redis_db3__/b", b"end now",
        ]  # fmt: skip
        await ask(listener, "RESET")

    run(scenario)


def test_a_token_can_be_limited_to_a_database():
    async def scenario(ports):
        await ports.create("app", read=["__redis_db3__/", "a"], write=["__redis_db3__/"])
        client = await ports.redis("app", PatientClient)
        assert await ask(client, "SELECT 3", "RPUSH q 1", "KEYS *") == [b"q"]
        assert await ask(client, "FLUSHDB") == b"OK"
        for line in "GET a", "RPUSH q 1", "FLUSHDB", "KEYS a*":
            assert (await ask(client, "SELECT 4", line)).startswith("-NOPERM")
        for channel in b"__keyspace@3__:*", b"__keyevent@3__:*":
            assert client.session.login.check_channel(channel, is_pattern=True)
        for channel in b"__keyspace@4__:a", b"__keyevent@0__:*", b"__keyspace@*":
            with pytest.raises(Forbidden):
                client.session.login.check_channel(channel, is_pattern=True)

    with_ports(scenario)


def test_a_collection_in_a_shared_database_is_logged_once(run):
    async def scenario(first):
        (client,) = await connect(first, 0)
        await ask(client, "RPUSH q 1", "SELECT 3", "RPUSH q 1", "SELECT 1", "SET a 1", "LLEN q")
        assert not logger().warning.called
        await ask(client, "RPUSH q 1", "RPUSH q 1", "SELECT 2", "EVAL \"redis.call('SADD', 's', 1)\" 0")
        assert [call.kwargs["database"] for call in logger().warning.call_args_list] == [1, 2]

    databases.warn_if_shared.cache_clear()
    with mock.patch.object(databases, "logger") as logger:
        run(scenario)
