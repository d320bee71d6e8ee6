"""What the comparison with Redis cannot show about the commands for collections, and faults of other servers."""

from __future__ import annotations

import shlex

import pytest

from tests.api.resp.lua import test_execution
from tests.btree.store import use_tiny_pages
from vaultdb import limits
from vaultdb.api.resp.commands import lookup_command
from vaultdb.api.resp.datatypes import scanning
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.btree.tree import Tree
from vaultdb.kv.encoding import hashes
from vaultdb.versions import NEWEST

run = test_execution.run
MEMBERS = [b"%03d" % number for number in range(300)]
FILL = {
    "list": [("RPUSH", "k", *MEMBERS)],
    "set": [("SADD", "k", *MEMBERS)],
    "zset": [("ZADD", "k", *sorted(2 * MEMBERS))],
    "hash": [("HSET", "k", *sorted(2 * MEMBERS))],
    "stream": [("XADD", "k", b"%b-1" % member, "f", member) for member in MEMBERS],
}
READ = {"list": "LRANGE %s 0 -1", "set": "SMEMBERS %s", "zset": "ZRANGE %s 0 -1 WITHSCORES", "hash": "HGETALL %s",
        "stream": "XINFO STREAM %s FULL COUNT 0"}  # fmt: skip


@pytest.fixture(autouse=True)
def tiny_pages(monkeypatch):
    use_tiny_pages(monkeypatch)


async def ask(client, lines):
    return await client.ask_all([tuple(shlex.split(line)) for line in lines.split(";")])


async def fill(client, kind):
    client.node.hash_bytes_max = 100
    await client.ask_all(FILL[kind])


@pytest.mark.parametrize(
    ("lines", "last_replies"),
    [
        ("ZADD k 1 a 2 a; ZRANGE k 0 -1 WITHSCORES", [1, [b"a", b"2"]]),
        ("SADD k a; SADD k f e d c b b; SADD k j i h g f; SCARD k; SREM k b f j", [5, 4, 10, 3]),
        ("ZADD k 1 a 2 b 2 c 3 d; ZREVRANGEBYSCORE k 2 1", [[b"c", b"b", b"a"]]),
        ("SADD k a; SPOP k 9223372036854775807; EXISTS k; PING", [[b"a"], 0, b"PONG"]),
        ("RPUSH k a; EXPIRE k 99; RPOPLPUSH k k; TTL k", [b"a", 99]),
        ("RPUSH k a; EXPIRE k 99; LPOP k; RPUSH k b; TTL k", [-1]),
        ("SADD k a; EXPIRE k 99; SUNIONSTORE k k; TTL k", [1, -1]),
        ("XADD k 9999999999999-5 f v; XTRIM k MAXLEN 0; TYPE k; XADD k * f v", [b"stream", b"9999999999999-6"]),
        ("SADD k a; WATCH k; SADD k a; SREM k b; MULTI; SCARD k; EXEC", [[1]]),
        ("SADD k a; WATCH k; SADD k b; MULTI; SCARD k; EXEC", [None]),
        ("COMMAND GETKEYS XREADGROUP GROUP streams streams STREAMS a b 0 0", [[b"a", b"b"]]),
    ],
)
def test_edge_cases(run, lines, last_replies):
    async def scenario(client):
        assert (await ask(client, lines))[-len(last_replies) :] == last_replies

    run(scenario)


@pytest.mark.parametrize("kind", FILL)
def test_commands_for_keys(run, kind):
    async def scenario(client):
        await fill(client, kind)
        contents, _, size_bytes = await ask(client, f"{READ[kind] % 'k'}; SET text x; MEMORY USAGE k")
        assert 900 < size_bytes < 20_000
        assert await ask(client, "EXPIRE k 99; COPY k copy; COPY k text; RENAME k moved") == [1, 1, 0, b"OK"]
        assert await client.ask("SCAN", 0, "TYPE", kind) == [b"0", [b"copy", b"moved"]]
        assert await client.ask("OBJECT", "ENCODING", "copy") in (b"quicklist", b"hashtable", b"skiplist", b"stream")
        for key in ("moved", "copy"):
            assert await client.multi(("SET", "text", "y"), ("TYPE", key)) == [b"OK", kind.encode()]
            assert await ask(client, f"{READ[kind] % key}; TTL {key}; DEL {key}") == [contents, 99, 1]

    run(scenario)


