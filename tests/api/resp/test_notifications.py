"""The names of keyspace notifications. test_pubsub.py covers their channels."""

from __future__ import annotations

import os
import random
from collections import Counter
from contextlib import closing
from unittest.mock import patch

import pytest

from tests.api.conversation import until
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.lua import test_execution
from tests.api.resp.random_commands import TEMPLATES, Generator, is_accepted
from tests.api.resp.test_databases import ask, connect
from tests.api.resp.wire import Wire, replies_of
from tests.api.served_node import ServedNode
from vaultdb import limits
from vaultdb.api.model.token_requests import TokenSpec
from vaultdb.api.resp.commands import COMMANDS
from vaultdb.api.resp.patterns import GlobPattern, PrefixIndex
from vaultdb.api.resp.pubsub import subscriber_counts
from vaultdb.api.resp.pubsub.broker import Subscriber
from vaultdb.api.resp.pubsub.events import RECORD_SUFFIX
from vaultdb.versions import COMMANDS_WITH_COLLECTIONS
from vaultdb.wire.codec import pack

run = test_execution.run


@pytest.fixture(autouse=True)
def _no_announcement(monkeypatch):
    monkeypatch.setattr(subscriber_counts, "_ANNOUNCEMENT_S", 0)


async def listen(listener, database=0):
    await ask(listener, f"PSUBSCRIBE __keyspace@{database}__:* end")
    listener.client.received = b""


async def events(listener, writer):
    """Return the notifications since the last call, each as `key:event`."""
    await ask(writer, "PUBLISH end now")
    await until(lambda: listener.client.received.endswith(b"end\r\n$3\r\nnow\r\n"))
    pushes, listener.client.received = replies_of(listener.client.received), b""
    return named(pushes[:-1])


def named(pushes):
    return [f"{push[2].partition(b':')[2].decode()}:{push[3].decode()}" for push in pushes]


STEPS = [
    ("SET s 1", "s:set"), ("SET s 1 EX 99", "s:set s:expire"), ("SET s 1 NX EX 99", ""), ("INCR s", "s:set s:incrby"),
    ("APPEND s 1", "s:append s:set"), ("PERSIST s", "s:persist"),
    ("RENAME s t", "s:rename_from t:rename_to t:set s:del"),
    ("MULTI; SET t 2; DEL t; EXEC", "t:set t:del"),
    ("MULTI; SETEX t 99 1; INCR n; EXEC", "t:set n:set t:expire n:incrby"),
    ("""SET j '{"a":"b"}' EX 99""", "j:set j:expire"),
    ("HSET h a 1", "h:hset h:set"), ("HDEL h a", "h:hdel h:del"), ("EXPIRE n -1", "n:del"),
    ("RPUSH l 1 2", "l:rpush"), ("RENAME l m", "l:rename_from m:rename_to"), ("BLPOP m 0", "m:lpop"),
    ("LMOVE m l LEFT RIGHT", "l:rpush m:lpop m:del"), ("DEL l", "l:del"), ("RPUSH l 1; LPOP l", "l:rpush l:lpop l:del"),
    ("XADD x 1-1 a 1; XGROUP CREATE x g 0", "x:xadd x:xgroup-create"),
    ("XREADGROUP GROUP g c STREAMS x >", "x:xgroup-createconsumer"), ("XCLAIM x g c 0 1-1; XACK x g 1-1", ""),
    ("XGROUP DELCONSUMER x g c", "x:xgroup-delconsumer"),
    ("""EVAL "redis.call('SETEX', 'e', 99, 1) redis.call('SADD', 'z', 1)" 0""", "e:set e:expire z:sadd"),
    ("SET p 1; SADD q 1; DEL q; APPEND p 1; DEL p", "p:set q:sadd q:del p:append p:set p:del"),
    ("SADD q 1; SET p 1; EXPIRE p 99; INCR r", "q:sadd p:set p:expire r:set r:incrby"),
    ("SET v 1 EX 99; SADD w 1; INCR v; DEL v", "v:set v:expire w:sadd v:set v:incrby v:del"),
    ("MULTI; SET v 2; DEL v; EXEC; SET u 1", "v:set v:del u:set"),
    ("VAULT.IDEMPOTENT once SADD z 2; VAULT.IDEMPOTENT once SADD z 2", "z:sadd"),
]  # fmt: skip


