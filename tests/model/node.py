"""The in-memory node with two loopback ports, so that the command line and Redis clients reach it too."""

from __future__ import annotations

import asyncio
import socket
from typing import cast

from vaultdb.api.model.node import Node
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity
from vaultdb.testing import MemoryNode

HOST = "127.0.0.1"
HASH_BYTES_MAX = 40


class ListeningNode(MemoryNode):
    def __init__(self, *, history_revisions: int, start_ms: int, announces_native_port: bool) -> None:
        """The Python client uses only HTTP unless `announces_native_port` is set."""
        super().__init__(history_revisions=history_revisions)
        self._consensus.clock_ms = start_ms
        self._api.hash_bytes_max = HASH_BYTES_MAX
        self._listeners = [socket.create_server((HOST, 0)) for _ in range(2)]
        self.http_port, self.native_port = (listener.getsockname()[1] for listener in self._listeners)
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result()
        self._consensus.member |= {"host": HOST, "http_port": self.http_port}
        if announces_native_port:
            self._consensus.member["native_port"] = self.native_port

    async def _listen(self) -> None:
        messages = PubSubBroker(self._api.revision, self._api.changes)
        self._redis = RedisConnections(
            cast(Node, self._api), messages, RedisServerIdentity("node0", "model", "0", HOST, 0, 1), 100, 600_000
        )
        messages.on_change = lambda: None  # Storing the number of subscribers would add revisions at random moments.
        self._servers = [
            await self._loop.create_server(self._connections, sock=self._listeners[0]),
            await self._loop.create_server(self._redis, sock=self._listeners[1]),
        ]

    async def _shut_down(self) -> None:
        for server in self._servers:
            server.close()
        self._redis.begin_shutdown()
        self._redis.abort_all()
        await self._redis.wait_closed()
        self._redis.broker.close()
        self._redis.blocked_clients.close()
        self._redis.transactions.script_process.close()
        await super()._shut_down()
