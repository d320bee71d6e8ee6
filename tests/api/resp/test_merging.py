"""Transactions that share a commit: the commands of one pipeline, and those of clients with a key in common."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from tests.api.conversation import turns
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.lua import test_execution
from tests.api.resp.lua.test_execution import Client, Run
from tests.api.resp.wire import Request
from tests.api.served_node import ServedNode, with_ports
from vaultdb.api.auth import rate_limits
from vaultdb.api.resp.txn.tickets import Hold
from vaultdb.errors import Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.versions import COMMANDS_WITH_STEPS, NEWEST


def commits(node: LoopNode) -> int:
    return sum(kind == "write" for kind, _ in node.messages)


def test_a_pipeline_of_hash_commands_is_one_commit() -> None:
    async def run() -> None:
        client = PatientClient()
        requests = [one for n in range(50) for one in (("HSET", n, "f", 1), ("EXPIRE", n, 99), ("HLEN", n))]
        assert await client.ask(*requests) == [1] * 150
        assert commits(client.node) == 1

    asyncio.run(run())


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(3))
def test_a_merged_pipeline_replies_as_its_commands_one_by_one(seed: int) -> None:
    rng = random.Random(seed)
    lines = ["HINCRBY K f 1", "HSET K g x", "HSET K g", "HDEL K f", "HGETALL K", "DEL K", "SET K 1", "RENAME K K",
             "RPUSH K 1 2", "LPOP K", "LRANGE K 0 -1", "GET K", "PING", "EXISTS K K"]  # fmt: skip
    keys = [*"aaabbbccc", ""]
    requests = [tuple(rng.choice(keys) if w == "K" else w for w in rng.choice(lines).split()) for _ in range(200)]

    async def run() -> None:
        single = PatientClient()
        assert await PatientClient().ask(*requests) == [(await single.ask(request))[0] for request in requests]

    asyncio.run(run())


@pytest.mark.long
def test_a_pipeline_that_is_too_large_for_one_commit_is_halved() -> None:
    async def run() -> None:
        client = PatientClient()
        await client.ask(*[("HSET", key, "large", "x" * 900_000) for key in range(8)])
        client.node.messages.clear()
        assert await client.ask(*[("HINCRBY", key, "n", 1) for key in range(8)]) == [1] * 8
        assert commits(client.node) == 2

    asyncio.run(run())


def test_a_pipeline_is_soon_split_if_plain_writes_keep_changing_some_of_its_keys() -> None:
    async def run() -> None:
        client, rng = PatientClient(), random.Random(1)
        client.node.before_write = lambda: client.node.backends.write(
            commands.put([(b"%d" % key, b'{"n":"1"}') for key in rng.sample(range(40), 2)])
        )
        assert await client.ask(*[("HINCRBY", key, "own", 1) for key in range(40)]) == [1] * 40
        assert commits(client.node) < 40

    asyncio.run(run())


def test_a_forbidden_command_fails_alone() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["own"])
        client = await ports.redis("desk", PatientClient)
        replies = await client.ask(*[("HINCRBY", "other" if n == 20 else "own", "n", 1) for n in range(65)])
        assert replies.pop(20).startswith("-NOPERM")
        assert replies == [*range(1, 65)]

    with_ports(scenario)


@pytest.mark.parametrize(("limit", "value"), [("writes", 1), ("written_bytes", 10)])
def test_a_token_is_charged_for_each_merged_command(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", **{limit: 30 * value})
        client = await ports.redis("desk", PatientClient)
        assert await client.ask(*[("HINCRBY", "position", "n", 1)] * 30) == [*range(1, 31)]
        assert "is limited to" in (await client.ask(("HINCRBY", "position", "n", 1)))[0]

    with_ports(scenario)


@pytest.mark.parametrize(("limit", "value"), [("reads", 15), ("writes", 15), ("written_bytes", 75)])
def test_a_pipeline_that_is_split_is_charged_once(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)
    pair = ("HINCRBY", "own", "n", 1), ("HLEN", "own")

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["own"])
        await ports.limit("desk", **{limit: value})
        client = await ports.redis("desk", PatientClient)
        replies = await client.ask(*pair * 7, ("HINCRBY", "not", "n", 1), pair[1], *pair * 7)
        assert replies.pop(14).startswith("-NOPERM")
        assert {type(reply) for reply in replies} == {int}
        assert "is limited to" in str(await client.ask(*pair))

    with_ports(scenario)


@pytest.mark.parametrize("error", [Unknown("lost"), Unavailable("lost")])
def test_a_pipeline_is_not_split_when_the_cluster_fails(error: Exception) -> None:
    async def run() -> None:
        client = PatientClient()
        client.node.error_after_write = error
        assert all(reply.endswith("lost") for reply in await client.ask(*[("HINCRBY", "h", "n", 1)] * 4))
        assert client.node.backends.revision == 1

    asyncio.run(run())


def increments(*keys: object) -> list[Request]:
    return [("MULTI",), *[("HINCRBY", key, "n", 1) for key in keys], ("EXEC",)]


def test_transactions_with_one_key_in_common_are_merged() -> None:
    async def run() -> None:
        port = connections_of(LoopNode(), 100)
        replies = await asyncio.gather(*(PatientClient(None, port).ask(*increments("all", n)) for n in range(80)))
        assert sorted(reply[-1] for reply in replies) == [[n, 1] for n in range(1, 81)]
        assert commits(port.node) == 2

    asyncio.run(run())


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
def test_transactions_on_random_keys_neither_deadlock_nor_fail(nodes: int) -> None:
    rng = random.Random(nodes)

    async def work(client: PatientClient) -> None:
        await client.ask(("HELLO", rng.choice((2, 3))))
        for _ in range(10):
            await client.ask(*increments(*rng.sample(range(12), 2)))

    async def run() -> None:
        node = LoopNode()
        ports = [connections_of(node, 100) for _ in range(nodes)]
        await asyncio.gather(*(work(PatientClient(node, ports[n % nodes])) for n in range(18)))
        assert sum(map(int, await PatientClient(node).ask(*[("HGET", key, "n") for key in range(12)]))) == 360

    asyncio.run(run())


# Mixed pipelines.

run = test_execution.run
COUNT = "return(redis.call('INCR',KEYS[1]))"
MIXES = [
    "PUBLISH news #",
    "SET quote # ; PUBLISH news #",
    "HSET book# bid # ; XADD trades 1-* price # ; PUBLISH news #",
    "INCR rate ; EXPIRE rate 60",
    "SET quote# 1 ; SADD symbols #",
    "HSET book bid # ; INCR updates",
    "HGET book# bid ; HSET book# ask #",
    "GET quote ; SET quote #",
    "SET quote # ; MGET quote other ; LLEN log",
    "DEL log ; RPUSH log # ; PING ; HSET book odd",
    "HSET book bid # ; INCR book ; SET updates #",
    "MULTI ; HSET book bid # ; INCR updates ; EXEC",
    "MULTI ; SET quote # ; INCR updates ; EXEC",
    f"EVAL {COUNT} 1 calls ; INCR updates ; GET calls",
]


def pipeline(mix: str, repeats: int = 40) -> list[Request]:
    lines = [line for number in range(repeats) for line in mix.replace("#", str(number)).split(" ; ")]
    return [tuple(line.split(" ")) for line in lines]


@pytest.mark.parametrize("mix", MIXES)
def test_a_mixed_pipeline_takes_a_few_commits(run: Run, mix: str) -> None:
    async def scenario(client: Client) -> None:
        await client.ask("SCRIPT", "LOAD", COUNT)
        before = commits(client.node)
        found.append(await client.ask_all(pipeline(mix)))
        assert commits(client.node) - before <= 3

    async def one_by_one(client: Client) -> None:
        single = PatientClient(client.node, client.connections)
        found.append([(await single.ask(request))[0] for request in pipeline(mix)])

    found: list[Any] = []
    run(scenario)
    run(one_by_one)
    assert found[0] == found[1]


async def history(node: LoopNode) -> list[dict[bytes, bytes | None]]:
    return [dict(zip(flat[::2], flat[1::2], strict=True)) for _, _, flat, _ in (await node.changes(1)).events]


def test_each_plain_write_keeps_its_value_and_its_place_in_the_history(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await client.ask_all(pipeline("HSET book bid # ; INCR updates ; SET lock # NX ; DEL lock"))
        state, seen = {}, []
        for changes in await history(client.node):
            state |= changes
            if b"updates" in changes:
                seen.append((int(state[b"updates"]), state[b"book"]))
        assert seen == [(number + 1, b'{"bid":"%d"}' % number) for number in range(40)]
        locks = [changes[b"lock"] for changes in await history(client.node) if b"lock" in changes]
        assert locks == [value for number in range(40) for value in (b"%d" % number, None)]

    run(scenario)


@pytest.mark.parametrize("mix", ["INCR hot ; EXPIRE hot 60", "HSET book bid # ; INCR hot ; GET hot"])
def test_a_counter_of_other_nodes_causes_no_conflict(run: Run, mix: str) -> None:
    async def scenario(client: Client) -> None:
        client.node.before_write = lambda: client.node.backends.write(commands.increment(b"hot", 1_000))
        await client.ask_all(pipeline(mix))
        assert (await client.ask("GET", "hot"), commits(client.node)) == (b"1040", 1)

    run(scenario)


def test_a_read_of_a_busy_key_makes_shorter_commits_instead_of_a_hold(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(Hold, "acquire")

    async def scenario(client: Client) -> None:
        client.node.before_write = lambda: client.node.backends.write(commands.increment(b"hot", 1))
        assert await client.ask_all(pipeline("HINCRBY own n 1 ; TTL hot ; INCR count")) == [
            reply for number in range(1, 41) for reply in (number, -1, number)
        ]
        assert commits(client.node) < 120, "one by one, it takes 80"

    run(scenario)


def test_the_requests_after_a_failed_step_are_executed_once(run: Run) -> None:
    """The second client's transaction has been merged behind the step that fails."""

    async def scenario(client: Client) -> None:
        first, second, third = client, client.another(), client.another()
        await first.ask("SET", "text", "x")
        mixed = pipeline("HINCRBY h n 1 ; INCR a ; INCR text ; HINCRBY h n 1 ; INCR a", 1)
        first.node.is_paused = True
        asked = [asyncio.ensure_future(first.ask("HINCRBY", "h", "n", 1))]
        for one, requests in (second, mixed), (third, increments("h")):
            await turns()
            asked.append(asyncio.ensure_future(one.ask_all(requests)))
        await turns()
        first.node.resume_together()
        _, replies, (*_, block) = await asyncio.gather(*asked)
        assert (replies, block) == ([2, 1, "-ERR value is not an integer or out of range", 4, 2], [3])

    run(scenario)