@pytest.mark.parametrize("database", [0, 5])
def test_commands_send_the_events_of_redis(run, database):
    async def scenario(first):
        listener, writer = await connect(first, 0, database)
        await listen(listener, database)
        for lines, expected in STEPS:
            await ask(writer, *lines.split(";"))
            assert await events(listener, writer) == expected.split(), lines
        await ask(writer, "PEXPIRE z 5")
        first.node.backends.clock_ms += 5
        assert await events(listener, writer) == ["z:expire", "z:expired"]
        assert await ask(writer, "SELECT 0", "KEYS \0*") == []
        await ask(listener, "RESET")

    run(scenario)


def test_other_nodes_send_events_only_once_somebody_listens(run):
    async def scenario(first):
        node, there = first.node, connections_of(first.node, name="node1")
        (listener,), writer, waiter = await connect(first, 0), PatientClient(node, there), PatientClient(node, there)
        there.sweep(0)
        await ask(writer, "RPUSH l 1")
        node.messages.clear()
        await ask(writer, "INCR n")
        await ask(writer, "LPOP l")
        assert node.messages == [("write", 1), ("read", 1), ("write", 1)]
        await listen(listener)
        for line, expected in ("INCR n", ["n:set", "n:incrby"]), ("SADD s 1", ["s:sadd"]):
            there.notifier._has_listeners = False
            there.sweep(0)
            await ask(writer, line)
            assert await events(listener, writer) == expected
        waiter.send(("BRPOP", "l", 0))
        await until(lambda: waiter.session.is_blocked)
        await ask(writer, "LPUSH l 1")
        await waiter.replies()
        assert await events(listener, writer) == ["l:lpush", "l:rpop", "l:del"]
        node.backends.in_use = node.backends.in_use._replace(commands=COMMANDS_WITH_COLLECTIONS)
        await ask(writer, "SADD s 2")
        assert await events(listener, writer) == ["s:set"], "older nodes may be listening"
        await ask(listener, "RESET")
        there.blocked_clients.close()

    run(scenario)


@pytest.mark.parametrize("limit", [{"writes": 6}, {"written_bytes": 12}])
@pytest.mark.parametrize("command", ["SET", "SADD"])
def test_a_listener_does_not_use_up_the_limit_of_a_writer(run, monkeypatch, limit, command):
    monkeypatch.setattr("vaultdb.api.auth.rate_limits.monotonic_ns", lambda: 0)

    async def scenario(first):
        async def log_in(name):
            await first.node.create(name)
            await first.node.limit(name, **limit)
            await ask(client := PatientClient(first.node, first.connections), f"AUTH {first.node.secrets[name]}")
            return client

        async def admitted(key):
            writer, script = await log_in(key), f"redis.call('{command}', KEYS[1], ARGV[1])"
            return [await writer.ask(("EVAL", script, 1, key, number)) for number in range(8)].count([None])

        await admitted("a")  # Storing the script is charged too.
        alone, listener = await admitted("b"), await log_in("listener")
        await listen(listener)
        assert 0 < await admitted("c") == alone < 8
        await ask(listener, "RESET")

    run(scenario, ServedNode())


def test_a_token_sends_events_only_for_its_keys(run):
    async def scenario(first):
        listener, root, writer = (PatientClient(first.node, first.connections) for _ in range(3))
        for client, name, prefixes in (listener, "listener", [""]), (root, "all", [""]), (writer, "own", ["a/", "b/"]):
            created = await first.node.root.create_token(TokenSpec(name=name, read=prefixes, write=prefixes))
            await ask(client, f"AUTH {created['token']}")
        await listen(listener)
        await ask(writer, "RPUSH a/l 1", "EVAL \"redis.call('RPOPLPUSH', 'a/l', 'b/l')\" 0")
        assert sorted(await events(listener, root)) == ["a/l:del", "a/l:rpop", "a/l:rpush", "b/l:lpush"]
        forged = [[keys, [[b"a/x", "del"]]] for keys in ({b"a/x": b"other"}, {b"a/x": 1})]
        forged += [[b"other"], [[0, "del"]]], [[b"a/x"], [[1, "del"]]], [[b"a/x"], [[2**63, "del"]]]
        for record in *map(pack, forged), b"invalid":
            assert await writer.ask(("SET", limits.MESSAGE_PREFIX + b"a/" + RECORD_SUFFIX, record)) == [b"OK"]
        assert await events(listener, root) == []
        await ask(listener, "RESET")

    run(scenario, ServedNode())


