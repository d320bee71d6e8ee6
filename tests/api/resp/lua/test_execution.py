"""How scripts and transactions are executed: flags, MULTI, rights and cost. The node is in memory, and the script
process is real. Costs are counted, not timed.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any

import pytest

from tests.api.node import LoopNode
from tests.api.resp import client as resp_client
from tests.api.resp.client import connections_of
from tests.api.resp.wire import Request, replies_of
from tests.api.served_node import ServedNode
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import OnValues
from vaultdb.api.model.token_requests import TokenSpec
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.lua.executor import JobExecutor
from vaultdb.api.resp.txn.jobs import SCRIPT, JobDone, ScriptJob
from vaultdb.api.resp.txn.scripts.process_client import ScriptProcess, _RunnerSlot
from vaultdb.kv import commands
from vaultdb.kv.encoding import hashes

CHAIN = "local key, n = ARGV[1], -1 while key do key, n = redis.call('get', key), n + 1 end"
"""Lua code that follows a chain of keys, each holding the name of the next, and counts them in `n`."""
NO_SCRIPT = "-NOSCRIPT No matching script. Please use EVAL."


class Client(resp_client.Client):
    async def ask(self, *request: bytes | str | int) -> Any:
        return (await self.ask_all([request]))[0]

    async def ask_all(self, requests: Sequence[Request]) -> list[Any]:
        self.send(*requests, ("ECHO", "the end"))
        while not self.client.received.endswith(b"the end\r\n"):
            await asyncio.sleep(0.001)
        return replies_of(self.client.received)[:-1]

    async def multi(self, *requests: Request) -> Any:
        return (await self.ask_all([("MULTI",), *requests, ("EXEC",)]))[-1]

    async def chain(self, prefix: str, count: int) -> None:
        await self.ask("MSET", *[f"{prefix}{link + step}" for link in range(count) for step in (0, 1)])

    def another(self) -> Client:
        return Client(self.node, self.connections)


Scenario = Callable[[Client], Awaitable[None]]
Run = Callable[..., None]


@pytest.fixture(scope="module")
def run() -> Iterator[Run]:
    """Runs a test coroutine on a new node. All tests share one script process, because it is slow to start."""
    with asyncio.Runner() as loop, pytest.MonkeyPatch.context() as patches:
        scripts = ScriptProcess("node0")

        def connect(node: LoopNode) -> RedisConnections:
            with patches.context() as patched:
                patched.setattr("vaultdb.api.resp.connection.ScriptProcess", lambda _: scripts)
                return connections_of(node)

        async def run_scenario(scenario: Scenario, node: LoopNode) -> None:
            connections = connect(node)
            connections.authenticator = node.authenticator if isinstance(node, ServedNode) else None
            async with asyncio.timeout(10 * PATIENCE_S):
                await scenario(Client(node, connections))

        yield lambda scenario, node=None: loop.run(run_scenario(scenario, node or LoopNode()))
        scripts.close()


def sha(script: str) -> str:
    return hashlib.sha1(script.encode()).hexdigest()


# Flags and invalid scripts. The errors are those of Valkey 9.


@pytest.mark.parametrize(
    "line",
    ["#!lua", "#!LUA \r", "#!lua flags=", "#!lua flags=allow-oom,no-cluster flags=allow-stale,allow-cross-slot-keys"],
)
def test_a_script_with_flags_may_write_and_keeps_its_line_numbers(run: Run, line: str) -> None:
    async def scenario(client: Client) -> None:
        script = f"{line}\nredis.call('set', 'a', 1)\nerror('here')"
        assert (
            await client.ask("EVAL", script, 0) == f"-ERR user_script:3: here script: {sha(script)}, on @user_script:3."
        )
        assert await client.ask("GET", "a") == b"1"
        refusal = "-ERR Can not execute a script with write flag using *_ro command."
        assert await client.ask("EVALSHA_RO", sha(script), 0) == refusal

    run(scenario)


@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_the_flag_no_writes_forbids_writes(run: Run, command: str) -> None:
    async def scenario(client: Client) -> None:
        script = "#!lua flags=no-writes\nreturn redis.call(unpack(ARGV))"
        for write in ("SET", "PUBLISH"):
            assert "Write commands are not allowed" in await client.ask(command, script, 0, write, "a", 1)
        assert await client.ask(command, script, 0, "EXISTS", "a") == 0
        assert await client.multi((command, script, 0, "EXISTS", "a"), ("INCR", "a")) == [0, 1]

    run(scenario)


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("#!lua", "Invalid script shebang"),
        ("#!js\nreturn 1", "Could not find scripting engine 'js'"),
        ("#!lua name=x\nreturn 1", "Unknown lua shebang option: name=x"),
        ("#!lua flags=NO-WRITES\nreturn 1", "Unexpected flag in script shebang: NO-WRITES"),
        ("#!lua flags=no-writes,\nreturn 1", "Unexpected flag in script shebang: "),
        ('#!lua "flags\nreturn 1', "Invalid engine in script shebang"),
        ("if", "Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'"),
        ("#!lua\n\nif", "Error compiling script (new function): user_script:3: unexpected symbol near '<eof>'"),
    ],
)
def test_an_invalid_script_is_refused_and_not_stored(run: Run, script: str, error: str) -> None:
    async def scenario(client: Client) -> None:
        assert await client.ask_all([("SCRIPT", "LOAD", script), ("EVAL", script, 0)]) == [f"-ERR {error}"] * 2
        assert await client.ask("SCRIPT", "EXISTS", sha(script)) == [0]

    run(scenario)


def test_loading_a_script_does_not_run_it(run: Run) -> None:
    async def scenario(client: Client) -> None:
        assert await client.ask("SCRIPT", "LOAD", "while true do end") == sha("while true do end").encode()

    run(scenario)


# MULTI.


def test_a_script_that_cannot_run_fails_only_its_own_command(run: Run) -> None:
    async def scenario(client: Client) -> None:
        bad: list[Request] = [("EVALSHA", "0" * 40, 0), ("EVAL", "if", 0), ("EVAL", "return 1", 5)]
        first, unknown, broken, miscounted, last = await client.multi(("INCR", "a"), *bad, ("INCR", "a"))
        assert (first, unknown, last) == (1, NO_SCRIPT, 2)
        assert broken.startswith("-ERR Error compiling script")
        assert miscounted == "-ERR Number of keys can't be greater than number of args"

    run(scenario)


def test_scripts_can_be_loaded_and_flushed_within_a_transaction(run: Run) -> None:
    async def scenario(client: Client) -> None:
        script = "return redis.call('incr', 'a')"
        call, exists = ("EVALSHA", sha(script), 0), ("SCRIPT", "EXISTS", sha(script))
        replies = await client.multi(call, ("SCRIPT", "LOAD", script), call, exists, ("SCRIPT", "FLUSH"), call)
        assert replies == [NO_SCRIPT, sha(script).encode(), 1, [1], b"OK", NO_SCRIPT]
        assert await client.ask(*exists) == [0]

    run(scenario)


def test_commands_for_the_connection_take_effect_with_their_transaction(run: Run) -> None:
    """Connection commands can share a transaction with a script, and have no effect if the transaction fails."""

    async def scenario(client: Client) -> None:
        replies = await client.multi(("CLIENT", "SETNAME", "one"), ("EVAL", "return 1", 0), ("CLIENT", "GETNAME"))
        assert replies == [b"OK", 1, b"one"]
        await client.ask("WATCH", "a")
        client.node.before_write = lambda: client.node.backends.write(commands.put([(b"a", b"changed")]))
        assert await client.multi(("CLIENT", "SETNAME", "two"), ("APPEND", "b", "x")) is None
        assert await client.ask("CLIENT", "GETNAME") == b"one"

    run(scenario)


def test_a_read_of_the_wrong_type_fails_only_its_own_command(run: Run) -> None:
    async def scenario(client: Client) -> None:
        first, wrong, *rest = await client.multi(("SET", "a", 1), ("HGET", "a", "f"), ("INCR", "a"), ("GET", "a"))
        assert (first, wrong[:10], rest) == (b"OK", "-WRONGTYPE", [2, b"2"])

    run(scenario)


def test_publish_in_a_script_counts_the_subscribers(run: Run) -> None:
    async def scenario(client: Client) -> None:
        listener = client.another()
        await listener.ask_all([("HELLO", 3), ("SUBSCRIBE", "c3", "c17")])
        script = "local n = 0 for i = 1, 20 do n = n + i * redis.call('publish', 'c' .. i, 'x') end return n"
        assert await client.multi(("EVAL", script, 0), ("PUBLISH", "c3", "x")) == [20, 1]
        listener.protocol.connection_lost(None)

    run(scenario)


# Keys whose names a script computes.


@pytest.fixture
def jobs(monkeypatch: pytest.MonkeyPatch) -> list[ScriptJob]:
    """Records all jobs that are sent to the runners. A job with requests runs its scripts from the start."""
    sent: list[ScriptJob] = []
    carry_out = _RunnerSlot.execute

    def recorded(slot: _RunnerSlot, some: Sequence[ScriptJob]) -> Any:
        sent.extend(some)
        return carry_out(slot, some)

    monkeypatch.setattr(_RunnerSlot, "execute", recorded)
    return sent


COUNT = 800
LOOP = f"local n = 0 for i = 0, {COUNT - 1} do %s end return n"


@pytest.mark.repeats("script", "runs_max", "trips_max", quick=2)
@pytest.mark.parametrize(
    ("script", "runs_max", "trips_max"),
    [
        (LOOP % "redis.call('set', 'k' .. i, 1, 'EX', 60) n = n + 1", 1, 1),
        (LOOP % "n = n + redis.call('exists', 'k' .. i)", 9, COUNT + 9),
        (LOOP % "n = n + redis.call('hset', 'h' .. i, 'f', 1)", 9, COUNT + 9),
        (f"{CHAIN} return n", 9, COUNT + 9),
        (
            "local n = 0 for _, k in ipairs(redis.call('keys', 'k*')) do n = n + redis.call('del', k) end return n",
            9,
            20,
        ),
    ],
    ids=["written", "read", "changed", "chained", "listed"],
)
def test_computed_keys_cost_linear_work(
    run: Run, jobs: list[ScriptJob], script: str, runs_max: int, trips_max: int
) -> None:
    async def scenario(client: Client) -> None:
        await client.chain("k", COUNT)
        await client.ask("SCRIPT", "LOAD", script)
        jobs.clear()
        reads = client.node.backends.reads
        assert await client.ask("EVAL", script, 0, "k0") == COUNT
        restarts = any(job.has_permit for job in jobs)  # On a slow machine, the script is long, and starts again.
        assert sum(bool(job.requests) for job in jobs) <= runs_max + restarts
        assert len(jobs) <= trips_max * (1 + restarts)
        assert client.node.backends.reads - reads <= 3 * COUNT * (1 + restarts)

    run(scenario)


def test_a_key_that_a_script_has_overwritten_can_be_read_and_deleted(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await client.ask("MSET", "a", "old", "b", "old")
        script = "redis.call('mset', 'a', 1, 'b', 2) return {redis.call('incr', 'a'), redis.call('del', 'b')}"
        assert await client.ask("EVAL", script, 0) == [2, 1]
        assert await client.ask("MGET", "a", "b") == [b"2", None]

    run(scenario)


def test_a_deadline_may_pass_while_a_script_overwrites_a_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vaultdb.api.resp.commands.strings.wall_ms", itertools.count(999).__next__)
    script = b"return redis.call('set', 'a', 1, 'PXAT', 1000)"
    outcome = JobExecutor().execute(ScriptJob([[SCRIPT, script, b"0"]], {}, 0, None, 2, {}, 1, 4))
    assert outcome == JobDone([b"+OK\r\n"], commands.txn([], [commands.op_put(b"a", b"1", ttl_ms=1)]))


class TransferringNode(LoopNode):
    """Moves one unit from the first account to the last when the one in the middle is first read."""

    is_due = False

    def execute_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        if self.is_due and b"account10" in keys:
            self.is_due = False
            self.backends.write(commands.put([(b"account1", b"0"), (b"account20", b"2")]))
        super().execute_read(keys, level, callback)


@pytest.mark.repeats("database", "command")
@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
@pytest.mark.parametrize("database", [0, 2])
@pytest.mark.parametrize("ending", ["", "while n ~= 20 do end"])
def test_a_script_never_answers_from_a_mixed_state(run: Run, command: str, database: int, ending: str) -> None:
    """During a transfer, reading the accounts one by one gives a sum of 21 instead of 20. The client must see neither
    that sum nor an error from the endless loop that it causes.
    """

    async def scenario(client: Client) -> None:
        await client.ask_all([("SELECT", database), *[("SET", f"account{number + 1}", 1) for number in range(20)]])
        node.is_due = True
        script = f"local n = 0 for i = 1, 20 do n = n + redis.call('get', 'account' .. i) end {ending} return n"
        assert await client.ask(command, script, 0) == 20
        assert not node.is_due

    run(scenario, node := TransferringNode())


def test_a_script_runs_again_if_a_computed_key_changes_before_its_commit(run: Run) -> None:
    async def scenario(client: Client) -> None:
        script = f"{CHAIN} redis.call('set', 'length', n) return n"
        await client.chain("k", 30)
        await client.chain("other", 20)
        await client.ask("SCRIPT", "LOAD", script)
        changes = [commands.put([(b"k14", b"other0")])]
        client.node.before_write = lambda: changes and client.node.backends.write(changes.pop())
        assert await client.ask("EVAL", script, 0, "k0") == 35
        assert await client.ask("GET", "length") == b"35"

    run(scenario)


class EverChangingNode(LoopNode):
    """The key `next` has a new value whenever it is read."""

    def execute_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        self.backends.write(commands.put([(b"next", b"k%d" % self.backends.revision)]))
        super().execute_read(keys, level, callback)


def test_a_script_whose_keys_keep_changing_gives_up(run: Run) -> None:
    async def scenario(client: Client) -> None:
        answer = await client.ask("EVAL_RO", f"{CHAIN} return n", 0, "next")
        assert answer == (
            "-TRYAGAIN the script was aborted, because it accessed different keys on every retry; nothing was written"
        )

    run(scenario, EverChangingNode())


class StallingNode(LoopNode):
    """A read of the key `k5` is answered only when the test allows it."""

    held: Callable[[], None] | None = None

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: Any) -> None:
        if list(keys) == [b"k5"]:
            self.held = partial(super().submit_read, keys, level, callback)
        else:
            super().submit_read(keys, level, callback)


def test_a_script_that_waits_for_a_key_does_not_hold_up_others(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await client.chain("k", 20)
        await client.chain("other", 12)
        waiting = asyncio.ensure_future(client.ask("EVAL", f"{CHAIN} return n", 0, "k0"))
        while node.held is None:
            await asyncio.sleep(0.001)
        assert await client.another().ask("EVAL", "return redis.call('incr', KEYS[1])", 1, "n") == 1
        assert await client.another().ask("EVAL", f"{CHAIN} return n", 1, "n", "other0") == 12
        node.held()
        assert await waiting == 20

    run(scenario, node := StallingNode())


# Rights.


async def log_in(client: Client) -> None:
    """Log in with a token that may read and write `own:`, and read `public:`."""
    assert isinstance(client.node, ServedNode)
    spec = TokenSpec(name="app", read=["own:", "public:"], write=["own:"])
    assert await client.ask("AUTH", (await client.node.root.create_token(spec))["token"]) == b"OK"


@pytest.mark.parametrize("earlier", [0, 20])
@pytest.mark.parametrize("call", ["'get', 'secret'", "'set', 'public:a', 1", "'publish', 'news', 1"])
def test_rights_apply_to_computed_keys(run: Run, earlier: int, call: str) -> None:
    """The whole script fails, even within pcall, however many keys it has read before."""

    async def scenario(client: Client) -> None:
        await log_in(client)
        allowed = f"for i = 1, {earlier} do redis.call('incr', 'own:' .. i) end redis.call('set', 'own:done', 1)"
        assert (await client.ask("EVAL", f"{allowed} return redis.pcall({call})", 0)).startswith("-NOPERM")
        assert await client.ask("EXISTS", "own:1", "own:done") == 0
        assert await client.ask("EVAL", f"{allowed} return 1", 0) == 1

    run(scenario, ServedNode())


def test_a_script_can_ask_what_its_token_may_do(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await log_in(client)
        allowed = ["get public:a", "incr own:a", "publish own:news x", "keys own:*", "ping"]
        for line in [*allowed, "get secret", "set public:a 1", "mget own:a secret", "publish news x", "keys *"]:
            answer = await client.ask("EVAL", "return redis.acl_check_cmd(unpack(ARGV))", 0, *line.split())
            assert bool(answer) == (line in allowed), line

    run(scenario, ServedNode())


# Hashes.


@pytest.fixture
def converted(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Records the number of fields of each hash that this process decodes or encodes."""
    counts: list[int] = []
    decoded, encode = hashes.decode_hash, hashes.encode_hash

    def decoding(value: bytes) -> hashes.Fields | None:
        fields = decoded(value)
        counts.append(len(fields or ()))
        return fields

    def encoding(fields: hashes.Fields) -> bytes:
        counts.append(len(fields))
        return encode(fields)

    monkeypatch.setattr(hashes, "decode_hash", decoding)
    monkeypatch.setattr(hashes, "encode_hash", encoding)
    return counts


