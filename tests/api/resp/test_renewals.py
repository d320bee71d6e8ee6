"""EXPIRE and related commands change a key's TTL, but not its value or revision."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.node import LoopNode
from tests.api.resp.client import Client, scenario
from vaultdb.api.resp.lua.executor import JobExecutor
from vaultdb.api.resp.txn.jobs import SCRIPT, JobDone, ScriptJob
from vaultdb.kv import commands
from vaultdb.versions import FIRST, NEWEST


def deadline(node: LoopNode) -> int:
    """Return the deadline of the key `a`, or 0 if it does not expire."""
    return int((*node.backends.data[b"a"], 0)[2])


@pytest.mark.parametrize(
    ("request_", "left_ms"),
    [
        (("EXPIRE", "a", 5), 5_000),
        (("PEXPIRE", "a", 70), 70),
        (("GETEX", "a", "PX", 70), 70),
        (("GETEX", "a", "PERSIST"), -1),
        (("PERSIST", "a"), -1),
        (("EXPIRE", "a", 5, "GT"), 5_000),
    ],
    ids=str,
)
def test_the_key_stays_as_it_is(request_: tuple[Any, ...], left_ms: int) -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("SET", "a", "v", "PX", 50))
        revision = client.node.backends.revision
        await client.ask(request_)
        assert await client.ask(("PTTL", "a"), ("GET", "a")) == [left_ms, b"v"]
        assert client.node.backends.data[b"a"][:2] == (b"v", revision)
        assert client.node.backends.revision == revision

    scenario(run)


def test_it_is_a_write_until_the_cluster_is_upgraded() -> None:
    """Planted bug: replicas with an older version refuse the command, and the client gets their error."""

    async def run() -> None:
        client = Client()
        client.node.backends.in_use = FIRST
        await client.ask(("SET", "a", "v"))
        assert await client.ask(("EXPIRE", "a", 5)) == [1]
        assert (client.node.backends.revision, deadline(client.node)) == (2, 5_001)

    scenario(run)


def test_a_concurrent_write_does_not_undo_a_renewal() -> None:
    """Planted bug: APPEND keeps the ttl that it has read, though another client has renewed it since."""

    async def run() -> None:
        node = LoopNode()
        client, other = Client(node), Client(node)
        await client.ask(("SET", "a", "v", "PX", 50))

        def renew() -> None:
            node.before_write = lambda: None
            node.backends.write(commands.txn([], [commands.op_expire(b"a", 70)]))

        node.before_write = renew
        assert await other.ask(("APPEND", "a", "w")) == [2]
        assert (node.backends.data[b"a"][0], deadline(node)) == (b"vw", 71)

    scenario(run)


def test_a_transaction_that_watches_the_key_notices() -> None:
    async def run() -> None:
        node = LoopNode()
        client, other = Client(node), Client(node)
        for writes in (("SET", "b", 1), ("APPEND", "b", 1)):
            await client.ask(("SET", "a", "v"), ("WATCH", "a"), ("MULTI",), writes)
            await other.ask(("EXPIRE", "a", 5))
            assert await client.ask(("EXEC",)) == [None]

    scenario(run)


def test_scripts_do_the_same() -> None:
    script = b"return redis.call('PEXPIRE', KEYS[1], 70)"
    done = JobExecutor().execute(
        ScriptJob([[SCRIPT, script, b"1", b"a"]], {b"a": [b"v", 3]}, 0, None, 2, {}, 1, NEWEST.commands)
    )
    assert isinstance(done, JobDone)
    compare = commands.Compare(b"a", commands.STATE, commands.EQUAL, [3])
    assert done.command == (commands.TXN, [compare], [(commands.EXPIRE, b"a", 70)], [])
