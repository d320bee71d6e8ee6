"""The in-memory node with two loopback ports, so that the command line and Redis clients reach it too."""

from __future__ import annotations

import asyncio
import socket
from typing import cast

from vaultdb.api.node.node import Node
from vaultdb.api.resp.messages import Messages
from vaultdb.api.resp.protocol import Connections
from vaultdb.api.resp.session import Identity
from vaultdb.testing import MemoryNode

HOST = "127.0.0.1"


class ListeningNode(MemoryNode):
    def __init__(self, *, history_revisions: int, start_ms: int, announces_native_port: bool) -> None:
        """Unless the node announces its native port, the Python client uses only HTTP."""
        super().__init__(history_revisions=history_revisions)
        self._consensus.clock_ms = start_ms
        self._listeners = [socket.create_server((HOST, 0)) for _ in range(2)]
        self.http_port, self.native_port = (listener.getsockname()[1] for listener in self._listeners)
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result()
        self._consensus.member |= {"host": HOST, "http_port": self.http_port}
        if announces_native_port:
            self._consensus.member["native_port"] = self.native_port

    async def _listen(self) -> None:
        messages = Messages(self._api.revision, self._api.changes)
        self._redis = Connections(cast(Node, self._api), messages, Identity("node0", "model", "0", 0, 1), 100, 600_000)
        messages.on_change = lambda: None  # Storing the number of subscribers would add revisions at random moments.
        self._servers = [
            await self._loop.create_server(self._connections, sock=self._listeners[0]),
            await self._loop.create_server(self._redis, sock=self._listeners[1]),
        ]

    async def _end(self) -> None:
        for server in self._servers:
            server.close()
        self._redis.leave()
        self._redis.hang_up()
        await self._redis.ended()
        self._redis.messages.close()
        self._redis.transactions.scripts.close()
        await super()._end()