def test_a_transaction_with_too_many_events_still_commits(run):
    async def scenario(first):
        listener, writer = await connect(first, 0, 0)
        await listen(listener)
        assert await first.multi(*[("SADD", f"{number:4000}", 1) for number in range(300)]) == [1] * 300
        assert Counter(event[-4:] for event in await events(listener, writer)) == {":set": 300}
        await ask(listener, "RESET")

    run(scenario)


STRINGS = """
    3 SET key member [NX|XX] [GET] [KEEPTTL]; SET key member [NX] EX 9000; SETNX|GETSET|APPEND key member;
    SETEX key 9000 member; MSET|MSETNX a member b member; 2 INCR|DECR|GETDEL|DEL|UNLINK|PERSIST key;
    INCRBY|DECRBY|INCRBYFLOAT key count; SETRANGE key count member; GETEX key [PERSIST]; GETEX key EX 9000;
    EXPIRE key 9000; RENAME|RENAMENX key key; COPY key key [REPLACE]; HSET key pair; HDEL key member;
    SETBIT key count 0|1; BITOP AND|NOT key key; BITFIELD key INCRBY u4 count count"""


def errors_in(replies):
    """Return which commands of a pipeline or transaction have failed."""
    return [isinstance(one, str) for one in (replies[-1] if replies[1:2] == [b"QUEUED"] else replies)]


@pytest.mark.parametrize("seed", range(int(os.environ.get("VAULTDB_SEEDS", "2"))))
@pytest.mark.parametrize("kind", [*TEMPLATES, "plain"])
def test_random_commands_send_the_events_of_valkey(run, valkey_port, monkeypatch, kind, seed):
    """Strings and JSON hashes may add one `set` or `del`. Valkey also creates a consumer that finds nothing."""
    monkeypatch.setitem(TEMPLATES, "plain", STRINGS)
    rng, database = random.Random(seed), 7 * (seed % 2)
    generator = Generator(rng, [kind])

    def is_comparable(request):
        is_random = request[0] == b"SPOP" and request[2:] != [b"99"]
        return is_accepted(request) and COMMANDS[request[0]].writes and not is_random

    def next_requests():
        way, requests = rng.choice(["pipeline", "multi", "script"]), []
        while len(requests) < (1 if kind == "plain" else 3):
            request = [b"SPOP", b"a", b"99"] if kind == "set" and rng.random() < 0.02 else generator.request()
            requests += [request] * is_comparable(request)
        if way == "script":
            return [("EVAL", "return redis.pcall(unpack(ARGV))", 0, *request) for request in requests]
        is_blocking = any(COMMANDS[request[0]].blocks for request in requests)
        return [("MULTI",), *requests, ("EXEC",)] if way == "multi" or is_blocking else requests

    async def scenario(first):
        first.node.hash_bytes_max = 1_000 if kind == "plain" else 0
        listener, writer = await connect(first, 0, database)
        await listen(listener, database)
        with closing(Wire(valkey_port)) as valkey, closing(Wire(valkey_port)) as heard:
            valkey.ask_all([("FLUSHALL",), ("CONFIG", "SET", "notify-keyspace-events", "KA"), ("SELECT", database)])
            heard.ask("PSUBSCRIBE", f"__keyspace@{database}__:*")
            heard.ask("PSUBSCRIBE", "end")

            async def send(requests):
                our_replies = await writer.ask(*requests)
                their_replies = valkey.ask_all([*requests, ("PUBLISH", "end", "now")])[:-1]
                theirs = named(iter(heard.receive, [b"pmessage", b"end", b"end", b"now"]))
                return (errors_in(our_replies), await events(listener, writer)), (errors_in(their_replies), theirs)

            compared = 0
            for _ in range(200):
                requests = next_requests()
                (our_errors, ours), (their_errors, theirs) = await send(requests)
                if our_errors != their_errors:  # Valkey 9 and Redis 7.0 refuse different arguments.
                    await send([("DEL", "a", "b", "c", "text", "set", "tied")])
                    continue
                ours, theirs = ([one for one in some if not one.endswith("consumer")] for some in (ours, theirs))
                for extra in (Counter(ours) - Counter(theirs)) if kind == "plain" else ():
                    assert (extra[-4:], extra in theirs) in ((":set", False), (":del", False)), (requests, ours)
                    ours.remove(extra)
                assert ours == theirs, requests
                compared += len(theirs)
            assert compared > 30
        await ask(listener, "RESET")

    run(scenario)