FIELDS = 2_000


def test_a_script_converts_a_hash_once(converted: list[int]) -> None:
    script = b"""local n = 0
    for _, field in ipairs(redis.call('hkeys', 'h')) do
        redis.call('hset', 'h', field .. '!', redis.call('hget', 'h', field))
        n = n + redis.call('hincrby', 'h', field .. '!', 1) * redis.call('hdel', 'h', field)
        redis.call('expire', 'h', 60) redis.call('ttl', 'h') redis.call('exists', 'h') redis.call('type', 'h')
    end
    return n"""
    found = {b"h": (hashes.encode_hash({b"f%d" % number: b"1" for number in range(FIELDS)}), 1)}
    outcome = JobExecutor().execute(ScriptJob([[SCRIPT, script, b"0"]], found, 0, None, 2, {}, 1, 4))
    assert sum(converted) <= 8 * FIELDS
    value = hashes.encode_hash({b"f%d!" % number: b"2" for number in range(FIELDS)})
    assert isinstance(outcome, JobDone)
    assert outcome.replies == [b":%d\r\n" % (2 * FIELDS)]
    assert outcome.command is not None
    assert outcome.command.then == [commands.op_put(b"h", value, ttl_ms=60_000)]


@pytest.mark.parametrize(
    ("words", "reply"), [(("HGET",), b"1"), (("HSET", 5), 0), (("HINCRBY", 1), 2)], ids=["HGET", "HSET", "HINCRBY"]
)
def test_a_transaction_converts_a_hash_once(run: Run, converted: list[int], words: Request, reply: Any) -> None:
    async def scenario(client: Client) -> None:
        await client.ask("HSET", "h", *[part for number in range(FIELDS) for part in (number, 1)])
        converted.clear()
        requests = [(words[0], "h", number, *words[1:]) for number in range(FIELDS)]
        assert await client.multi(("SET", "a", 1), *requests) == [b"OK", *[reply] * FIELDS]
        assert sum(converted) <= 4 * FIELDS

    run(scenario)


