"""Large JSON hashes that are rewritten often are reported, and nothing else is."""

import asyncio

import pytest

from tests.api.resp.lua import test_execution
from tests.api.served_node import ServedNode
from vaultdb.api.auth.rights import METRICS, Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.load import large_hashes
from vaultdb.errors import shown

run = test_execution.run
LARGE = "x" * large_hashes.LARGE_BYTES
HSET = ("HSET", "unacked", "field")
EVAL = ("EVAL", "redis.call('HSET', 'unacked', 'field', ARGV[1])", 0)


@pytest.fixture(autouse=True)
def few_rewrites(monkeypatch):
    monkeypatch.setattr(large_hashes, "REWRITES_MIN", 3)


@pytest.mark.parametrize("write", [HSET, EVAL], ids=["command", "script"])
@pytest.mark.parametrize("has_ttl", [False, True])
def test_a_hash_is_reported_while_it_is_rewritten_often(run, monkeypatch, write, has_ttl):
    async def scenario(client):
        status = client.node.counters.load.large_hashes.status
        await client.ask("HSET", "unacked", "large", LARGE)
        if has_ttl:
            await client.ask("EXPIRE", "unacked", 1_000)
        await client.ask(*write, 1)
        assert status() is None
        await client.ask(*write, 2)
        assert status() == {"key": shown(b"unacked"), "size_bytes": len(await client.ask("GET", "unacked"))}
        monkeypatch.setattr(large_hashes, "_WINDOW_NS", 0)
        assert status() is None

    run(scenario)


def test_strings_and_collections_are_not_reported(run):
    async def scenario(client):
        client.node.hash_bytes_max = 8_192
        for number in range(4):
            await client.ask(*HSET, f"{LARGE}{number}")
            await client.ask("APPEND", "text", LARGE)
            await client.ask("EVAL", "redis.call('SET', KEYS[1], ARGV[1])", 1, "json", f'{{"{number}":"{LARGE}"}}')
        assert client.node.counters.load.large_hashes.status() is None

    run(scenario)


@pytest.mark.parametrize(("readable", "key"), [(b"", "unacked"), (b"other/", None)])
def test_only_a_token_that_may_read_all_keys_learns_the_name(run, readable, key):
    async def scenario(client):
        client.node.status = lambda: asyncio.sleep(0, {"api": {"redis": {"large_hash": {"key": "unacked"}}}})
        token = AccessToken("scraper", "ab" * 32, Rights(read=(readable,), may=frozenset({METRICS})), 0, 0)
        status = await client.node.authenticator._make_principal(token).node.status()
        assert status["api"]["redis"]["large_hash"] == {"key": key}

    run(scenario, ServedNode())