@pytest.mark.parametrize(
    ("script", "reply"),
    [
        ("return redis.call('GET', 'n')", b"1"),
        ("return redis.call('KEYS', 'n')", [b"n"]),
        ("return redis.call('SET', 'n', 1)", b"OK"),
    ],
)
def test_a_script_sees_the_plain_writes_to_keys_that_it_has_not_declared(run: Run, script: str, reply: Any) -> None:
    async def scenario(client: Client) -> None:
        assert await client.ask_all([("INCR", "n"), ("EVAL", script, 0), ("INCR", "n")]) == [1, reply, 2]

    run(scenario)


@pytest.mark.parametrize(
    "failing",
    [
        [("EVALSHA", "0" * 40, 0)],
        [("EVAL", "redis.call('SETRANGE', 'big', 2000000, 1)", 0)],
        [("MULTI",), ("INCR", "n"), ("SETRANGE", "big", 2_000_000, 1), ("EXEC",)],
        [("MULTI",), ("INCR", "n"), ("NOTHING",), ("EXEC",)],
    ],
)
def test_a_request_that_fails_as_a_whole_does_not_affect_its_neighbours(run: Run, failing: list[Request]) -> None:
    async def scenario(client: Client) -> None:
        around = pipeline("INCR n ; RPUSH log #", 3)
        replies = await client.ask_all([*around, *failing, *around])
        assert replies[-7].startswith("-")
        assert replies[:6] + replies[-6:] == [number for number in range(1, 7) for _ in range(2)]

    run(scenario)


