"""Transports for the clients of tests, such as native ports alone."""

from __future__ import annotations

from typing import Any

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client._batching.async_batcher import AsyncBatcher
from vaultdb.client._batching.blocking_batcher import BlockingBatcher
from vaultdb.client._core.nodes import NodePort
from vaultdb.client._core.ports import NotConnected, must_be_http
from vaultdb.client._core.requests import ListMembers, MemberList, NodeReply, Request, WriteId
from vaultdb.client._transport.async_connections import AsyncConnection, AsyncConnectionPool, pool_of
from vaultdb.client._transport.blocking_connections import BlockingConnection, BlockingConnectionPool


class Natively(BlockingConnectionPool):
    """Nothing goes another way than over native ports: a call waits for a connection where none is free."""

    def send(self, port: NodePort, request: Request, name: WriteId | None, timeout_s: float) -> NodeReply:
        assert port.cluster or must_be_http(request)
        return super().send(port, request, name, timeout_s)

    def _acquire(self, port: NodePort) -> BlockingConnection | None:
        return super()._acquire(port) or self._connect(port, PATIENCE_S)


class AsyncNatively(AsyncConnectionPool):
    """The same in an event loop."""

    async def send(self, port: NodePort, request: Request, name: WriteId | None, timeout_s: float) -> NodeReply:
        assert port.cluster or must_be_http(request)
        try:
            return await super().send(port, request, name, timeout_s)
        except NotConnected:
            await self.line(port, request)
        return await super().send(port, request, name, timeout_s)

    async def line(self, port: NodePort, request: Request) -> AsyncConnection:
        """A new one for calls of this kind."""
        mine = self._loops.get()
        line = await self._connect(port, mine.loop.time() + PATIENCE_S)
        mine.native.setdefault((port, pool_of(request)), []).append(line)
        return line


def know_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """From the first call on, and as if connections to them stood."""
    nodes = client._calls.core.nodes
    asking = BlockingConnectionPool(login=client._calls.core.ports._login)
    members = asking.send(nodes.all[0].http, ListMembers(), None, PATIENCE_S).result
    assert isinstance(members, MemberList)
    nodes.update(members)
    for node in nodes.all:
        assert node.native is not None
        node.native.opened()


def know_no_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """So everything goes over HTTP."""
    client._calls.core._next_discovery_ns = 1 << 62


def carry(client: Client[bytes] | AsyncClient[bytes], transport: Any, *, joint_puts: bool = False) -> Any:
    """Let the client's requests go over this transport. Returns the gathering of its calls."""
    kind: Any = AsyncBatcher if isinstance(client, AsyncClient) else BlockingBatcher
    client._transport = transport
    client._batcher = kind(client._calls.core, transport, joint_puts=joint_puts)
    return client._batcher


def beside(client: Any) -> Client[bytes]:
    """Another client of the same node."""
    (node,) = client._calls.core.nodes.all
    return Client(node.name)
