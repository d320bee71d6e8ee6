"""Sends plain HTTP requests to one node, with asyncio. node_http.py has the same with blocking I/O."""

from __future__ import annotations

import asyncio

from vaultdb.client._transport.async_connections import AsyncConnection
from vaultdb.client._transport.wires import Headers, PlainHttpWire
from vaultdb.client.node_http import BaseNodeHttpClient, Response
from vaultdb.errors import Unavailable, Unknown
from vaultdb.net.tls import Trust

__all__ = ["AsyncNodeHttpClient", "Connection", "Response"]


class AsyncNodeHttpClient(BaseNodeHttpClient):
    """The asyncio version of NodeHttpClient, with the same errors. `timeout_s` includes the time to connect."""

    _connection: AsyncConnection | None = None

    @property
    def is_connected(self) -> bool:
        """Whether the next request would reuse an open connection."""
        return self._connection is not None and self._connection.is_usable

    async def request(
        self, method: str, path: str, body: bytes = b"", headers: Headers = (), *, bytes_max: int | None = None
    ) -> Response:
        """Send a request and return the response, whatever its status. `path` must already be percent-encoded.
        `bytes_max` limits the body of the response.
        """
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        data = self._wire.encode(method, path, body, headers, self.token, bytes_max)
        if not self.is_connected:
            await self._connect()
        assert self._connection is not None
        try:
            return Response.from_raw(await self._connection.request(data, deadline))
        except Unknown as error:
            return self._response_after(error)
        finally:
            if not self._wire.keeps_alive:  # also on cancellation: a late response must not be taken for the next one
                self.close()

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def _connect(self) -> None:
        """Open a new connection. Raises Unavailable."""
        self.close()
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        try:
            self._connection = await AsyncConnection(self._port, self._wire).open(self._trust, deadline)
        except Unavailable as error:  # Untrusted is permanent for Client, but callers of this class try other nodes
            raise Unavailable(str(error)) from error.__cause__


class Connection(AsyncNodeHttpClient, PlainHttpWire, asyncio.Protocol):
    """The former name of AsyncNodeHttpClient, kept for compatibility. As in earlier releases, it is also its own HTTP
    parser and asyncio protocol.
    """

    def __init__(
        self, host: str, port: int, *, timeout_s: float = 10.0, trust: Trust | None = None, token: str = ""
    ) -> None:
        AsyncNodeHttpClient.__init__(self, host, port, timeout_s=timeout_s, trust=trust, token=token)
        PlainHttpWire.__init__(self, self._port)
        self._wire = self

    def data_received(self, data: bytes) -> None:
        if self._connection is not None:
            self._connection.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._connection is not None:
            self._connection.connection_lost(exc)