@pytest.mark.parametrize(
    ("kind", "line", "message"),
    [
        ("list", "LMOVE k text LEFT LEFT", "WRONGTYPE"),
        ("set", "SMOVE k text 001", "WRONGTYPE"),
        ("zset", "ZADD k 1 a nan b", "not a valid float"),
        ("stream", "XACK k g 0-1 x", "Invalid stream ID"),
        ("stream", "XREADGROUP GROUP g c STREAMS k none > >", "NOGROUP"),
    ],
)
def test_a_failed_command_changes_nothing_although_its_transaction_commits(run, kind, line, message):
    async def scenario(client):
        await fill(client, kind)
        await ask(client, "SET text x; XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 1 STREAMS k >")
        before = await ask(client, READ[kind] % "k")
        error, _ = await client.multi(tuple(line.split()), ("RENAME", "k", "moved"))
        assert message in error
        assert await ask(client, READ[kind] % "moved") == before

    run(scenario)


@pytest.mark.parametrize(
    ("kind", "line", "message"),
    [
        ("list", "RPUSH k a HUGE", "size limit"),
        ("set", "SUNIONSTORE k k k", "split it"),
        ("set", "SRANDMEMBER k -9223372036854775807", "split it"),
        ("set", "SSCAN k 0 MATCH HUGE", "use a shorter one"),
        ("set", "SETBIT new 9000000 1", "maximum allowed size"),
        ("set", "SETRANGE new 2000000 x", "maximum allowed size"),
        ("hash", "HSET k a 1 b HUGE", "size limit"),
        ("zset", "ZREMRANGEBYRANK k 0 120", "split it"),
        ("zset", "ZREMRANGEBYRANK k 0 170", "split it"),
        ("zset", "ZPOPMIN k 120", "split it"),
        ("stream", "XADD k MAXLEN 1 * f HUGE", "size limit"),
        ("stream", "XREADGROUP GROUP g HUGE STREAMS k >", "use a shorter name"),
    ],
)
def test_a_refusal_at_one_of_our_limits_says_so_and_changes_nothing(monkeypatch, kind, line, message):
    keys = dict.fromkeys([b"k", b"new"])
    buffer = TxnBuffer(keys, 1, 1, NEWEST.commands, PageLoader(pause=lambda: None))
    buffer.hash_bytes_max = 100

    def execute(*words):
        request = [word if isinstance(word, bytes) else word.encode() for word in words]
        return lookup_command(request).execute(request[1:], buffer)

    for request in [*FILL[kind], *[("XGROUP", "CREATE", "k", "g", "0")] * (kind == "stream")]:
        execute(*request)
    before = execute(*(READ[kind] % "k").split())
    monkeypatch.setattr(limits, "COLLECTION_WORK_ELEMENTS_MAX", 100)
    with pytest.raises(LimitExceeded, match=message):
        execute(*[bytes(limits.VALUE_BYTES_MAX + 1) if word == "HUGE" else word for word in line.split()])
    assert execute(*(READ[kind] % "k").split()) == before


def test_a_long_pattern_is_not_matched_against_a_large_member(run):
    member = b"a" * 100_000

    async def scenario(client):
        await client.ask_all([("SADD", "set", member), ("HSET", "hash", member, 1)])
        for name, key in (("SSCAN", "set"), ("HSCAN", "hash")):
            assert "after its first *" in await client.ask(name, key, 0, "MATCH", b"*%bb*" % member[:8_000])
            assert (await client.ask(name, key, 0, "MATCH", member[:8_000] + b"*a"))[1][0] == member
        for pattern in (member, b"[a-z]" * 300):
            assert "use a shorter one" in await client.ask("KEYS", pattern)

    run(scenario)


def test_only_scattered_changes_are_refused_and_most_of_a_sorted_set_can_be_trimmed(run, monkeypatch):
    async def scenario(client):
        await fill(client, "zset")
        monkeypatch.setattr(limits, "COLLECTION_CHANGE_BYTES_MAX", 3_000)
        assert "split it" in await client.ask("ZREM", "k", *MEMBERS[::2])
        assert await client.ask("ZREM", "k", *MEMBERS[:150]) == 150
        monkeypatch.setattr(limits, "COLLECTION_WORK_ELEMENTS_MAX", 10)
        assert await ask(client, "ZREMRANGEBYRANK k 1 -2; ZMSCORE k 150 151 299") == [148, [b"150", None, b"299"]]

    run(scenario)