def test_subscriptions_of_all_kinds_are_answered_as_by_valkey(run, valkey_port):
    rng = random.Random(0)
    verbs = ["SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "SUNSUBSCRIBE", "PUNSUBSCRIBE"]
    others = ["PUBLISH {} x", "SPUBLISH {} x", "PUBSUB NUMSUB {}", "PUBSUB SHARDNUMSUB {}", "PUBSUB SHARDCHANNELS {}"]

    async def scenario(first):
        listener, writer = await connect(first, 0, 0)
        with closing(Wire(valkey_port)) as valkey, closing(Wire(valkey_port)) as heard:
            await ask(listener, "SUBSCRIBE end"), heard.ask("SUBSCRIBE", "end")
            for _ in range(300):
                verb = rng.choice(verbs)
                request = verb, rng.choice(["a*", "b*"] if verb[0] == "P" else ["a", "b"])
                assert await listener.ask(request) == [heard.ask(*request)]
                listener.client.received = b""
                requests = [rng.choice(others).format(rng.choice("ab")).split() for _ in range(3)]
                requests.append(["PUBLISH", "end", "now"])
                assert await writer.ask(*requests) == valkey.ask_all(requests), requests
                await until(lambda: listener.client.received.endswith(b"now\r\n"))
                assert replies_of(listener.client.received)[:-1] == [*iter(heard.receive, [b"message", b"end", b"now"])]
        await ask(listener, "RESET")

    run(scenario)


def test_a_change_is_compared_only_with_the_patterns_whose_prefix_it_has(run):
    """Planted bugs: every pattern subscriber is a candidate; a subscriber compares all its patterns."""

    async def scenario(first):
        listener, writer, *others = await connect(first, *[0] * 6)
        await ask(listener, "PSUBSCRIBE end " + " ".join(f"__keyspace@0__:desk/{number}/*" for number in range(20)))
        for number, other in enumerate(others):
            await ask(other, f"PSUBSCRIBE __keyspace@0__:account/{number}/* e?")
        listener.client.received = b""
        with (
            patch.object(Subscriber, "notify", autospec=True, side_effect=Subscriber.notify) as notify,
            patch.object(GlobPattern, "matches", autospec=True, side_effect=GlobPattern.matches) as matches,
        ):
            await ask(writer, "SET quote 1")
            await ask(writer, "SET desk/7/a 1")
            assert await events(listener, writer) == ["desk/7/a:set"]
        assert notify.call_count == 1
        assert sum(call.args[1].startswith(b"__key") for call in matches.call_args_list) == 1

    run(scenario)


def test_the_index_of_prefixes_finds_nested_ones_and_keeps_nothing_that_was_removed():
    index, items = PrefixIndex(), [(b"", 0), (b"a", 1), (b"ab", 2), (b"ab", 3), (b"ac", 4), (b"abc", 5)]
    for item in items:
        index.add(*item)
    assert (index.find(b"ab"), index.find(b"abcd", 2), index.find(b"")) == ([0, 1, 2, 3], [2, 3, 5], [0])
    for item in items:
        index.remove(*item)
    assert not index._by_length
