"""Transactions finish beside plain writes, waiters are served in order, and long executions hold up nobody."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any
from unittest.mock import ANY, patch

import pytest

from tests.api.conversation import turns, until
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.lua import test_execution
from tests.api.resp.lua.test_execution import Client, Run
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.model.node import write
from vaultdb.api.resp import blocking
from vaultdb.api.resp.txn import execution, permits, tickets
from vaultdb.api.resp.txn.attempt import TxnAttempt
from vaultdb.api.resp.txn.batches import MergeLimit
from vaultdb.api.resp.txn.coordinator import TxnCoordinator
from vaultdb.api.resp.txn.jobs import ScriptJob
from vaultdb.errors import Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.waiting.turns import hash_held_keys
from vaultdb.versions import NEWEST

run, jobs = test_execution.run, test_execution.jobs
BOOK = ("MULTI",), ("GET", "price"), ("RPUSH", "book", "order"), ("EXEC",)


@asynccontextmanager
async def feed(node: LoopNode, key: bytes = b"price") -> AsyncIterator[None]:
    """Write a key as often as the gateway allows, so that every attempt without a hold conflicts."""

    async def publish() -> None:
        for price in count():
            await write(node, commands.put([(key, b"%d" % price)]))

    tasks = [asyncio.ensure_future(publish()) for _ in range(2)]
    await turns()
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> list[TxnAttempt]:
    """Records each execution in the api process."""
    executed: list[TxnAttempt] = []
    execute = TxnAttempt.execute
    monkeypatch.setattr(TxnAttempt, "execute", lambda one, *rest: executed.append(one) or execute(one, *rest))
    return executed


def test_a_transaction_commits_beside_a_feed_and_releases_it(attempts: list[TxnAttempt]) -> None:
    async def scenario() -> None:
        client = PatientClient()
        async with feed(client.node):
            for length in range(1, 6):
                attempts.clear()
                assert (await client.ask(*BOOK))[-1][1] == length
                assert 2 < len(attempts) <= 4
                assert not client.node.gate.holds

    asyncio.run(scenario())


def test_a_key_that_the_token_may_only_read_is_held_too(attempts: list[TxnAttempt]) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk", read=[""], write=["book"])
        client = await ports.redis("desk", PatientClient)
        async with feed(ports):
            assert (await client.ask(*BOOK))[-1][1] == 1
        assert 2 < len(attempts) <= 8, "a window may end early on a busy machine"

    with_ports(scenario)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["redis.call('RPUSH', 'book', price)", "1"], ids=["writes", "only reads"])
def test_a_script_finishes_beside_a_feed_of_an_undeclared_key(run: Run, jobs: list[ScriptJob], ending: str) -> None:
    async def scenario(client: Client) -> None:
        script = f"local price = redis.call('GET', 'price') redis.call('GET', 'at' .. price) return {ending}"
        async with feed(client.node):
            assert await client.ask("EVAL", script, 0) == 1
        assert sum(bool(job.requests) for job in jobs) <= 25
        await until(lambda: not client.node.gate.holds)

    run(scenario)


@pytest.mark.sources
def test_a_delayed_script_holds_a_key_that_it_may_only_write(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TxnAttempt, "_has_waited_long", lambda _: True)

    async def scenario(first: Client) -> None:
        node, writer = first.node, PatientClient(first.node, first.connections)
        await node.create("feed", write=["price"])
        await writer.ask(("AUTH", node.secrets["feed"]))

        def announce(number: int, hold_ms: int) -> None:
            node.gate.on_notice(0, [[[9, number, hold_ms, hash_held_keys([b"price"]), b"", []]], None])

        announce(0, limits.HOLD_MS_MAX)
        writer.send(("EVAL", "return redis.call('SET', 'price', 1)", 0))
        for number in (1, 2):
            await until(lambda: node.gate._waiting)
            announce(number, limits.HOLD_MS_MAX)
            announce(number - 1, 0)
        assert await writer.replies() == [b"OK"]
        assert (9, 2) in node.gate.holds

    monkeypatch.setattr(limits, "HOLD_TTL_MS_MAX", limits.HOLD_MS_MAX)
    monkeypatch.setattr("vaultdb.api.resp.txn.tickets._HOLD_TTL_MS", limits.HOLD_MS_MAX)
    run(scenario, ServedNode())


def test_a_hold_ends_when_its_transaction_fails() -> None:
    async def scenario() -> None:
        client = PatientClient()
        node, read = client.node, client.node.execute_read
        node.execute_read = lambda keys, level, callback: (  # type: ignore[method-assign]
            callback(None, Unavailable("lost")) if node.gate.holds else read(keys, level, callback)
        )
        async with feed(node):
            assert (await client.ask(*BOOK))[-1] == "-CLUSTERDOWN lost"
            await turns()
            assert not node.gate.holds

    asyncio.run(scenario())


def test_a_node_announces_only_the_first_holds_of_a_long_line() -> None:
    async def scenario() -> None:
        node = LoopNode()
        holds = [tickets.Hold(node) for _ in range(20)]
        tasks = [asyncio.ensure_future(hold.acquire([b"hot"], [], 9, is_long=False)) for hold in holds]
        await turns()
        holds[-1].release()
        for hold, task in zip(holds, tasks, strict=True):
            await task
            await turns()
            assert (hold.comparison is None) == (hold is holds[-1])
            assert len(node.gate.holds) <= 2
            hold.release()
        assert node.gate.holds == node.gate.acquiring == {}

    asyncio.run(scenario())


def test_a_script_clears_a_cache_whose_keys_keep_expiring(run: Run) -> None:
    clear = "local keys = redis.call('KEYS', '*') for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys"

    async def scenario(client: Client) -> None:
        await client.ask_all([("SET", number, 1, "PX", 100 * number) for number in range(1, 31)])
        propose = client.node.propose

        def propose_later(proposed: Any, *rest: Any, **options: Any) -> None:
            if isinstance(first := proposed[0], commands.Txn) and len(first.compares) > 1:
                client.node.backends.clock_ms += 100
            propose(proposed, *rest, **options)

        client.node.propose = propose_later  # type: ignore[method-assign, assignment]
        assert await client.ask("EVAL", clear, 0) >= 27
        assert await client.ask("DBSIZE") == 0

    run(scenario)


# Waiters.


def registered(node: LoopNode) -> int:
    return len(node.backends._open()[1]._engine.rows_in(rows.WAITERS, rows.WAITERS + b"\xff", 99))


@pytest.fixture
def only_turns_wake(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocking, "_REGISTER_S", 0)
    monkeypatch.setattr(blocking, "_LOST_TURN_S", 3_600)


@pytest.mark.usefixtures("only_turns_wake")
@pytest.mark.parametrize("pop", [("LPOP", "q"), ("BLPOP", "q", 0.01), ("LMOVE", "q", "mine", "LEFT", "LEFT")])
def test_waiters_of_several_nodes_are_served_in_order_before_the_pusher(pop: Any) -> None:
    async def scenario() -> None:
        node = LoopNode()
        ports = [connections_of(node) for _ in range(2)]
        waiters = [PatientClient(node, ports[number % 2]) for number in range(3)]
        for number, waiter in enumerate(waiters, 1):
            waiter.send(("BLPOP", "other", "q", 0))
            await until(lambda: registered(node) == number)  # noqa: B023
        assert await PatientClient(node).ask(("RPUSH", "q", "a", "b"), ("RPUSH", "q", "c"), pop) == [2, ANY, None]
        assert [await waiter.replies() for waiter in waiters] == [[[b"q", item]] for item in (b"a", b"b", b"c")]
        await until(lambda: not node.gate.turn_listeners)
        assert b"other" not in node.gate.awaited_keys

    asyncio.run(scenario())


async def waiting_in_order(ports: list[Any], pop: Any) -> list[PatientClient]:
    workers = [PatientClient(connections=port) for port in ports]
    for number, worker in enumerate(workers, 1):
        worker.send(pop)
        await until(lambda: registered(worker.node) == number)  # noqa: B023
        await turns()
    return workers


@pytest.mark.usefixtures("only_turns_wake")
@pytest.mark.parametrize("pop", [("BLPOP", "other", "q", 0), ("BLMOVE", "q", "taken", "LEFT", "RIGHT", 0)])
@pytest.mark.parametrize(("nodes", "commits_max"), [("0" * 20, 3), ("0" * 9 + "1" + "0" * 10, 6)])
def test_the_waiters_of_a_node_that_are_next_in_line_share_a_commit(pop: Any, nodes: str, commits_max: int) -> None:
    async def scenario() -> None:
        node = LoopNode()
        ports = [connections_of(node, 30) for _ in range(2)]
        *workers, last = await waiting_in_order([ports[int(number)] for number in f"{nodes}0"], pop)
        node.messages.clear()
        await PatientClient(node).ask(("RPUSH", "q", *range(20)))
        jobs = [(await worker.replies())[0] for worker in workers]
        assert [int(job[1] if pop[0] == "BLPOP" else job) for job in jobs] == [*range(20)]
        await until(lambda: registered(node) == 1)
        assert node.backends.revision < commits_max, "the registrations are removed together, in a further commit"
        assert last.session.is_blocked

    asyncio.run(scenario())


@pytest.mark.usefixtures("only_turns_wake")
@pytest.mark.parametrize("fault", ["disconnection", "unknown outcome"])
def test_no_job_of_a_shared_commit_is_lost_or_taken_twice(fault: str) -> None:
    async def scenario() -> None:
        node = LoopNode()
        workers = await waiting_in_order([connections_of(node)] * 3, ("BLPOP", "q", 0))
        execute = TxnAttempt.execute

        def disturb(attempt: TxnAttempt, *rest: Any) -> Any:
            outcome = execute(attempt, *rest)
            if len(attempt.transaction.calls) == 3 and fault == "unknown outcome":
                node.error_after_write = Unknown("lost")
            elif len(attempt.transaction.calls) == 3 and not workers[1].protocol.is_lost:
                workers[1].protocol.connection_lost(None)
            return outcome

        with patch.object(TxnAttempt, "execute", disturb):
            await PatientClient(node).ask(("RPUSH", "q", *"abcd"))
            replies = [await worker.replies() for worker in workers]
        left = await PatientClient(node).ask(("LRANGE", "q", 0, -1))
        if fault == "disconnection":
            assert (replies, left) == ([[[b"q", b"a"]], [], [[b"q", b"b"]]], [[b"c", b"d"]])
        else:
            assert (replies, left) == ([["-UNKNOWN lost"]] * 3, [[b"d"]])

    asyncio.run(scenario())


@pytest.mark.usefixtures("only_turns_wake")
@pytest.mark.parametrize(
    ("push", "pop"),
    [
        (("RPUSH", "q", "job"), ("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "q")),
        (("EVAL", "return redis.call('RPUSH', 'q', 'job')", 0), ("LPOP", "q")),
    ],
)
def test_a_merged_script_costs_no_waiter_its_job(run: Run, push: Any, pop: Any) -> None:
    async def scenario(client: Client) -> None:
        (worker,) = await waiting_in_order([client.connections], ("BLPOP", "q", 0))
        assert await client.ask_all([("INCR", "n"), ("INCR", "n"), push, pop]) == [1, 2, 1, None]
        assert await worker.replies() == [[b"q", b"job"]]

    run(scenario)


@pytest.mark.usefixtures("only_turns_wake")
def test_a_push_in_a_later_step_wakes_a_waiter() -> None:
    async def scenario() -> None:
        (worker,) = await waiting_in_order([connections_of(LoopNode())], ("BLPOP", "q", 0))
        await PatientClient(worker.node).ask(("INCR", "n"), ("INCR", "n"), ("RPUSH", "q", "job"))
        assert await worker.replies() == [[b"q", b"job"]]

    asyncio.run(scenario())


@pytest.mark.usefixtures("only_turns_wake")
def test_a_waiter_that_has_left_holds_up_nobody() -> None:
    async def scenario() -> None:
        gone = PatientClient()
        gone.send(("BLPOP", "q", 0))
        await until(lambda: registered(gone.node))
        gone.protocol.connection_lost(None)
        assert await PatientClient(gone.node).ask(("RPUSH", "q", 1), ("PING",), ("LPOP", "q")) == [1, b"PONG", b"1"]
        assert not registered(gone.node)

    asyncio.run(scenario())


@pytest.mark.usefixtures("only_turns_wake")
@pytest.mark.parametrize("is_old", [False, True], ids=["new hold", "old hold"])
def test_a_delayed_move_costs_no_other_waiter_its_place(monkeypatch: pytest.MonkeyPatch, is_old: bool) -> None:
    monkeypatch.setattr(tickets, "_GIVE_UP_S", 3_600 if is_old else 0.01)

    async def scenario() -> None:
        node = LoopNode()
        mover, other, pusher = (PatientClient(node) for _ in range(3))
        mover.send(("BLMOVE", "waiting", "active", "LEFT", "RIGHT", 0))
        other.send(("BLPOP", "mail", 0))
        await until(lambda: registered(node) == 2)
        hold = tickets.Hold(node)
        await hold.acquire([b"active"], [], 9, is_long=False)
        next(iter(node.gate.holds.values())).began_s += -7_200 if is_old else 7_200
        assert await pusher.ask(("RPUSH", "waiting", "job")) == [1]
        await until(lambda: registered(node) == 1)
        node.backends.clock_ms += 2_000
        assert await pusher.ask(("RPUSH", "waiting", "next")) == [2]
        assert registered(node) == 1
        hold.release()
        assert await mover.replies() == [b"job"]

    asyncio.run(scenario())


@pytest.mark.long
@pytest.mark.sources
@pytest.mark.parametrize("places", [10, 200], ids=["most have no place", "all have a place"])
def test_a_large_push_does_not_make_all_waiters_compete(monkeypatch: pytest.MonkeyPatch, places: int) -> None:
    monkeypatch.setattr("vaultdb.kv.waiting.waiters.WAITERS_MAX", places)
    monkeypatch.setattr(blocking, "_LOST_TURN_S", 0)
    execute, running, peaks = TxnCoordinator.execute_with_ticket, [], [0]
    on_registered, answered = tickets.Ticket._on_registered, set()

    async def counted(self, node, session, call, ticket):
        running.append(ticket)
        peaks.append(sum(map(bool, running)))
        try:
            return await execute(self, node, session, call, ticket)
        finally:
            running.remove(ticket)

    monkeypatch.setattr(TxnCoordinator, "execute_with_ticket", counted)
    monkeypatch.setattr(tickets.Ticket, "_on_registered", lambda *got: (on_registered(*got), answered.add(got[0])))

    async def scenario() -> None:
        pusher = PatientClient(connections=connections_of(LoopNode(), 201))
        workers = [PatientClient(connections=pusher.connections) for _ in range(200)]
        for worker in workers:
            worker.send(("BLPOP", "jobs", 0))
        await until(lambda: len(answered) == 200)
        await pusher.ask(("RPUSH", "jobs", *range(200)))
        assert sorted([int((await worker.replies())[0][1]) for worker in workers]) == [*range(200)]

    asyncio.run(scenario())
    assert 0 < max(peaks) <= 20


# Long executions.


class Stalls:
    """Makes every execution with the key `slow` long, and keeps it running until `is_over`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.running: set[TxnAttempt] = set()
        self.is_over = False
        execute = TxnAttempt.execute

        def stalled(attempt: TxnAttempt, *arguments: Any) -> Any:
            if any(key.endswith(b"slow") for key in attempt.keys):
                if attempt.permit is None:
                    raise permits.NeedsPermit
                self.running.add(attempt)
                try:
                    while not self.is_over:
                        execution._wait_for(asyncio.sleep(0.001))
                finally:
                    self.running.remove(attempt)
            return execute(attempt, *arguments)

        monkeypatch.setattr(TxnAttempt, "execute", stalled)
        monkeypatch.setattr(permits, "_CHECK_S", 0.01)