@pytest.mark.parametrize("forgets", [False, True], ids=["one process", "changing processes"])
@pytest.mark.parametrize(("kind", "remove"), [("set", "SREM"), ("hash", "HDEL"), ("zset", "ZREM")])
def test_a_scan_misses_nothing_while_ranks_shift(run, kind, remove, forgets):
    async def scenario(client):
        await fill(client, kind)
        cursor, seen = b"0", []
        for step in range(60):
            cursor, found = await client.ask(f"{kind[0]}SCAN", "k", cursor)
            seen += found if kind == "set" else found[::2]
            if step < 5:
                await client.ask(remove, "k", found[0])
            if forgets:
                scanning._next_members.clear()
            if cursor == b"0":
                break
            assert int(cursor) < 2**53
        assert step > 20
        assert sorted(set(seen) if forgets else seen) == MEMBERS

    run(scenario)


@pytest.mark.parametrize(("kind", "name"), [("set", "SRANDMEMBER"), ("hash", "HRANDFIELD"), ("zset", "ZRANDMEMBER")])
def test_random_members_cover_the_collection(run, kind, name):
    async def scenario(client):
        await fill(client, kind)
        distinct, repeated, *single = await client.ask_all([(name, "k", 299), (name, "k", -9_000), *[(name, "k")] * 9])
        assert len(set(distinct) & set(MEMBERS)) == 299
        assert set(repeated) == set(MEMBERS)
        assert len(set(single)) > 1

    run(scenario)


def test_a_script_pops_the_same_members_when_it_is_rerun_for_their_keys(run):
    script = "for _, key in ipairs(redis.call('spop', KEYS[1], 3)) do redis.call('incr', key) end return 1"

    async def scenario(client):
        await client.ask("SADD", "k", *range(3_000))
        assert await client.ask_all([("EVAL", script, 1, "k"), ("DBSIZE",)]) == [1, 4]

    run(scenario)


def test_a_script_sees_doubles_and_pairs_in_resp3(run):
    script = "redis.setresp(3) return redis.call('zrange', KEYS[1], 0, -1, 'withscores')[1][2].double * 2"

    async def scenario(client):
        assert await client.ask_all([("ZADD", "k", "1.5", "a"), ("EVAL", script, 1, "k")]) == [1, 3]

    run(scenario)


@pytest.mark.repeats("line")
@pytest.mark.parametrize("line", ["RPUSH k X", "SADD k X", "ZADD k 1 X", "HSET k X X"])
def test_elements_of_the_maximum_size(run, line):
    elements = [(b"%d" % number).rjust(limits.VALUE_BYTES_MAX) for number in range(5)]

    async def scenario(client):
        for element in elements:
            assert await client.ask(*[element if word == "X" else word for word in line.split()]) in range(1, 6)
        (found,) = await ask(client, READ[(await client.ask("TYPE", "k")).decode()] % "k")
        assert set(found) >= set(elements)

    run(scenario)


def test_a_stream_with_the_largest_entries_and_names(run):
    fields = [b"f", bytes(limits.VALUE_BYTES_MAX - 1)]
    key, group, *consumers = [(b"%d" % number).rjust(limits.KEY_BYTES_MAX, b"\xff") for number in range(5)]

    async def scenario(client):
        await client.ask("XGROUP", "CREATE", key, group, 0, "MKSTREAM")
        for consumer in consumers:
            entry = [await client.ask("XADD", key, "*", *fields), fields]
            assert await client.ask("XREADGROUP", "GROUP", group, consumer, "STREAMS", key, ">") == [[key, [entry]]]
        assert (await client.ask("XPENDING", key, group))[3] == [[consumer, b"1"] for consumer in consumers]
        assert await client.ask("XGROUP", "DELCONSUMER", key, group, consumers[1]) == 1
        assert await client.ask("XGROUP", "DESTROY", key, group) == 1

    run(scenario)


