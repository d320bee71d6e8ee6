"""An in-memory node behind the real HTTP server, and a client that sends it raw requests without a socket."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import NamedTuple, cast
from wsgiref.types import WSGIApplication

import httptools

from tests.api.auth.test_access import AuthNode
from tests.api.conversation import MemoryConnection, MemoryTransport, turns
from tests.processes import PATIENCE_S
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.model.node import Node
from vaultdb.config import ApiSettings
from vaultdb.runtime.clock import monotonic_ns


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


def encode_request(line: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> bytes:
    """`line` is the method and the target, such as "GET /status"."""
    fields = {"Host": "localhost", **(headers or {})}
    if "Transfer-Encoding" in fields:
        body = (b"%x\r\n%b\r\n" % (len(body), body) if body else b"") + b"0\r\n\r\n"
    elif body:
        fields.setdefault("Content-Length", str(len(body)))
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"{line} HTTP/1.1\r\n{head}\r\n".encode() + body


class _ParsingTransport(MemoryTransport):
    def __init__(self) -> None:
        super().__init__()
        self.replies: asyncio.Queue[Reply] = asyncio.Queue()
        self._parser = httptools.HttpResponseParser(self)
        self._headers: dict[str, str] = {}

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._parser.feed_data(data)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode()] = value.decode()

    def on_body(self, data: bytes) -> None:
        self.received += data

    def on_message_complete(self) -> None:
        if (status := self._parser.get_status_code()) != 100:
            self.replies.put_nowait(Reply(status, self._headers, self.received))
        self._headers, self.received = {}, b""


class ServedNode(AuthNode):
    def __init__(self, app: WSGIApplication, kind: type[HttpHandler] = HttpHandler, *, has_tokens: bool) -> None:
        super().__init__()
        self.counters = ApiCounters()
        handler = kind(cast(Node, self), app, self.counters, self.authenticator if has_tokens else None)
        self._connections = handler.connections(ApiSettings(body_timeout_ms=600_000, idle_timeout_ms=600_000))
        self._idle: list[_ParsingTransport] = []

    async def exchange(self, *parts: bytes) -> Reply:
        """Send the parts of one request separately, and return the reply. An idle connection is reused."""
        self.confirmed_ns = monotonic_ns()
        client = self._idle.pop() if self._idle else _ParsingTransport()
        if client.connection is None:
            MemoryConnection(self._connections.handle, client=client, connections=self._connections)
        for part in parts:
            client.connection.data_received(part)
            await turns()
        reply = await asyncio.wait_for(client.replies.get(), PATIENCE_S)
        if client.is_closed or reply.headers.get("connection") == "close":
            client.connection.connection_lost(None)
        else:
            self._idle.append(client)
        return reply

    async def ask(self, line: str, token: str = "", body: bytes = b"", **headers: str) -> Reply:
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return await self.exchange(
            encode_request(line, fields | ({"Authorization": f"Bearer {token}"} if token else {}), body)
        )