def test_a_cluster_that_is_not_upgraded_merges_only_what_fits_into_one_command(run: Run) -> None:
    async def scenario(client: Client) -> None:
        client.node.backends.in_use = NEWEST._replace(commands=COMMANDS_WITH_STEPS - 1)
        for mix, count in ("HSET h f # ; HLEN h ; EXPIRE h 60 ; DEL h ; SADD s #", 1), ("SET a # ; SADD t #", 10):
            before = commits(client.node)
            assert not [reply for reply in await client.ask_all(pipeline(mix, 5)) if isinstance(reply, str)]
            assert commits(client.node) - before == count

    run(scenario)


@pytest.mark.parametrize("line", ["SET k# 1 ; HSET h f #", "EVAL redis.call('SET',KEYS[1],1) 1 k ; HSET h f #"])
def test_a_token_is_charged_for_each_request_of_a_mixed_pipeline(
    run: Run, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)

    async def scenario(client: Client) -> None:
        await client.node.create("desk")
        await client.node.limit("desk", writes=21)
        await client.ask("AUTH", client.node.secrets["desk"])
        assert not [reply for reply in await client.ask_all(pipeline(line, 10)) if isinstance(reply, str)]
        assert (await client.ask("SET", "last", 1), client.node.authors[-1]) == (b"OK", "desk")
        assert "is limited to" in await client.ask("SET", "last", 1)

    run(scenario, ServedNode())