@pytest.fixture
def stalls(monkeypatch: pytest.MonkeyPatch) -> Stalls:
    return Stalls(monkeypatch)


def test_no_database_gets_all_permits(stalls: Stalls) -> None:
    async def scenario() -> None:
        port = connections_of(LoopNode(), 100)
        clients = [PatientClient(None, port) for _ in range(8)]
        for number, client in enumerate(clients):
            client.send(("SELECT", 3 + number // 6), ("SUNION", "slow", "other"))
            await turns()
        await until(lambda: len(stalls.running) == permits.PERMITS_MAX)
        assert sorted(one.transaction.calls[0].database for one in stalls.running) == [3, 3, 3, 4]
        assert await PatientClient(None, port).ask(("SADD", "small", 1)) == [1]
        stalls.is_over = True
        assert [await client.replies() for client in clients] == [[b"OK", []]] * 8

    asyncio.run(scenario())


@pytest.mark.parametrize("version", [7, NEWEST.commands])
@pytest.mark.parametrize("cause", ["client", "deadline"])
def test_a_long_write_is_stopped_and_frees_its_keys(
    stalls: Stalls, monkeypatch: pytest.MonkeyPatch, cause: str, version: int
) -> None:
    async def scenario() -> None:
        first = PatientClient()
        first.node.backends.in_use = NEWEST._replace(commands=version)
        second = PatientClient(None, first.connections)
        await first.ask(("SADD", "s", 1))
        first.send(("SUNIONSTORE", "all", "s", "slow"))
        await until(lambda: stalls.running)
        second.send(("SADD", "s", 2), ("EXISTS", "all"))
        await turns()
        assert not second.client.received
        if cause == "client":
            first.protocol.connection_lost(None)
        else:
            monkeypatch.setattr(permits, "monotonic_ns", lambda: 1 << 62)
            assert "stopped at the limit of 120 s" in (await first.replies())[0]
        assert await second.replies() == [1, 0]
        assert not stalls.running

    asyncio.run(scenario())


def test_writers_of_other_keys_do_not_wait_with_those_of_a_held_key(stalls: Stalls) -> None:
    async def scenario() -> None:
        port = connections_of(LoopNode(), 100)
        long, both, *others = [PatientClient(None, port) for _ in range(5)]
        long.send(("SUNIONSTORE", "held", "slow"))
        await until(lambda: stalls.running)
        both.send(("MULTI",), ("SADD", "held", 1), ("SADD", "free", 1), ("EXEC",))
        replies = [others[n].ask(("SADD", key, 2 + n)) for n, key in enumerate(("free", "free", "unrelated"))]
        assert await asyncio.gather(*replies) == [[1]] * 3
        assert await others[0].ask(("SADD", "free", 9)) == [1]
        assert both.protocol.dispatcher.is_busy
        stalls.is_over = True
        assert (await both.replies())[-1] == [1, 1]

    asyncio.run(scenario())


def test_a_long_command_is_split_from_those_that_it_was_merged_with(stalls: Stalls) -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.send(("SADD", "a", 1), ("SADD", "b", 1), ("SADD", "slow", 1), ("SADD", "c", 1))
        await until(lambda: stalls.running)
        assert [len(one.transaction.calls) for one in stalls.running] == [1]
        stalls.is_over = True
        assert await client.replies() == [1] * 4

    asyncio.run(scenario())


def test_a_merge_limit_halves_and_recovers() -> None:
    limit = MergeLimit(64)
    limit.on_refusal(9)
    assert limit.count == 5
    for _ in range(30):
        limit.on_success()
    assert limit.count == 64


def test_an_abandoned_script_is_killed_and_its_runner_is_replaced(
    run: Run, jobs: list[ScriptJob], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(permits, "_CHECK_S", 0.01)
    slow = "for i = 1, %d do redis.call('INCR', KEYS[1]) for j = 1, 1e5 do end end return 1"

    async def scenario(client: Client) -> None:
        gone = client.another()
        waiting = asyncio.ensure_future(gone.ask("EVAL", slow % 100_000, 1, "n"))
        while not any(job.has_permit for job in jobs):
            await asyncio.sleep(0.001)
        assert await client.ask("EVAL", "return redis.call('INCR', 'other')", 0) == 1
        waiting.cancel()
        gone.protocol.connection_lost(None)
        assert await client.ask("EVAL", slow % 1_000, 1, "n") == 1
        assert await client.ask("GET", "n") == b"1000"

    run(scenario)


# Our own refusals change nothing.

OVERSIZED = {
    "memory": "local t = {} for i = 1, 100 do t[i] = string.rep(string.rep('x', 1e3), 1e3) .. i end",
    "caught": "pcall(string.rep, string.rep('x', 1e4), 1e4)",
    "in a coroutine": "coroutine.resume(coroutine.create(function() string.rep(string.rep('x', 1e4), 1e4) end))",
    "value": "redis.pcall('SET', 'big', string.rep(string.rep('x', 1100), 1000))",
    "key": "redis.pcall('SET', string.rep('k', 5000), 1)",
}


@pytest.mark.repeats("kind", quick=2)
@pytest.mark.parametrize("kind", OVERSIZED)
def test_a_script_that_reaches_a_limit_changes_nothing_and_is_reported(run: Run, kind: str) -> None:
    async def scenario(client: Client) -> None:
        await client.ask("RPUSH", "jobs", "job")
        assert (await client.ask("EVAL", f"redis.call('LPOP', 'jobs') {OVERSIZED[kind]}", 0)).startswith("-ERR")
        assert await client.ask("LLEN", "jobs") == 1
        ((command, reason),) = [(one["command"], one["limit"]) for one in client.connections.unsupported.status()]
        assert (command, bool(reason), "kkk" in reason) == ("EVAL", True, False)
        assert "mine" in await client.ask("EVAL", "redis.call('LPOP', 'jobs') error('mine')", 0)
        assert await client.ask("LLEN", "jobs") == 0, "as in Redis, a script's own error keeps its writes"

    run(scenario)


def test_a_transaction_that_reaches_a_limit_changes_nothing(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(client: Client) -> None:
        assert "exceeds" in await client.multi(("SET", "a", 1), ("APPEND", "a", bytes(limits.VALUE_BYTES_MAX)))
        assert "can write at most" in await client.multi(*[("SETRANGE", n, 1_000_000, "x") for n in range(1_000)])
        monkeypatch.setattr(limits, "LARGE_TXN_KEYS_MAX", 3)
        assert "can access at most" in await client.multi(*[("APPEND", n, "x") for n in range(4)])
        assert await client.ask("DBSIZE") == 0

    run(scenario)


def test_queued_transactions_share_a_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REDIS_QUEUED_BYTES_MAX", 30 * limits.MIB)

    async def scenario() -> None:
        first = PatientClient()
        block = [("MULTI",), *[("SET", "a", bytes(limits.VALUE_BYTES_MAX))] * 20]
        assert set(await first.ask(*block)) == {b"OK", b"QUEUED"}
        replies = await PatientClient(None, first.connections).ask(*block, ("EXEC",))
        assert [reply.split()[0] for reply in replies if isinstance(reply, str)] == ["-TRYAGAIN", "-EXECABORT"]

    asyncio.run(scenario())


@pytest.mark.parametrize("ending", ["n + (value or 0)", "n + value"], ids=["tolerates guesses", "fails on guesses"])
def test_a_guess_never_reaches_the_client(run: Run, jobs: list[ScriptJob], ending: str) -> None:
    async def scenario(client: Client) -> None:
        await client.ask("MSET", *[part for number in range(600) for part in (f"k{number}", 1)])
        script = f"""local n = 0 for i = 0, 599 do local value = redis.call('GET', 'k' .. i)
        if not value then redis.call('INCR', 'wrong') end n = {ending} end return redis.call('INCRBY', 'sum', n)"""
        assert await client.ask_all([("EVAL", script, 0), ("EXISTS", "wrong")]) == [600, 0]
        assert len(jobs) < (400 if "or 0" in ending else 700)

    run(scenario)


# A node without a majority.


@pytest.mark.parametrize(
    ("is_named", "lines", "replies"),
    [
        (True, "PING; SET a 1; PING", [b"PONG"]),
        (True, "GET a", []),
        (True, "BRPOP q 1", []),
        (True, "SELECT 2; SET a 1", [b"OK", "-CLUSTERDOWN"]),
        (True, "VAULT.IDEMPOTENT once INCR a", ["-CLUSTERDOWN"]),
        (False, "SET a 1", ["-CLUSTERDOWN"]),
    ],
)
def test_a_sentinel_client_is_disconnected_instead_of_getting_an_error(
    is_named: bool, lines: str, replies: Any
) -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.connections.sentinel.has_named_itself, client.node.refusal = is_named, Unavailable("no quorum")
        received = await client.ask(*map(str.split, lines.split(";")))
        assert [reply.split()[0] if isinstance(reply, str) else reply for reply in received] == replies
        assert client.client.is_closing() == ("-CLUSTERDOWN" not in replies)

    asyncio.run(scenario())
