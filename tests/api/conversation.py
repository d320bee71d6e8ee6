"""Connections whose client is in memory, an HTTP client that uses them, and ways to let the event loop run."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Self

import httptools

from tests.processes import PATIENCE_S
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.protocol.responses import HttpAnswer
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.config import ApiSettings

_LONG_MS = 600_000


class Reply(NamedTuple):
    """An HTTP response, with header names in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def stable_headers(self) -> dict[str, str]:
        """The headers, except those that depend on the server or the connection."""
        return {n: v for n, v in self.headers.items() if n not in ("date", "connection", "transfer-encoding")}


def encode_request(line: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> bytes:
    """`line` is the method and the target, such as "GET /status"."""
    fields = {"Host": "localhost", **(headers or {})}
    if "Transfer-Encoding" in fields:
        body = (b"%x\r\n%b\r\n" % (len(body), body) if body else b"") + b"0\r\n\r\n"
    elif body:
        fields.setdefault("Content-Length", str(len(body)))
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"{line} HTTP/1.1\r\n{head}\r\n".encode("latin-1") + body


def statuses(received: bytes) -> list[int]:
    return [int(part[:3]) for part in received.split(b"HTTP/1.1 ")[1:]]


class MemoryTransport(asyncio.Transport):
    """An in-memory transport that acts as the client. It collects the server's output in `received`."""

    def __init__(self) -> None:
        super().__init__()
        self.received = b""
        self.is_closed = False
        """Whether the server has closed or half-closed the connection."""
        self.is_read = True
        self.ended = asyncio.Event()
        self.connection: Any = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.received += data

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.close()

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True
        self.ended.set()

    abort = close

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        self.is_read = False

    def resume_reading(self) -> None:
        self.is_read = True

    @property
    def statuses(self) -> list[int]:
        return statuses(self.received)


class SlowTransport(MemoryTransport):
    """A client that reads one write at a time, which makes the server wait."""

    def __init__(self) -> None:
        super().__init__()
        self._writes: asyncio.Queue[bytes] = asyncio.Queue()
        self._is_full = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._writes.put_nowait(bytes(data))
        if not self._is_full:
            self._is_full = True
            self.connection.pause_writing()

    def close(self) -> None:
        super().close()
        self._writes.put_nowait(b"")

    async def take(self) -> bytes:
        """Return the server's next write, or empty bytes if it has closed the connection."""
        if self._is_full and self._writes.empty():
            self._is_full = False
            self.connection.resume_writing()
        return await self._writes.get()


class MemoryConnection:
    """An HTTP connection with an in-memory client. Use it in a running loop; the client disconnects on exit."""

    def __init__(
        self,
        handle: Callable[[HttpRequest], HttpAnswer | None],
        counters: ApiCounters | None = None,
        client: MemoryTransport | None = None,
        connections: HttpConnections | None = None,
    ) -> None:
        """Pass the `connections` of another instance to connect to the same server."""
        settings = ApiSettings(connections_max=100, body_timeout_ms=_LONG_MS, idle_timeout_ms=_LONG_MS)
        self.connections = connections or HttpConnections(handle, settings, counters or ApiCounters())
        self.client = client or MemoryTransport()
        self.connection = self.client.connection = self.connections()
        self.connection.connection_made(self.client)
        self.send = self.connection.data_received

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.connection in self.connections.open:
            self.connection.connection_lost(None)


class _ParsingTransport(MemoryTransport):
    def __init__(self) -> None:
        super().__init__()
        self.replies: asyncio.Queue[Reply] = asyncio.Queue()
        self.is_head = False
        self._parser = httptools.HttpResponseParser(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        super().write(data)
        self._parser.feed_data(data)

    def on_message_begin(self) -> None:
        self._headers: dict[str, str] = {}
        self._body = bytearray()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode().lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        if self.is_head:
            self.on_message_complete()

    def on_body(self, data: bytes) -> None:
        self._body += data

    def on_message_complete(self) -> None:
        if (status := self._parser.get_status_code()) != 100:
            self.replies.put_nowait(Reply(status, self._headers, bytes(self._body)))


class HttpClient(MemoryConnection):
    """A connection that parses the responses. `ask` adds `headers` to its requests."""

    client: _ParsingTransport

    def __init__(self, connections: HttpConnections, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(connections.handle, client=_ParsingTransport(), connections=connections)
        self.headers = headers

    async def exchange(self, *parts: bytes) -> Reply:
        """Send the parts of one request separately, and wait for the response."""
        self.client.is_head = parts[0].startswith(b"HEAD ")
        for part in parts:
            if not self.client.is_closed:
                self.send(part)
                await turns(10)
        return await asyncio.wait_for(self.client.replies.get(), PATIENCE_S)

    async def ask(self, method: str, target: str, body: object = "") -> tuple[int, Any]:
        """Return the status and the JSON of the response, or (0, None) if there is none yet."""
        text = body if isinstance(body, str) else json.dumps(body)
        self.client.received, self.client.replies = b"", asyncio.Queue()
        self.send(encode_request(f"{method} {target}", self.headers, text.encode()))
        await turns()
        if self.client.replies.empty():
            return 0, None
        reply = self.client.replies.get_nowait()
        return reply.status, reply.json


async def turns(count: int = 40) -> None:
    """Let the event loop run everything that is ready."""
    for _ in range(count):
        await asyncio.sleep(0)


async def until(condition: Callable[[], object], pause_s: float = 0.0) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(pause_s)
