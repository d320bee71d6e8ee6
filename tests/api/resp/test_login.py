"""Connections to a node that requires a token, before and after they log in."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from tests.api.node import LoopNode
from tests.api.resp.client import Client, connections_of
from tests.api.resp.wire import encoded, replies_of
from tests.api.served_node import ROOT, ServedNode
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.model.token_requests import TokenSpec, parse
from vaultdb.runtime.clock import monotonic_ns

_LATER_NS = 10**10


def connected(scenario: Callable[[Client], Awaitable[None]]) -> None:
    async def run() -> None:
        connections = connections_of(LoopNode())
        connections.authenticator = ServedNode().authenticator
        await scenario(Client(connections=connections))

    asyncio.run(run())


async def ask(connection: Client, data: bytes, answer: bytes) -> None:
    connection.client.received = b""
    connection.protocol.data_received(data)
    async with asyncio.timeout(PATIENCE_S):
        while answer not in connection.client.received:
            await asyncio.sleep(0)


def test_a_client_that_does_not_log_in_times_out() -> None:
    """Promise: unauthenticated connections cannot use up the connection limit. Planted bug: each refused command
    restarts the deadline.
    """

    async def scenario(connection: Client) -> None:
        begun = connection.protocol.deadline_ns
        await ask(connection, encoded("PING"), b"-NOAUTH")
        assert connection.protocol.deadline_ns == begun
        connection.connections.sweep(monotonic_ns() + _LATER_NS)
        assert b"the client did not authenticate within 1000 ms" in connection.client.received
        assert connection.client.is_closed

    connected(scenario)


def test_a_client_that_has_logged_in_may_be_idle() -> None:
    async def scenario(connection: Client) -> None:
        await ask(connection, encoded("AUTH", ROOT), b"+OK")
        connection.connections.sweep(monotonic_ns() + _LATER_NS)
        assert not connection.client.is_closed

    connected(scenario)


def test_a_large_command_needs_a_token_first() -> None:
    """Promise: unauthenticated clients cannot fill the node's memory."""
    large = encoded("SET", "a", "x" * (2 * limits.REDIS_UNAUTHENTICATED_BYTES_MAX))

    async def refused(connection: Client) -> None:
        await ask(connection, large[:-100], b"unauthenticated bulk length")
        assert connection.client.is_closed

    async def taken(connection: Client) -> None:
        await ask(connection, encoded("AUTH", ROOT) + large[:-100], b"+OK")
        await ask(connection, large[-100:] + encoded("PING"), b"+PONG")

    connected(refused)
    connected(taken)


def as_desk(rights: str, scenario: Callable[[Client, LoopNode], Awaitable[None]]) -> None:
    """Run `scenario` on a connection that is logged in with a token that has these rights."""

    async def run() -> None:
        node = ServedNode()
        created = await node.root.create_token(parse(TokenSpec, b'{"name": "desk", %s}' % rights.encode()))
        connections = connections_of(node)
        connections.authenticator = node.authenticator
        connection = Client(connections=connections)
        await ask(connection, encoded("AUTH", created["token"]), b"+OK")
        await scenario(connection, node)

    asyncio.run(run())


def test_in_a_batch_only_the_puts_that_are_forbidden_fail() -> None:
    """Promise: each error names its own key, because a client batches the puts of all its tasks. Planted bug: one
    forbidden put fails all.
    """

    async def scenario(connection: Client, node: LoopNode) -> None:
        puts = [word for key in ("a/1", "b/1", "a/2", "c/1") for word in ("PUT", key, "x")]
        await ask(connection, encoded("VAULT.BATCH", *puts), b"operations[3]")
        (result,) = replies_of(connection.client.received)
        assert [result[0], result[1], result[3]] == [3, 2, 3]
        assert ["b/1" in str(result[2]), "c/1" in str(result[4])] == [True, True]
        assert sorted(node.backends.data.keys() - {limits.TOKENS_KEY}) == [b"a/1", b"a/2"]

    as_desk('"write": ["a/"]', scenario)


def test_of_gets_that_come_together_only_the_forbidden_ones_fail() -> None:
    """Each error names its own key, and appears at the position of its request."""

    async def scenario(connection: Client, _: LoopNode) -> None:
        gets = [encoded("GET", key) for key in ("a/1", "a/2", "b/1", "b/2", "a/3")]
        await ask(connection, b"".join(gets) + encoded("PING"), b"+PONG")
        first, second, third, fourth, fifth, _pong = replies_of(connection.client.received)
        assert (first, second, fifth) == (None, None, None)
        assert ["b/1" in third, "b/2" in fourth] == [True, True]

    as_desk('"read": ["a/"]', scenario)


def test_a_command_that_rewrites_a_key_keeps_its_lease() -> None:
    """Promise: the key still expires with its lease, even if the token may not see the lease's id. Planted bug: the
    lease is hidden from the command too, which then writes the key without one.
    """

    async def scenario(connection: Client, node: LoopNode) -> None:
        await ask(connection, encoded("VAULT.LEASE", "GRANT", "60000"), b"\r\n$")
        ((_, lease),) = replies_of(connection.client.received)
        await ask(connection, encoded("VAULT.PUT", "a/1", "x", "LEASE", lease), b":")
        await ask(connection, encoded("APPEND", "a/1", "y"), b":2\r\n")
        value, *_, bound = node.backends.data[b"a/1"]
        assert (value, bound) == (b"xy", int(lease, 16))

    as_desk('"read": ["a/"], "write": ["a/"]', scenario)
