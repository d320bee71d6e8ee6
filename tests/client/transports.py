"""Helpers that force a client onto one protocol or transport."""

from __future__ import annotations

from typing import Any

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client._batching.async_batcher import AsyncBatcher
from vaultdb.client._batching.blocking_batcher import BlockingBatcher
from vaultdb.client._core.requests import ListMembers, MemberList, NodeReply, Request, WriteId
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._core.sending.ports import NotConnected, must_be_http
from vaultdb.client._transport.async_connections import AsyncConnection, AsyncConnectionPool, pool_of
from vaultdb.client._transport.blocking_connections import BlockingConnection, BlockingConnectionPool


class NativeOnlyPool(BlockingConnectionPool):
    """Never falls back to HTTP: a call opens a native connection if none is free."""

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        assert port.cluster or must_be_http(request)
        return super().send(port, request, write_id, timeout_s)

    def _acquire(self, port: NodePort) -> BlockingConnection | None:
        return super()._acquire(port) or self._connect(port, PATIENCE_S)


class AsyncNativeOnlyPool(AsyncConnectionPool):
    """The asyncio version of NativeOnlyPool."""

    async def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        assert port.cluster or must_be_http(request)
        try:
            return await super().send(port, request, write_id, timeout_s)
        except NotConnected:
            await self.line(port, request)
        return await super().send(port, request, write_id, timeout_s)

    async def line(self, port: NodePort, request: Request) -> AsyncConnection:
        """Open a connection, and add it to the pool for this kind of request."""
        state = self._loops.get()
        line = await self._connect(port, state.loop.time() + PATIENCE_S)
        state.native.setdefault((port, pool_of(request)), []).append(line)
        return line


def know_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """Discover the native ports now, and mark them as open, so that the first call uses them."""
    nodes = client._calls.executor.nodes
    pool = BlockingConnectionPool(client._connection_args[1], client._calls.executor.ports._login)
    members = pool.send(nodes.all[0].http, ListMembers(), None, PATIENCE_S).result
    assert isinstance(members, MemberList)
    nodes.update(members)
    for node in nodes.all:
        assert node.native is not None
        node.native.opened()


def know_no_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """Disable discovery, so that every call uses HTTP."""
    client._calls.executor._next_discovery_ns = 1 << 62


def use_transport(client: Client[bytes] | AsyncClient[bytes], transport: Any, *, joint_puts: bool = False) -> Any:
    """Replace the client's transport, and return its new batcher."""
    kind: Any = AsyncBatcher if isinstance(client, AsyncClient) else BlockingBatcher
    client._transport = transport
    client._batcher = kind(client._calls.executor, transport, joint_puts=joint_puts)
    return client._batcher


def second_client(client: Any) -> Client[bytes]:
    """Return a second client for the same node."""
    (node,) = client._calls.executor.nodes.all
    return Client(node.name)
