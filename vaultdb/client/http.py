"""A small asyncio HTTP/1.1 client for many requests on few kept-alive connections, parsed by httptools.

It serves the demo and the benchmarks, whose own cost must not hide that of the cluster. A connection carries one
request at a time.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from vaultdb.client._core.event_loops import fail
from vaultdb.client._core.nodes import NodeEndpoint
from vaultdb.client._transport.native_format import INCOMPLETE
from vaultdb.client._transport.wires import HttpWire
from vaultdb.errors import Unavailable, Unknown
from vaultdb.net import hosts, tls, tokens
from vaultdb.net.tls import Trust


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    """The names are in lower case."""
    body: bytes


class Connection(HttpWire, asyncio.Protocol):
    """A connection to one node. It is closed after an error, and `request` opens it again."""

    def __init__(
        self, host: str, port: int, *, timeout_s: float = 10.0, trust: Trust | None = None, token: str = ""
    ) -> None:
        super().__init__(NodeEndpoint(host, port, 0).http, tokens.NO_TOKEN)
        self._trust = trust
        self._shown = [f"{name}: {value}" for name, value in tokens.headers(tokens.checked(token)).items()]
        self.address = hosts.with_port(host, port)
        self._place = host, port
        self._timeout_s = timeout_s
        self._transport: asyncio.Transport | None = None
        self._waiter: asyncio.Future[Response] | None = None

    async def request(
        self, method: str, path: str, body: bytes = b"", headers: tuple[tuple[str, str], ...] = ()
    ) -> Response:
        """Send one request and wait for its answer. `path` is percent-encoded already.

        Raises Unavailable when no connection could be made (nothing was sent), Unknown when it broke or the time ran
        out afterwards.
        """
        if self._transport is None or self._transport.is_closing():
            await self._connect()
        assert self._transport is not None
        lines = [f"{method} {path} HTTP/1.1", f"Host: {self.address}", f"Content-Length: {len(body)}"]
        lines += [*self._shown, *(f"{name}: {value}" for name, value in headers)]
        self._waiter = asyncio.get_running_loop().create_future()
        self.begin()
        self._transport.write("\r\n".join([*lines, "", ""]).encode() + body)
        try:
            return await asyncio.wait_for(self._waiter, self._timeout_s)
        except TimeoutError as error:
            self.close()
            raise Unknown(f"{self.address} did not answer within {self._timeout_s} s") from error

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    async def _connect(self) -> None:
        try:
            transport, _ = await asyncio.get_running_loop().create_connection(
                lambda: self, *self._place, ssl=None if self._trust is None else self._trust.context()
            )
        except OSError as error:
            raise Unavailable(f"{self.address} cannot be reached: {tls.reason(error)}") from error
        self._transport = transport

    # Called by asyncio.

    def data_received(self, data: bytes) -> None:
        try:
            self.feed(data)
        except Unknown as error:
            self._fail(f"{self.address}: {error}")
        if self._waiter is not None and not self._waiter.done() and (reply := self.reply()) is not INCOMPLETE:
            status, headers, body = reply
            texts = {name.decode("latin-1"): value.decode("latin-1") for name, value in headers.items()}
            self._waiter.set_result(Response(status, texts, body))

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._fail(f"{self.address} closed the connection{f': {exc}' if exc else ''}")

    def _fail(self, message: str) -> None:
        fail(self._waiter, Unknown(message))
