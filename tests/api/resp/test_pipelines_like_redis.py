"""Random mixed pipelines get the replies, send the messages and leave the data of Redis 7.0 and of Valkey 9, although
another node keeps causing conflicts. The simulation adds failures of nodes. VAULTDB_SEEDS sets the number of runs.
"""

from __future__ import annotations

import os
import random
from contextlib import closing

import pytest

from tests.api.conversation import until
from tests.api.resp.lua import test_execution
from tests.api.resp.redis_server import PROGRAM, redis_server
from tests.api.resp.wire import Wire, replies_of
from tests.btree.store import use_tiny_pages
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.store import binding_of, root_or_mark

pytestmark = [pytest.mark.long, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's redis-tools")]

run = test_execution.run
SEEDS = range(int(os.environ.get("VAULTDB_SEEDS", "4")))
SCRIPT = "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err and 'failed' or reply"
KEYS = {"S": ("s1", "s2", "s3"), "L": ("l1", "l2"), "H": ("h1", "h2"), "Z": ("z1",), "X": ("x1",)}
KEYS["ANY"] = sum(KEYS.values(), ())
LINES = """
    SET S #; SET S # EX 9000; SET S # NX; SET S text; INCR S; INCR S; INCRBY S #; APPEND S 1; GETDEL S; GETSET S #;
    MSET S # S #; GET S; MGET S S; STRLEN S; INCR L; SET S # EX soon; DEL ANY; DEL ANY ANY; EXISTS ANY ANY; TYPE ANY;
    EXPIRE ANY 9000; EXPIRE ANY 9000 NX; PERSIST ANY; RENAME L L; COPY L L REPLACE; RPUSH L # # # # # # # #; RPUSH L #;
    LPOP L; LRANGE L 0 -1; LLEN L; LMOVE L L LEFT RIGHT; HSET H # #; HINCRBY H n #; HGET H n; HLEN H; HDEL H n; HSET H;
    ZADD Z # # # #; ZPOPMIN Z; ZCARD Z; XADD X 1-* f #; XLEN X; PUBLISH news #; PUBLISH other #; PING"""
FINAL = [("MGET", *KEYS["S"]), *[("LRANGE", key, 0, -1) for key in KEYS["L"]], ("ZRANGE", "z1", 0, -1)]
FINAL += [("XRANGE", "x1", "-", "+"), *[("HLEN", key) for key in KEYS["H"]], *[("PERSIST", key) for key in KEYS["ANY"]]]


@pytest.fixture(scope="module")
def redis_port():
    with redis_server() as port:
        yield port


def command(rng):
    return [
        rng.randrange(1, 50) if word == "#" else rng.choice(KEYS.get(word, [word]))
        for word in rng.choice(LINES.split(";")).split()
    ]


def requests(rng):
    words, kind = command(rng), rng.randrange(10)
    if kind == 0:
        return [("MULTI",), *[command(rng) for _ in range(rng.randrange(4))], ("EXEC",)]
    declared = [word for word in words if word in KEYS["ANY"] and rng.random() < 0.8]
    return [("EVAL", SCRIPT, len(declared), *declared, *words) if kind == 1 else words]


def rewrite(backends, key):
    """Store a key again as it is, which changes only its revision."""
    if (found := backends.data.get(key)) is not None:
        store = commands.StoreOp(commands.STORE, key, found[0], root_or_mark(found), 0, *binding_of(found))
        backends.write(commands.txn([], [store]))


def compare(run, monkeypatch, port, seed):
    use_tiny_pages(monkeypatch)
    monkeypatch.setattr(limits, "PAGE_CACHE_BYTES_MAX", limits.MIB * (seed % 2))
    rng, disturber = random.Random(seed), random.Random(seed)

    async def scenario(client):
        node, subscriber = client.node, client.another()
        node.hash_bytes_max = 60
        node.before_write = lambda: (
            disturber.random() < 0.3 and rewrite(node.backends, disturber.choice(KEYS["ANY"]).encode())
        )
        with closing(Wire(port)) as wire, closing(Wire(port)) as their_subscriber:
            start = [("FLUSHALL",), ("SELECT", 0)]
            assert await client.ask_all(start) == wire.ask_all(start)
            subscriber.send(("SUBSCRIBE", "news"))
            await until(lambda: subscriber.client.received)
            messages = [their_subscriber.ask("SUBSCRIBE", "news")]
            for _ in range(60):
                pipeline = [
                    one for _ in range(rng.choice((2, 5, 20, 60))) for one in requests(rng)
                ] + FINAL * rng.randrange(2)
                for request, ours, theirs in zip(
                    pipeline, await client.ask_all(pipeline), wire.ask_all(pipeline), strict=True
                ):
                    assert ours == theirs, (request, pipeline)
            await client.ask("PUBLISH", "news", "end")
            wire.ask("PUBLISH", "news", "end")
            while messages[-1][2] != b"end":
                messages.append(their_subscriber.receive())
            await until(lambda: subscriber.client.received.endswith(b"end\r\n"))
            assert replies_of(subscriber.client.received) == messages
            subscriber.protocol.connection_lost(None)

    run(scenario)


@pytest.mark.parametrize("seed", SEEDS)
def test_mixed_pipelines_behave_as_in_redis(run, monkeypatch, redis_port, seed):
    compare(run, monkeypatch, redis_port, seed)


@pytest.mark.parametrize("seed", SEEDS)
def test_mixed_pipelines_behave_as_in_valkey(run, monkeypatch, valkey_port, seed):
    compare(run, monkeypatch, valkey_port, 100 + seed)
