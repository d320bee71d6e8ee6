"""Strings that look like hashes, long TTLs and the limits of bitmaps, on an in-memory node."""

from __future__ import annotations

import json

import pytest

from tests.api.node import LoopNode
from tests.api.resp.lua import test_execution
from tests.api.resp.test_collection_commands import ask
from vaultdb import limits
from vaultdb.api.model.node import write
from vaultdb.api.resp.commands import lookup_command
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.kv import commands
from vaultdb.kv.store import STRING_MARK
from vaultdb.kv.validation import is_valid_command
from vaultdb.versions import COMMANDS_WITH_STRING_MARKS, NEWEST

run = test_execution.run
VALUE = b'{"f":"1"}'
JSON = f"'{VALUE.decode()}'"
CALL = "return redis.call(unpack(ARGV))"
STRING_WRITES = [
    f"SET k {JSON}", f"SET k {JSON} EX 99", f"SET k {JSON} NX GET", f"SETNX k {JSON}", f"SETEX k 99 {JSON}",
    f"GETSET k {JSON}", f"MSET a 1 k {JSON}", f"MSET k {JSON}",
    f"MSETNX a 1 k {JSON}", f"APPEND k {JSON}", f"SETRANGE k 0 {JSON}",
    f"HSET k f 2; SET k {JSON}", f"HSET k f 2; EXPIRE k 99; SET k {JSON} KEEPTTL", f"RPUSH k a; SET k {JSON}",
    "HSET k f 0; SETBIT k 55 1", "HSET h f 1; BITOP OR k h", f"SET a {JSON}; RENAME a k", f"SET a {JSON}; COPY a k",
    f"SET a {JSON} EX 99; RENAME a k", f"SET k {JSON}; EXPIRE k 99", f"SET k {JSON} EX 99; PERSIST k",
    f"SET k {JSON}; GETEX k EX 99", f"SET k {JSON}; HDEL k other", f"SET k {JSON}; HSETNX k f 2",
]  # fmt: skip
HASH_WRITES = [
    """SET k '{"f":"2"}'; HSET k f 1""", """SET k '{"f":"0"}' EX 99; HINCRBY k f 1""", "HSET a f 1; RENAME a k",
    """SET k '{"f":"1","g":"2"}'; HDEL k g""", f"SET k {JSON}; HSET a f 1; COPY a k REPLACE", "HSET k f 1; EXPIRE k 99",
]  # fmt: skip


def node_in(version):
    node = LoopNode()
    node.backends.in_use = NEWEST._replace(commands=version)
    return node


@pytest.mark.parametrize("way", ["alone", "MULTI", "script"])
def test_the_last_write_decides_the_type(run, way):
    async def scenario(client):
        for lines, kind in [*((one, b"string") for one in STRING_WRITES), *((one, b"hash") for one in HASH_WRITES)]:
            await client.ask("FLUSHALL")
            if way == "MULTI":
                assert (await ask(client, f"MULTI; {lines}; TYPE k; EXEC"))[-1][-1] == kind, lines
            else:
                await ask(client, ";".join(f"EVAL '{CALL}' 0 " * (way == "script") + one for one in lines.split(";")))
            replies = await ask(client, f"TYPE k; SCAN 0 MATCH k TYPE {kind.decode()}; GET k; MGET k k; HGET k f")
            assert replies == [kind, [b"0", [b"k"]], VALUE, [VALUE] * 2, b"1"], lines
            assert await ask(client, "GET k; GET k; GETDEL k") == [VALUE] * 3

    run(scenario)


def test_other_writes_and_reads_know_no_marks(run):
    async def scenario(client):
        await ask(client, f"SET k {JSON} EX 99")
        assert await ask(client, "OBJECT ENCODING k; TTL k") == [b"embstr", 99]
        assert (await client.ask("VAULT.TXN", "THEN", "GET", "k"))[2][0] == VALUE
        await write(client.node, commands.put([(b"k", VALUE)]))
        assert await client.ask("TYPE", "k") == b"hash"

    run(scenario)


@pytest.mark.parametrize("value", [b"text", b"{}", b'{"f":1}', b'{"f":1,"g":"x"}', b'{"f":"1"'])
def test_an_ordinary_set_stays_a_plain_put(value):
    assert lookup_command([b"SET", b"k", value]).plan([b"k", value]).command == (commands.PUT, [b"k", value])


@pytest.mark.parametrize(("options", "expiry"), [([], ()), ([b"PX", b"9"], (9, 0))])
def test_a_marked_set_needs_no_transaction(options, expiry):
    plan = lookup_command([b"SET", b"k", VALUE]).plan([b"k", VALUE, *options])
    assert plan.command == (commands.PUT, [b"k", VALUE], *expiry, STRING_MARK)


def test_a_marked_set_replaces_a_ttl(run):
    async def scenario(client):
        assert await ask(client, f"SET k {JSON} EX 99; TTL k; SET k {JSON}; TTL k") == [b"OK", 99, b"OK", -1]

    run(scenario)


