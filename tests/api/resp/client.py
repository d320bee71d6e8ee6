"""Clients of the Redis port of an in-memory node, without sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from tests.api.conversation import MemoryTransport, turns, until
from tests.api.node import LoopNode
from tests.api.resp.wire import Request, encoded, replies_of
from vaultdb.api.resp.connection import RedisConnection, RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity, RedisSession

IDENTITY = RedisServerIdentity("node0", "local", "1.2.3", "db0", 13000, 5)


def connections_of(
    node: LoopNode, connections_max: int = 10, name: str = IDENTITY.name, **options: Any
) -> RedisConnections:
    broker = PubSubBroker(node.revision, node.changes)
    return RedisConnections(node, broker, IDENTITY._replace(name=name), connections_max, 1_000, **options)


def scenario(run: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(run())  # type: ignore[arg-type]


class Client:
    """A client's connection to an in-memory node, without a socket."""

    def __init__(self, node: LoopNode | None = None, connections: RedisConnections | None = None) -> None:
        """`connections` lets several clients share the state of one port."""
        self.node = node or (connections.node if connections else LoopNode())
        self.connections = connections or connections_of(self.node)
        self.client = MemoryTransport()
        self.protocol: RedisConnection = self.connections()
        self.protocol.connection_made(self.client)

    @property
    def session(self) -> RedisSession:
        return self.protocol.dispatcher.session

    def send(self, *requests: Request) -> None:
        """Send all requests in one packet."""
        self.client.received = b""
        self.protocol.data_received(b"".join(encoded(*request) for request in requests))

    async def replies(self) -> list[Any]:
        """Return the replies that have arrived once the event loop is idle."""
        await self.settle()
        return replies_of(self.client.received)

    async def ask(self, *requests: Request) -> list[Any]:
        self.send(*requests)
        return await self.replies()

    async def settle(self) -> None:
        """Run the event loop until all commands are answered, or wait for something other than the backends."""
        while True:
            count = self.node.backends.messages_received
            await turns()
            if not self.protocol.dispatcher.is_busy or self.node.backends.messages_received == count:
                return


class PatientClient(Client):
    """A client that waits for all its replies, however long they take."""

    async def replies(self) -> list[Any]:
        await until(lambda: not self.protocol.dispatcher.is_busy and not self.protocol._unparsed)
        return replies_of(self.client.received)
