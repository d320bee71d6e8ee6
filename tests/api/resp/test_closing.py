"""Requests whose client has closed its connection without reading their replies."""

from __future__ import annotations

import asyncio
import socket

import uvloop

from tests.api.conversation import until
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient, connections_of
from tests.api.resp.wire import encoded
from vaultdb import limits


def test_all_requests_that_have_arrived_are_executed(monkeypatch):
    """Promise: that includes those which the node has not read from the socket when its first reply fails."""
    monkeypatch.setattr(limits, "REDIS_READ_AHEAD_BYTES", 1)
    requests = (encoded("RPUSH", "jobs", "x" * 100) + encoded("PUBLISH", "news", "job")) * 30

    async def scenario():
        connections = connections_of(node := LoopNode())
        node.is_paused = True
        async with await asyncio.get_running_loop().create_server(connections, "127.0.0.1", 0) as server:
            with socket.create_connection(server.sockets[0].getsockname()) as producer:
                producer.sendall(requests)
                await until(lambda: node.messages)
                producer.sendall(requests)
            node.is_paused = False
            node.release()
            await until(lambda: not connections.open)
        assert await PatientClient(node, connections).ask(("LLEN", "jobs")) == [60]

    uvloop.run(scenario())


def test_requests_after_quit_are_dropped():
    async def scenario():
        client = PatientClient()
        client.send(("SET", "a", 1), ("QUIT",))
        client.send(("SET", "a", 2))
        client.protocol.connection_lost(None)
        await until(lambda: not client.connections.open)
        assert await PatientClient(client.node).ask(("GET", "a")) == [b"1"]

    asyncio.run(scenario())


def test_nothing_is_popped_or_read_for_a_client_that_has_left():
    async def scenario():
        connections = connections_of(node := LoopNode())
        other = PatientClient(node, connections)
        for requests in [("RPUSH", "jobs", 1), ("PING",), ("BLPOP", "jobs", 0)], [("DBSIZE",), ("GET", "a")]:
            client = PatientClient(node, connections)
            client.send(*requests)
            client.protocol.connection_lost(None)
            await until(lambda: len(connections.open) == 1)
        assert b"$-1" not in client.client.received
        assert await other.ask(("LLEN", "jobs")) == [1]

    asyncio.run(scenario())
