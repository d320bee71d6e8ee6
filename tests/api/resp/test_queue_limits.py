"""The commands that are queued after MULTI have limits for each connection, and for all connections together."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from tests.api.conversation import until
from tests.api.resp.lua import test_execution
from tests.api.resp.test_databases import connect
from vaultdb import limits
from vaultdb.api.resp import session

run = test_execution.run
LARGE = [("SET", "k", b"x" * limits.KIB * 100)] * 3
ABORTED = "-EXECABORT Transaction discarded because of previous errors."


@pytest.fixture
def _small_node(monkeypatch):
    """The node has room for one LARGE transaction, and checks a transaction when it exceeds 64 KiB."""
    monkeypatch.setattr(limits, "REDIS_QUEUED_BYTES_MAX", 350 * limits.KIB)
    monkeypatch.setattr(session, "_UNCHECKED_QUEUE_BYTES", 64 * limits.KIB)


async def queue(client, requests):
    await client.ask(("MULTI",), ("DISCARD",))  # This applies the lowered limit to the session.
    return (await client.ask(("MULTI",), *requests))[1:]


@pytest.mark.usefixtures("_small_node")
@pytest.mark.parametrize("ending", ["EXEC", "DISCARD", "RESET", "NO-SUCH-COMMAND"])
def test_a_large_transaction_is_refused_until_another_has_ended(run, ending):
    async def scenario(client):
        first, second = await connect(client, 0, 0)
        assert await queue(first, LARGE) == [b"QUEUED"] * 3
        assert (await queue(second, LARGE))[1].startswith("-TRYAGAIN too many large transactions")
        assert await second.ask(("EXEC",), ("EXISTS", "k")) == [ABORTED, 0]
        assert await second.ask(("MULTI",), ("INCR", "small"), ("EXEC",)) == [b"OK", b"QUEUED", [1]]
        await first.ask((ending,), ("PING",))
        assert await queue(second, LARGE) == [b"QUEUED"] * 3
        assert await second.ask(("EXEC",)) == [[b"OK"] * 3]

    run(scenario)


@pytest.mark.usefixtures("_small_node")
def test_a_transaction_counts_while_it_executes(run):
    async def scenario(client):
        first, second = await connect(client, 0, 0)
        await queue(first, LARGE)
        executions = client.connections.transactions
        execute, released = executions.execute, asyncio.Event()

        async def delayed(*arguments):
            await released.wait()
            return await execute(*arguments)

        with patch.object(executions, "execute", side_effect=delayed) as executing:
            first.send(("EXEC",))
            await until(lambda: executing.called)
            assert (await queue(second, LARGE))[1].startswith("-TRYAGAIN")
            released.set()
            assert await first.replies() == [[b"OK"] * 3]

    run(scenario)


@pytest.mark.parametrize(("limit", "size"), [("LARGE_TXN_CALLS_MAX", 3), ("LARGE_TXN_BYTES_MAX", 6)])
def test_a_transaction_beyond_its_limit_keeps_no_commands(run, monkeypatch, limit, size):
    async def scenario(first):
        (client,) = await connect(first, 0)
        monkeypatch.setattr(limits, limit, size)
        replies = await queue(client, [("SET", "k", "v")] * 100)
        assert replies[:3] + replies[4:] == [b"QUEUED"] * 99
        assert replies[3].startswith("-ERR the transaction is too large")
        assert client.session.queue == []
        assert await client.ask(("EXEC",), ("EXISTS", "k")) == [ABORTED, 0]

    run(scenario)
