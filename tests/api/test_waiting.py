"""A request's connection, rights and deadline are checked again after it has waited (docs/internals/waiting.md)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import Mock

import pytest

from tests.api.auth.fixed_tokens import FixedTokens
from tests.api.conversation import encode_request, turns, until
from tests.api.node import LoopNode
from tests.api.resp import test_progress
from tests.api.resp.client import PatientClient
from tests.api.resp.test_progress import Stalls
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import ALL_RIGHTS
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.gateway.pieces import PieceSender
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import write, write_all
from vaultdb.api.model.results import ReadValues
from vaultdb.api.model.token_requests import RoleSpec
from vaultdb.api.resp.txn import attempt
from vaultdb.api.resp.txn.tickets import Hold
from vaultdb.errors import BrokenInvariant, Busy, Unauthorized, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.waiting.turns import hash_held_keys
from vaultdb.versions import NEWEST

stalls = test_progress.stalls


@asynccontextmanager
async def held(node: LoopNode, key: bytes) -> AsyncIterator[None]:
    """Hold a key, as a transaction of another node would."""
    node.gate.on_notice(0, [[[9, 1, limits.HOLD_MS_MAX, hash_held_keys([key]), b"", []]], None])
    yield
    node.gate.on_notice(0, [[[9, 1, 0, b"", b"", []]], None])


@asynccontextmanager
async def delayed(client: Any, key: bytes, *requests: Any) -> AsyncIterator[None]:
    """Send requests, and keep their first write at the gate for the time of the block."""
    node = client.node
    node.messages.clear()
    node.is_paused = True
    client.send(*requests)
    await until(lambda: any(kind == "write" for kind, _ in node.messages) or node.release())
    async with held(node, key):
        node.is_paused = False
        node.release()
        yield


# The connection.


@pytest.mark.parametrize("is_reset", [False, True])
def test_nothing_is_executed_after_a_cancelled_long_request(stalls: Stalls, is_reset: bool) -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.send(("SADD", "source", 1), ("SUNIONSTORE", "copy", "source", "slow"), ("DEL", "source"))
        await until(lambda: stalls.running)
        client.protocol.connection_lost(None) if is_reset else client.protocol.eof_received()
        await client.replies()
        assert await PatientClient(client.node).ask(("EXISTS", "source"), ("EXISTS", "copy")) == [1, 0]

    asyncio.run(scenario())


@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize("error", [Busy("busy"), Unavailable("no leader"), Unknown("timed out"), None])
def test_only_an_abandoned_pipeline_ends_at_a_failure_of_the_node(error: Any, has_left: bool) -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.node.refusal = error
        client.send(("SET", "a", "text"), ("INCR", "a"), ("SELECT", 0), ("RPUSH", "later", 1))
        client.node.refusal = None
        if has_left:
            client.protocol.connection_lost(None)
        await client.replies()
        assert await PatientClient(client.node).ask(("LLEN", "later")) == [0 if has_left and error else 1]

    asyncio.run(scenario())


@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize("pop", [("BLPOP", "q", 0), ("BLMOVE", "q", "mine", "LEFT", "LEFT", 0)])
def test_a_delayed_pop_is_proposed_only_for_a_connected_client(pop: Any, has_left: bool) -> None:
    async def scenario() -> None:
        worker = PatientClient()
        await worker.ask(("RPUSH", "q", "job"))
        async with delayed(worker, b"q", pop, ("SET", "done", 1)):
            if has_left:
                worker.protocol.connection_lost(None)
        await worker.replies()
        assert await PatientClient(worker.node).ask(("LLEN", "q"), ("EXISTS", "done")) == [has_left, not has_left]
        await until(lambda: not worker.node.gate.turn_listeners)

    asyncio.run(scenario())


@pytest.mark.parametrize("is_retry", [False, True])
@pytest.mark.parametrize("words", [("APPEND", "full", 1), ("SET", "k" * (limits.KEY_BYTES_MAX + 1), 1)])
def test_an_abandoned_pipeline_ends_at_a_limit_inside_a_wrapper(words: Any, is_retry: bool) -> None:
    async def scenario() -> None:
        client, request = PatientClient(), ("VAULT.IDEMPOTENT", "id", *words)
        await client.ask(("SET", "full", bytes(limits.VALUE_BYTES_MAX)), *[request, ("DEL", "full")] * is_retry)
        client.send(("SADD", "source", 1), request, ("DEL", "source"))
        client.protocol.eof_received()
        await client.replies()
        assert await PatientClient(client.node).ask(("EXISTS", "source")) == [1]

    asyncio.run(scenario())


def test_an_abandoned_pipeline_ends_at_a_refused_batch() -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.node.refusal = Unavailable("no leader")
        client.send(("VAULT.BATCH", "PUT", "a", 1), ("PING",))
        client.protocol.eof_received()
        ((_, refusal),) = await client.replies()
        assert refusal.startswith("-CLUSTERDOWN")

    asyncio.run(scenario())


def test_an_abandoned_pipeline_ends_at_a_failed_get() -> None:
    async def scenario() -> None:
        client = PatientClient()
        await client.ask(("SET", "a", 1))
        client.node.refusal = Unavailable("no leader")
        client.send(("GET", "a"), ("DEL", "a"))
        client.node.refusal = None
        client.protocol.eof_received()
        await client.replies()
        assert await PatientClient(client.node).ask(("GET", "a")) == [b"1"]

    asyncio.run(scenario())


@pytest.mark.parametrize(("has_left", "fails"), [(True, True), (True, False), (False, True)])
@pytest.mark.parametrize("target", ["/key/copy", "/key/copy?pretty"])
def test_an_abandoned_http_pipeline_ends_at_a_failure(target: str, has_left: bool, fails: bool) -> None:
    async def scenario() -> None:
        node = ServedNode(has_tokens=False)
        await write(node, commands.put([(b"source", b"1")]))
        ours, theirs = socket.socketpair()
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(node.http_port, theirs)
        reader, writer = await asyncio.open_connection(sock=ours)
        node.messages.clear()
        node.is_paused, node.refusal = True, Unavailable("no leader") if fails else None
        delete = encode_request("DELETE /key/source", {"Connection": "close"}, b"")
        writer.write(encode_request(f"PUT {target}", {}, b"1") + delete)
        await until(lambda: node.messages)
        if has_left:
            writer.write_eof()
        node.is_paused, node.refusal = False, None
        node.release()
        received = await reader.read()
        writer.close()
        transport.close()
        assert received.startswith(b"HTTP/1.1 503" if fails else b"HTTP/1.1 200")
        assert (await node.read(b"source", level=STALE)).value == (b"1" if has_left and fails else None)

    asyncio.run(scenario())


# The time.


@pytest.mark.sources
@pytest.mark.parametrize(
    "lines", ["SET a 1 EXAT 100", "SET a 1 XX GET PXAT 100000", "MULTI; SET a 1 EXAT 100; EXEC", "EXPIREAT a 100"]
)
def test_a_wait_does_not_postpone_an_absolute_expiry(monkeypatch: pytest.MonkeyPatch, lines: str) -> None:
    clock = Mock(return_value=10_000)
    monkeypatch.setattr("vaultdb.api.resp.commands.strings.wall_ms", clock)
    monkeypatch.setattr(attempt, "wall_ms", clock)
    monkeypatch.setattr(attempt, "monotonic_ns", lambda: clock() * 1_000_000)

    async def scenario() -> None:
        client = PatientClient()
        await client.ask(("SET", "a", 0))
        async with delayed(client, b"a", *map(str.split, lines.split(";"))):
            clock.return_value = 30_000
        await client.replies()
        assert await client.ask(("TTL", "a")) == [70]

    asyncio.run(scenario())


@pytest.mark.parametrize("is_copied", [False, True])
def test_a_set_that_expires_while_it_waits_succeeds(monkeypatch: pytest.MonkeyPatch, is_copied: bool) -> None:
    """A refusal beside it shortens the list of commands. The gateway may also repeat a write from a copy of that."""
    clock = Mock(return_value=10_000)
    monkeypatch.setattr("vaultdb.api.resp.commands.strings.wall_ms", clock)

    async def scenario(node: ServedNode) -> None:
        await node.create("desk", write=["a"])
        await write(node, (commands.PUT, [limits.LISTENERS_KEY, b""], 60_000, 0))
        client, propose = await node.redis("desk", PatientClient), node.propose
        node.redis_port.notifier.refresh()
        await until(lambda: node.redis_port.notifier.is_on)
        if is_copied:
            node.propose = lambda proposed, *rest, **options: propose([*proposed], *rest, **options)
        async with delayed(client, b"a", ("SET", "forbidden", 1), ("SET", "a", 1, "EXAT", 20)):
            clock.return_value = 30_000
        await turns()
        assert not client.protocol.dispatcher.is_busy
        assert (await client.replies())[1] == b"OK"
        assert is_copied or (await node.read(b"a", level=STALE)).value is None

    with_ports(scenario)


@pytest.mark.parametrize("line", ["me NX PXAT 20000", "me EXAT 20", "me GET EXAT 20", '{"a":"b"} EXAT 20'])
def test_a_retry_with_an_absolute_expiry_gets_the_first_reply(monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    monkeypatch.setattr("vaultdb.api.resp.commands.strings.wall_ms", clock := Mock())

    async def scenario() -> None:
        client, request = PatientClient(), f"VAULT.IDEMPOTENT id SET lock {line}".split()
        for clock.return_value in (10_000, 11_000, 30_000):
            assert await client.ask(request, ("TTL", "lock")) == [None if "GET" in line else b"OK", 10]
        assert "different command" in (await client.ask((*request[:-1], 40_000)))[0]

    asyncio.run(scenario())


# Overdue keys.


async def defer_expiry(node: LoopNode, key: bytes) -> Hold:
    """Hold a key that expires within 100 ms, fail a commit, and let that time pass."""
    hold, keys = Hold(node), [key, b"gone"]
    await hold.acquire(keys, [], 5, is_long=False)
    failing = commands.txn([hold.comparison, *[commands.compare_revision(one, 1) for one in keys]], [])
    hold.update(await write(node, failing), [key])
    node.backends.clock_ms += 100
    return hold


@pytest.mark.parametrize("version", [9, NEWEST.commands])
def test_a_released_hold_defers_nothing(version: int) -> None:
    async def scenario() -> None:
        client = PatientClient()
        client.node.backends.in_use = NEWEST._replace(commands=version)
        await client.ask(("SET", "hits", 100, "PX", 100))
        hold = await defer_expiry(client.node, b"hits")
        assert await client.ask(("SET", "other", 1), ("GET", "hits")) == [b"OK", b"100"]
        hold.release()
        await until(lambda: not client.node.gate.holds)
        assert await client.ask(("SET", "other", 1), ("GET", "hits")) == [b"OK", None]

    asyncio.run(scenario())


@pytest.mark.parametrize("is_held", [False, True])
def test_a_write_does_not_find_its_work_done_in_an_overdue_key(is_held: bool) -> None:
    async def scenario() -> None:
        client = PatientClient()
        node = client.node
        await client.ask(("SADD", "seen", 1), ("PEXPIRE", "seen", 100))
        index = node.backends.applied_index
        assert (await client.ask(("SADD", "seen", 1)), node.backends.applied_index) == ([0], index)
        hold = await defer_expiry(node, b"seen")
        if not is_held:
            node.gate.close()
        client.send(("SADD", "seen", 1))
        if is_held:
            await client.settle()
            assert await PatientClient(node).ask(("EXISTS", "seen")) == [1]
            hold.release()
        assert await client.replies() == [1]
        assert await client.ask(("TTL", "seen")) == [-1]

    asyncio.run(scenario())


# The token.


@pytest.mark.parametrize("lines", ["SET a 1", "HSET a f 1", "MULTI; SET a 1; EXEC"])
def test_a_delayed_write_of_a_revoked_token_is_refused(lines: str) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("desk")
        client = await node.redis("desk", PatientClient)
        async with delayed(client, b"a", *map(str.split, lines.split(";"))):
            await node.root.revoke_token("desk")
        assert (await client.replies())[-1].startswith("-NOAUTH")
        assert (await node.read(b"a", level=STALE)).value is None

    with_ports(scenario)


@pytest.mark.parametrize(("prefix", "status", "value"), [("a", 200, b"1"), ("b", 401, None)])
def test_a_delayed_write_needs_the_new_rights_of_its_role(prefix: str, status: int, value: bytes | None) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.root.set_role("trader", RoleSpec(write=[""]))
        await node.create("desk", role="trader")
        async with held(node, b"a"):
            reply = asyncio.ensure_future(node.ask("PUT /key/a", node.secrets["desk"], b"1"))
            await until(lambda: "desk" in node.authors)
            await node.root.set_role("trader", RoleSpec(write=[prefix]))
        assert ((await reply).status, (await node.read(b"a", level=STALE)).value) == (status, value)

    with_ports(scenario)


@pytest.mark.parametrize("target", ["/key/a", "/keys", "/keys?count=true", "/key/a?revision=1", "/history?prefix=a"])
def test_a_read_that_ends_after_the_revocation_is_refused(target: str) -> None:
    async def scenario(node: ServedNode) -> None:
        await write(node, commands.put([(b"a", b"1")]))
        await node.create("desk")
        assert (await node.ask(f"GET {target}", node.secrets["desk"])).status == 200
        answers: list[Any] = []
        deliver, node.backends.send_from_storage = node.backends.send_from_storage, answers.append
        reply = asyncio.ensure_future(node.ask(f"GET {target}", node.secrets["desk"]))
        await until(lambda: answers)
        node.backends.send_from_storage = deliver
        await node.root.revoke_token("desk")
        for answer in answers:
            deliver(answer)
        assert (await reply).status == 401

    with_ports(scenario)


def test_a_revoked_token_gets_nothing_from_the_cache() -> None:
    async def scenario(node: ServedNode) -> None:
        node.read_cached = lambda keys, _: ReadValues([(b"1", 1)], 1, 1) if [*keys] == [b"a"] else None
        await node.create("desk")
        redis, http = await node.redis("desk", PatientClient), node.http("desk")
        for _ in range(2):
            assert (await redis.ask(("GET", "a")), await http.ask("GET", "/key/a")) == ([b"1"], (200, {"a": "1"}))
        await node.root.revoke_token("desk")
        assert (await http.ask("GET", "/key/a"))[0] == 401
        assert (await redis.ask(("GET", "a")))[0].startswith("-NOAUTH")

    with_ports(scenario)


def test_a_token_that_is_revoked_before_the_body_arrives_is_refused() -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("admin", may=["members"])
        http = node.http("admin")
        request = encode_request("PUT /log-level", http.headers, b'{"level": "debug"}')
        http.send(request[:-1])
        await turns()
        await node.root.revoke_token("admin")
        assert (await http.exchange(request[-1:])).status == 401

    with_ports(scenario)


def test_a_long_request_of_a_revoked_token_is_stopped(stalls: Stalls) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("desk")
        client = await node.redis("desk", PatientClient)
        client.send(("SADD", "slow", 1))
        await until(lambda: stalls.running)
        await node.root.revoke_token("desk")
        assert (await client.replies())[0].startswith("-NOAUTH")
        await until(lambda: not (stalls.running or node.gate.holds))

    with_ports(scenario)


@pytest.mark.parametrize("error", [None, Unknown("timed out")])
def test_a_large_commit_proposes_no_piece_without_a_recheck(error: Any) -> None:
    propose, recheck = Mock(), Mock()
    large = commands.txn([], [commands.op_put(b"a", b"1")], large=True)
    PieceSender(propose, [large], Mock(), None, recheck).send_next()
    propose.call_args.args[1]([error])
    assert propose.call_count == 1
    recheck.call_args.args[0]()
    assert propose.call_count == 2


def test_a_large_commit_is_given_up_between_its_pieces() -> None:
    async def scenario() -> None:
        node, tokens = LoopNode(), FixedTokens()
        desk = AuthorizedNode(node, Principal(AccessToken("desk", "", ALL_RIGHTS, 0, 0)), tokens)
        outcomes = write_all(desk, [commands.txn([], [commands.op_put(b"a", b"1")], large=True)])
        tokens.is_valid = False
        assert [*map(type, await outcomes)] == [Unauthorized]
        assert (await node.read(b"a", level=STALE)).value is None

    asyncio.run(scenario())


# The states.


@pytest.mark.sources
def test_an_illegal_transition_raises_and_changes_nothing() -> None:
    outcomes: list[Any] = []
    one = attempt.TxnAttempt(Mock(calls=[]), outcomes.append)
    with pytest.raises(BrokenInvariant, match='"reading" cannot handle the event "its commit is ready"'):
        one.begin_commit()
    assert one.state == attempt.READING
    one.finish(attempt.TxnResult([]))
    with pytest.raises(BrokenInvariant):
        one.finish(Busy("too late"))
    assert outcomes == [attempt.TxnResult([])]