def test_values_that_are_not_returned_do_not_count_towards_the_reply(run, monkeypatch):
    async def scenario(client):
        client.node.hash_bytes_max = 100
        await client.ask("HSET", "k", "a", bytes(2_000), "b", bytes(2_000))
        monkeypatch.setattr(limits, "REDIS_ANSWER_BYTES_MAX", 1_000)
        assert await ask(client, "HKEYS k; HRANDFIELD k 2") == [[b"a", b"b"]] * 2

    run(scenario)


@pytest.mark.parametrize("kind", FILL)
def test_a_range_that_is_too_large_for_a_reply_is_not_read(run, monkeypatch, kind):
    async def scenario(client):
        await fill(client, kind)
        monkeypatch.setattr(limits, "REDIS_ANSWER_BYTES_MAX", 1_000)
        monkeypatch.delattr(Tree, "chunks")
        assert "the reply would exceed" in (await ask(client, READ[kind] % "k"))[0]

    run(scenario)


@pytest.mark.long
def test_large_members_that_differ_only_at_their_end(run):
    members = [(b"%02d" % number).rjust(300_000) for number in range(12)]

    async def scenario(client):
        assert [await client.ask("ZADD", "k", 1, member) for member in members] == [1] * 12
        assert [(await client.ask("ZPOPMIN", "k"))[0] for _ in members] == members

    run(scenario)


def test_the_number_of_deliveries_fits_into_64_bits(run):
    async def scenario(client):
        await ask(client, f"XGROUP CREATE k g 0 MKSTREAM; XADD k 1 f v; XCLAIM k g c 0 1 FORCE RETRYCOUNT {2**63 - 1}")
        assert (await ask(client, "XCLAIM k g c 0 1; XPENDING k g - + 1"))[1][0][3] == 2**63 - 1

    run(scenario)


def test_approximate_trimming_removes_whole_blocks(run):
    async def scenario(client):
        await fill(client, "stream")
        lines = "XTRIM k MAXLEN ~ 201; XTRIM k MAXLEN ~ 0 LIMIT 150; XTRIM k MINID ~ 250; XTRIM k MAXLEN ~ 0"
        assert await ask(client, lines) == [0, 100, 100, 100]

    run(scenario)


@pytest.mark.parametrize("prefix", [(), ("EVAL", "return redis.call(unpack(ARGV))", 0)], ids=["command", "script"])
def test_a_hash_is_json_up_to_the_threshold_and_a_tree_from_then_on(run, prefix):
    async def scenario(client):
        client.node.hash_bytes_max = len('{"b":"1"}')
        await client.ask(*prefix, "HSET", "k", "b", 1)
        assert await ask(client, "EXPIRE k 99; GET k") == [1, b'{"b":"1"}']
        assert await client.ask(*prefix, "HSET", "k", "a", 2) == 1
        assert await ask(client, "HDEL k a; HGETALL k; TTL k; TYPE k") == [1, [b"b", b"1"], 99, b"hash"]
        assert "WRONGTYPE" in await client.ask("GET", "k")

    run(scenario)


def test_a_hash_stays_json_until_the_upgrade(run):
    async def scenario(client):
        client.node.backends.in_use, client.node.hash_bytes_max = NEWEST._replace(commands=6), 0
        assert await client.ask("HSET", "k", "a", 1) == 1
        assert "cluster upgrade" in await client.ask("HSET", "k", "b", "x" * limits.VALUE_BYTES_MAX)
        assert await ask(client, "GET k; HRANDFIELD k") == [b'{"a":"1"}', b"a"]

    run(scenario)


def test_an_unchanged_hash_is_not_decoded_again_and_changes_do_not_reach_the_cache(run, monkeypatch):
    async def scenario(client):
        await ask(client, """SET k '{"a":"1"}'; HGET k a""")
        with monkeypatch.context() as patched:
            patched.delattr(hashes, "decode_hash")
            await client.multi(("HSET", "k", "a", 2), ("SET", "k", '{"a":"1"}'))
            assert await client.ask("HGET", "k", "a") == b"1"
        assert await ask(client, """SET k '{"a":"3"}'; HGET k a""") == [b"OK", b"3"]

    run(scenario)


def test_the_cache_of_hashes_is_bounded():
    cache = hashes.HashCache()
    for number in range(40):
        cache.encode(b"%d" % number, {b"field": b"x" * 500_000})
    assert 0 < sum(2 * len(value) for value, _, _ in cache._entries.values()) <= limits.HASH_CACHE_BYTES_MAX
