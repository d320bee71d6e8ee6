"""One HTTP connection of a node, with its client in memory."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable
from typing import Any, Self

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.protocol.responses import HttpAnswer
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.config import ApiSettings

_LONG_MS = 600_000
READ_BYTES = 200_000
"""The approximate number of bytes that a connection receives at once."""


class MemoryTransport(asyncio.Transport):
    """An in-memory transport that acts as the client. It collects the server's output in `received`."""

    def __init__(self) -> None:
        super().__init__()
        self.received = b""
        self.is_closed = False
        """Whether the server has closed or half-closed the connection."""
        self.is_read = True
        self.ended = asyncio.Event()
        self.socket: Any = _Socket(self)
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
        return [int(part[:3]) for part in self.received.split(b"HTTP/1.1 ")[1:]]


class _Socket:
    """The part of a socket that http.client needs."""

    def __init__(self, client: MemoryTransport) -> None:
        self.sent = b""
        self._client = client

    def sendall(self, data: bytes) -> None:
        self.sent += data

    def makefile(self, _mode: str) -> io.BytesIO:
        return io.BytesIO(self._client.received)

    def close(self) -> None: ...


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


async def turns() -> None:
    """Let the event loop run everything that is ready."""
    for _ in range(10):
        await asyncio.sleep(0)
