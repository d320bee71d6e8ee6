"""Random commands for collections get the same replies as from Redis 7.0, down to their RESP types. Those
for bitmaps, and the options that are newer, get the same replies as from Valkey 9.

The pages are so small that trees split and merge all the time. VAULTDB_SEEDS sets the number of runs of each case.
"""

from __future__ import annotations

import asyncio
import io
import os
import random
from contextlib import closing

import pytest

from tests.api.resp.lua import test_execution
from tests.api.resp.random_commands import NEWER_TEMPLATES, TEMPLATES, Generator, is_accepted, read_reply, specified
from tests.api.resp.redis_server import PROGRAM, redis_server
from tests.api.resp.wire import Wire, encoded
from tests.btree.store import use_tiny_pages
from vaultdb.api.resp.commands import COMMANDS

pytestmark = [pytest.mark.long, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's redis-tools")]

run = test_execution.run
SEEDS = range(int(os.environ.get("VAULTDB_SEEDS", "2")))
SCRIPT = "redis.setresp(%d) return redis.pcall(unpack(ARGV))"


@pytest.fixture(scope="module")
def redis_port():
    with redis_server() as port, closing(Wire(port)) as wire:
        if b"redis_version:7.0." not in wire.ask("INFO", "server"):
            pytest.skip("other versions of Redis format scores and some errors differently")
        yield port


def test_every_command_of_redis_exists_and_is_generated(redis_port):
    with closing(Wire(redis_port)) as wire:
        lists = [wire.ask("COMMAND", "LIST", "FILTERBY", "ACLCAT", kind.replace("z", "sorted")) for kind in TEMPLATES]
        names = {name for names in lists for name in names if not name.startswith(b"sort")}
        for name, arity, flags, *positions in (info[:6] for info in wire.ask("COMMAND", "INFO", *names)):
            command = COMMANDS[name.upper().split(b"|")[0]]
            assert command.name.upper() in "".join(TEMPLATES.values()).replace("|", " ").split()
            if b"|" in name:
                assert name in command.subcommands.usages
            else:
                arity = -arity if name in (b"zrank", b"zrevrank") else arity  # WITHSCORE is newer.
                assert (command.arity, *command.key_positions) == (arity, *positions), name
                assert (command.writes, command.blocks) == (b"write" in flags, b"blocking" in flags), name


class BothServers:
    def __init__(self, client, wire, replies):
        self.client, self.wire, self.replies = client, wire, replies

    async def ask(self, requests):
        data, transport = b"".join(encoded(*request) for request in requests), self.client.client
        self.wire.socket.sendall(data)
        transport.received = b""
        self.client.protocol.data_received(data + encoded("ECHO", "the end"))
        while not transport.received.endswith(b"the end\r\n"):
            await asyncio.sleep(0)
        return [[read_reply(stream) for _ in requests] for stream in (io.BytesIO(transport.received), self.replies)]

    async def compare(self, requests, way, protocol):
        commands = [COMMANDS[request[0]] for request in requests]
        is_valid = all(map(is_accepted, requests))
        if way == "multi" or any(command.blocks for command in commands):
            replies = await self.ask([("MULTI",), *requests, ("EXEC",)])
            ours, theirs = (one[-1][1:] if is_valid else one[1:-1] for one in replies)
        elif way == "script" and is_valid:
            # Scripts format doubles as Valkey does, and Lua's tables have no order.
            protocol = 2 if any(command.name[0] in "zx" for command in commands) else protocol
            ours, theirs = await self.ask([("EVAL", SCRIPT % protocol, 0, *request) for request in requests])
        else:
            ours, theirs = await self.ask(requests)
        for request, our, their in zip(requests, ours, theirs, strict=True):
            assert specified(request, our) == specified(request, their), (way, b" ".join(request))
        if requests[-1][0] == b"SPOP":
            await self.undo_pop(requests[-1], ours[-1], theirs[-1])

    async def undo_pop(self, request, *replies):
        popped = [part for reply in replies for part in (reply if isinstance(reply, list) else [reply])]
        if members := [part[1:] for part in popped if part[:1] == b'"']:
            ours, theirs = await self.ask([("SADD", request[1], *members)])
            assert ours == theirs == [b":%d" % (len(members) // 2)]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", [*TEMPLATES, "mixed"])
def test_random_commands(run, redis_port, monkeypatch, kind, seed):
    use_tiny_pages(monkeypatch)
    compare_random_commands(run, redis_port, kind, seed)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", NEWER_TEMPLATES)
def test_newer_random_commands(run, valkey_port, kind, seed):
    compare_random_commands(run, valkey_port, kind, seed)


def compare_random_commands(run, redis_port, kind, seed):
    rng, protocol = random.Random(seed), 2 + seed % 2
    database = 7 * ((seed + len(kind)) % 2)
    generator = Generator(rng, TEMPLATES if kind == "mixed" else [kind])

    async def scenario(client):
        client.node.hash_bytes_max = 150
        with closing(Wire(redis_port)) as wire, wire.socket.makefile("rb") as replies:
            both = BothServers(client, wire, replies)
            await both.ask([("HELLO", protocol), ("FLUSHALL",), ("SELECT", database), ("SET", "text", "x")])
            for _ in range(500):
                requests = [generator.request()]
                while requests[-1][0] != b"SPOP" and rng.random() < 0.75:
                    requests.append(generator.request())
                await both.compare(requests, rng.choices(["pipeline", "multi", "script"], [5, 4, 1])[0], protocol)

    run(scenario)
