"""Transports for the clients of tests, such as native ports alone."""

from __future__ import annotations

from typing import Any

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client.async_connections import AsyncConnections, kind_of
from vaultdb.client.async_connections import Connection as AsyncConnection
from vaultdb.client.blocking_connections import BlockingConnections, Connection
from vaultdb.client.gathering_async import AsyncGathering
from vaultdb.client.gathering_blocking import BlockingGathering
from vaultdb.client.nodes import Port
from vaultdb.client.ports import NotConnected, must_be_http
from vaultdb.client.requests import Answer, Members, Name, Request, WhoServes


class Natively(BlockingConnections):
    """Nothing goes another way than over native ports: a call waits for a connection where none is free."""

    def ask(self, port: Port, request: Request, name: Name | None, timeout_s: float) -> Answer:
        assert port.cluster or must_be_http(request)
        return super().ask(port, request, name, timeout_s)

    def _take(self, port: Port) -> Connection | None:
        return super()._take(port) or self._connect(port, PATIENCE_S)


class AsyncNatively(AsyncConnections):
    """The same in an event loop."""

    async def ask(self, port: Port, request: Request, name: Name | None, timeout_s: float) -> Answer:
        assert port.cluster or must_be_http(request)
        try:
            return await super().ask(port, request, name, timeout_s)
        except NotConnected:
            await self.line(port, request)
        return await super().ask(port, request, name, timeout_s)

    async def line(self, port: Port, request: Request) -> AsyncConnection:
        """A new one for calls of this kind."""
        mine = self._loops.here()
        line = await self._connect(port, mine.loop.time() + PATIENCE_S)
        mine.lines.setdefault((port, kind_of(request)), []).append(line)
        return line


def know_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """From the first call on, and as if connections to them stood."""
    nodes = client._calls.core.nodes
    asking = BlockingConnections(login=client._calls.core.ports._login)
    members = asking.ask(nodes.all[0].http, WhoServes(), None, PATIENCE_S).told
    assert isinstance(members, Members)
    nodes.learn(members)
    for node in nodes.all:
        assert node.native is not None
        node.native.opened()


def know_no_ports(client: Client[bytes] | AsyncClient[bytes]) -> None:
    """So everything goes over HTTP."""
    client._calls.core._members_until_ns = 1 << 62


def carry(client: Client[bytes] | AsyncClient[bytes], transport: Any, *, joint_puts: bool = False) -> Any:
    """Let the client's requests go over this transport. Returns the gathering of its calls."""
    kind: Any = AsyncGathering if isinstance(client, AsyncClient) else BlockingGathering
    client._transport = transport
    client._gathering = kind(client._calls.core, transport, joint_puts=joint_puts)
    return client._gathering


def beside(client: Any) -> Client[bytes]:
    """Another client of the same node."""
    (node,) = client._calls.core.nodes.all
    return Client(node.name)