def test_other_commands_see_the_changes_of_a_hash(run: Run) -> None:
    lines = {
        "HSET h a 1": 1,
        "HGETALL h": [b"a", b"1"],
        "HSET h b 2": 1,
        "EXPIRE h 60": 1,
        "GET h": b'{"a":"1","b":"2"}',
        "HDEL h a": 1,
        "RENAME h moved": b"OK",
        "HLEN h": 0,
        "HSET moved c 3": 1,
        "HSET h d 4": 1,
        'SET h {"e":"5"}': b"OK",
        "HKEYS h": [b"e"],
        "HDEL h e": 1,
        "TYPE h": b"none",
    }

    async def scenario(client: Client) -> None:
        assert await client.multi(*[tuple(line.split()) for line in lines]) == list(lines.values())
        assert await client.ask_all([("MGET", "h", "moved"), ("TTL", "moved")]) == [[None, b'{"b":"2","c":"3"}'], 60]

    run(scenario)


def test_a_hash_can_fill_a_value_exactly(run: Run) -> None:
    async def scenario(client: Client) -> None:
        fill = "x" * (limits.VALUE_BYTES_MAX - len('{"a":"\\n","b":""}'))
        setup: list[Request] = [("HSET", "h", "a", "\n", "c", 1), ("HDEL", "h", "c"), ("HSET", "h", "b", fill)]
        replies = await client.multi(*setup, ("STRLEN", "h"), ("HSET", "h", "b", fill + "x"), ("STRLEN", "h"))
        assert replies[-4:-1] == [1, limits.VALUE_BYTES_MAX, 0]
        assert replies[-1].startswith("-WRONGTYPE")

    run(scenario)