def test_every_form_of_a_hash_is_marked(run):
    async def scenario(client):
        for value in (
            b'{ "f" : "1"\n}',
            b'{"f":1,"f":"1"}',
            b'{"f":NaN,"f":"1"}',
            rb'{"f":"\udcff"}',
            b'{"f":"%b"}' % (b"x" * 5_000),
        ):
            assert await client.ask_all([("SET", "k", value), ("TYPE", "k"), ("HLEN", "k")]) == [b"OK", b"string", 1]

    run(scenario)


@pytest.mark.parametrize("version", [2, COMMANDS_WITH_STRING_MARKS - 1])
def test_there_are_no_marks_before_the_upgrade(run, version):
    async def scenario(client):
        for lines in (f"SET k {JSON} EX 99", f"MULTI; SET k {JSON}; EXEC", f"DEL k; APPEND k {JSON}"):
            assert (await ask(client, f"{lines}; GET k; TYPE k"))[-2:] == [VALUE, b"hash"]
        assert await ask(client, f"SET k {JSON} EX 99; TTL k; VAULT.IDEMPOTENT once SET k {JSON}") == [b"OK", 99, b"OK"]
        assert (await ask(client, f"VAULT.TXN IF MISSING k THEN GET k ELSE PUTSTRING k {JSON}; TTL k"))[-1] == -1

    run(scenario, node_in(version))
    marked = [commands.TXN, [], [[commands.STORE, b"k", VALUE, STRING_MARK, 0, 0, 0]], []]
    for command in (
        marked,
        [commands.PUT, [b"k", VALUE], STRING_MARK],
        [commands.PUT, [b"k", VALUE], 9, 0, STRING_MARK],
    ):
        assert [is_valid_command(command, one) for one in (version, COMMANDS_WITH_STRING_MARKS)] == [False, True]


def test_a_retry_through_an_earlier_release_is_recognized():
    request = [b"VAULT.IDEMPOTENT", b"once", b"SET", b"k", VALUE]
    plan = lookup_command(request).plan(request[1:])
    earlier = plan.idempotency_key._replace(request=b"").encode((commands.PUT, [b"k", VALUE]))
    assert plan.idempotency_key.encode(plan.command) == earlier


@pytest.mark.parametrize(("mark", "kind"), [({"redis_string": True}, b"string"), ({}, b"hash")])
def test_an_imported_part_says_whether_it_is_marked(run, mark, kind):
    async def scenario(client):
        part = json.dumps({"vaultdb_type": "string", "elements": [VALUE.decode()], **mark})
        assert await client.ask_all([("VAULT.IMPORT", "run", "NX", "k", part), ("TYPE", "k")]) == [[1], kind]

    run(scenario)


@pytest.mark.parametrize("version", [2, NEWEST.commands])
def test_an_expiry_may_be_centuries_away(run, version):
    async def scenario(client):
        century_s = 100 * 366 * 24 * 3_600
        for lines in ("SET k v EX %d", "SET k v XX EX %d", "SET k v; EXPIRE k %d", "SET k v; GETEX k EX %d"):
            assert (await ask(client, f"{lines % century_s}; APPEND k v; TTL k"))[-1] == century_s
        assert await ask(client, f"PEXPIREAT k {2**63 - 1}; APPEND k v; PTTL k") == [1, 3, limits.REDIS_TTL_MS_MAX]
        assert await client.ask("EXPIRE", "k", 2**62) == "-ERR invalid expire time in 'expire' command"
        assert str(limits.TTL_MS_MAX) in await client.ask("VAULT.PUT", "k", "v", "TTL", 1_000 * century_s)

    run(scenario, node_in(version))


def test_a_bitmap_can_fill_a_value(run):
    async def scenario(client):
        last = 8 * limits.VALUE_BYTES_MAX - 1
        lines = f"SETBIT k {last} 1; BITPOS k 1; GETBIT k {2**32 - 1}; BITOP NOT n k; BITCOUNT n"
        assert await ask(client, lines) == [0, last, 0, limits.VALUE_BYTES_MAX, last]
        for line in (f"SETBIT k {last + 1} 0", f"BITFIELD k SET u1 0 1 INCRBY u2 {last} 1"):
            assert "use bit offsets below" in (await ask(client, f"MULTI; DEL n; {line}; EXEC"))[-1]
        assert await ask(client, "EXISTS n; BITCOUNT k") == [1, 1]

    run(scenario)


@pytest.mark.parametrize("line", [b"BITOP XOR k" + b" k" * 99, b"BITFIELD_RO k" + b" GET u8 0" * 5_000], ids=len)
def test_a_long_bitmap_command_lets_other_requests_run(line):
    request, pauses = line.split(), []
    buffer = TxnBuffer({b"k": (b"x", 1)}, 1, 1, NEWEST.commands, PageLoader(pause=lambda: pauses.append(1)))
    lookup_command(request).execute(request[1:], buffer)
    assert len(pauses) > 50


def test_memory_usage_checks_its_option(run):
    async def scenario(client):
        lines = "SET k v; MEMORY USAGE k SAMPLES 0; MEMORY USAGE k SAMPLES; MEMORY USAGE k OTHER 1"
        assert await ask(client, lines) == [b"OK", 2, "-ERR syntax error", "-ERR syntax error"]
        assert (await client.ask("MEMORY", "STATS")).startswith("-ERR unknown subcommand 'STATS'")

    run(scenario)