def test_a_script_does_not_exempt_its_neighbours_from_a_limit(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)

    async def scenario(client: Client) -> None:
        await client.node.create("desk")
        await client.node.limit("desk", writes=20)
        await client.ask("AUTH", client.node.secrets["desk"])
        await client.ask_all([("EVAL", "return 1", 0), *[("HINCRBY", "h", "n", 1)] * 20])
        assert "is limited to" in await client.ask("SET", "last", 1)

    run(scenario, ServedNode())


def test_a_limit_on_reads_refuses_only_the_reads_of_a_pipeline(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await client.node.create("desk")
        await client.node.limit("desk", reads=0)
        await client.ask("AUTH", client.node.secrets["desk"])
        *written, refused, last = await client.ask_all(pipeline("SET a 1 ; HSET h f 1 ; GET a ; SADD s 1", 1))
        assert (written, "is limited to" in refused, last) == ([b"OK", 1], True, 1)

    run(scenario, ServedNode())


def test_the_requests_of_a_killed_client_are_not_tried_again() -> None:
    async def scenario() -> None:
        client = PatientClient()
        await client.ask(("SET", "text", "x"))
        client.node.before_write = client.protocol.abort
        await client.ask(*pipeline("INCR a ; INCR text ; HSET h f 1 ; INCR a", 1))
        assert await PatientClient(client.node).ask(("MGET", "a", "h")) == [[b"1", None]]

    asyncio.run(scenario())


def test_only_the_writes_of_a_pipeline_have_an_unknown_outcome() -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.node.error_after_write = Unknown("lost")
        replies = await client.ask(*pipeline("HSET h f 1 ; GET a ; MULTI ; INCR a ; EXEC", 1))
        assert [str(reply).split()[0] for reply in replies[:2] + replies[4:]] == [
            "-UNKNOWN",
            "-CLUSTERDOWN",
            "-UNKNOWN",
        ]
        assert client.node.backends.revision == 1

    asyncio.run(scenario())


def test_the_steps_after_a_forbidden_one_are_executed_once(run: Run) -> None:
    async def scenario(client: Client) -> None:
        await client.node.create("desk", read=[""], write=["own"])
        await client.ask("AUTH", client.node.secrets["desk"])
        replies = await client.ask_all(pipeline("INCR own ; INCR own ; PUBLISH other # ; RPUSH own-log #", 3))
        assert [reply[:7] if isinstance(reply, str) else reply for reply in replies] == [
            reply for number in (1, 2, 3) for reply in (2 * number - 1, 2 * number, "-NOPERM", number)
        ]

    run(scenario, ServedNode())
