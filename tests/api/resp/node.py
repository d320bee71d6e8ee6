"""Connections to the Redis port of an in-memory node, without sockets."""

from __future__ import annotations

import asyncio

from tests.api.conversation import MemoryTransport
from tests.api.node import LoopNode
from vaultdb.api.resp.connection import RedisConnection, RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity

IDENTITY = RedisServerIdentity("node0", "local", "1.2.3", "db0", 13000, 5)


async def turns() -> None:
    for _ in range(40):
        await asyncio.sleep(0)


def connections_of(node: LoopNode, connections_max: int = 10, name: str = IDENTITY.name) -> RedisConnections:
    broker = PubSubBroker(node.revision, node.changes)
    return RedisConnections(node, broker, IDENTITY._replace(name=name), connections_max, 1_000)


class Connection:
    """A client's connection to an in-memory node, without a socket."""

    def __init__(self, node: LoopNode | None = None, connections: RedisConnections | None = None) -> None:
        """`connections` lets several clients share the state of one port."""
        self.node = node or (connections.node if connections else LoopNode())
        self.connections = connections or connections_of(self.node)
        self.client = MemoryTransport()
        self.protocol: RedisConnection = self.connections()
        self.protocol.connection_made(self.client)

    async def settle(self) -> None:
        """Run the event loop until all commands are answered, or wait for something other than the backends."""
        while True:
            count = self.node.backends.messages_received
            await turns()
            if not self.protocol.dispatcher.is_busy or self.node.backends.messages_received == count:
                return
