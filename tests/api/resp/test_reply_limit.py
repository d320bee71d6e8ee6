"""No way of asking for a large value many times makes the node build a reply beyond its limit."""

from __future__ import annotations

import pytest

from tests.api.node import LoopNode
from tests.api.resp.client import Client, scenario
from vaultdb import limits
from vaultdb.api.resp.pipeline import PipelineBatch
from vaultdb.api.resp.replies import REPLY_TOO_LARGE

VALUE = b"x" * 1_000
REFUSAL = f"-{REPLY_TOO_LARGE}"


@pytest.fixture(autouse=True)
def _small_limit(monkeypatch):
    monkeypatch.setattr(limits, "REDIS_ANSWER_BYTES_MAX", 4 * len(VALUE))


async def client_with_values():
    client = Client(LoopNode())
    await client.ask(("SET", "a", VALUE))
    await client.ask(("HSET", "h", "a", VALUE))
    return client


@pytest.mark.parametrize("command", [("MGET",), ("HMGET", "h")], ids=["MGET", "HMGET"])
def test_a_repeated_value_counts_each_time(command):
    async def run():
        client = await client_with_values()
        assert await client.ask((*command, *"aaaa")) == [[VALUE] * 4]
        assert await client.ask((*command, *"aaaaa")) == [REFUSAL]

    scenario(run)


@pytest.mark.parametrize("read", [("GET", "a"), ("HGET", "h", "a")], ids=["GET", "HGET"])
def test_a_transaction_fails_whole_or_reports_its_writes(read):
    async def run():
        client = await client_with_values()
        assert (await client.ask(("MULTI",), *[read] * 5, ("APPEND", "n", 7), ("EXEC",)))[-1] == REFUSAL
        committed = (await client.ask(("MULTI",), *[read] * 5, ("INCR", "n"), ("EXEC",)))[-1]
        assert committed == [*[VALUE] * 4, REFUSAL, 1]

    scenario(run)


def test_a_pipeline_sends_large_cached_replies_before_it_builds_more():
    batch = PipelineBatch(None)
    batch.add_reply([VALUE] * 1_000)
    assert not batch.is_full
    batch.add_reply([VALUE] * 1_000)
    assert batch.is_full
