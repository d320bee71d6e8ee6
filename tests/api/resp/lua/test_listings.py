"""SCAN and KEYS in scripts, and the keys that a script declares without using them."""

from __future__ import annotations

import pytest

from tests.api.resp.lua import test_execution
from vaultdb import limits
from vaultdb.api.resp import key_listing

run = test_execution.run
SCAN = "return redis.pcall('scan', unpack(ARGV))"
DELETE_ALL = """
local cursor, count = '0', 0
repeat
    local page = redis.call('scan', cursor, 'match', ARGV[1], 'count', 1)
    for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end
    cursor = page[1]
until cursor == '0'
return count
"""
KEYS = [b"job:%02d" % number for number in range(25)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(key_listing, "_SCRIPT_COUNT_MIN", 3)


async def fill(client, database):
    await client.ask_all([("SET", "job:other", 1), ("SELECT", database), ("DEL", "job:other"), ("SET", "kept", 1)])
    await client.ask("MSET", *sorted(2 * KEYS))


@pytest.mark.parametrize("database", [0, 3])
def test_a_cursor_continues_in_the_next_script_or_command(run, database):
    async def scenario(client):
        await fill(client, database)
        cursor, first = await client.ask("EVAL", SCAN, 0, 0, "MATCH", "job:*")
        cursor, second = await client.ask("SCAN", cursor, "MATCH", "job:*")
        assert await client.ask("EVAL_RO", SCAN, 0, cursor, "MATCH", "job:*") == [b"0", KEYS[20:]]
        assert first + second == KEYS[:20]
        assert await client.ask("EVAL", DELETE_ALL, 0, "job:*") == len(KEYS)
        assert await client.ask("KEYS", "*") == [b"kept"]

    run(scenario)


@pytest.mark.parametrize(
    ("call", "reply"),
    [
        ("'keys', '*'", [b"b", b"c", b"h"]),
        ("'scan', 0", [b"0", [b"b", b"c", b"h"]]),
        ("'scan', 0, 'type', 'string'", [b"0", [b"b", b"c"]]),
        ("'scan', 0, 'match', '[ab]'", [b"0", [b"b"]]),
    ],
)
def test_a_script_lists_its_own_changes(run, call, reply):
    async def scenario(client):
        await client.ask("MSET", "a", 1, "c", 1, "h", 1)
        changes = "r('del', 'a', 'h') r('set', 'b', 1) r('hset', 'h', 'f', 1) r('publish', 'channel', 1)"
        assert await client.ask("EVAL", f"local r = redis.call {changes} return r({call})", 0) == reply

    run(scenario)


def test_errors_of_scan(run, monkeypatch):
    async def scenario(client):
        await fill(client, 0)
        assert await client.ask("EVAL", SCAN, 0, 0, "COUNT", 0) == "-ERR syntax error"
        assert "restart the scan" in await client.ask("EVAL", SCAN, 0, 12345)
        monkeypatch.setattr(limits, "LARGE_TXN_BYTES_MAX", 100)
        assert "continue in another call" in await client.ask("EVAL", DELETE_ALL, 0, "job:*")
        assert await client.ask("DBSIZE") == len(KEYS) + 1

    run(scenario)


@pytest.mark.parametrize("key", ["", "k" * (limits.KEY_BYTES_MAX + 1)], ids=len)
def test_an_invalid_key_fails_only_the_script_that_uses_it(run, key):
    async def scenario(client):
        assert await client.ask("EVAL", "return redis.call('incr', KEYS[2]) + #KEYS[1]", 2, key, "n") == 1 + len(key)
        assert (await client.ask("EVAL", "return redis.call('get', KEYS[1])", 1, key)).startswith("-ERR the key")

    run(scenario)
