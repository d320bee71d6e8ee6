"""What the connections of HTTP and of the Redis protocol have in common: deadlines, limits, and an end."""

from __future__ import annotations

import asyncio
from typing import Generic, Protocol, TypeVar

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

SHUTDOWN_GRACE_MS = 200
"""When the server stops, connections without a request stay open for this long. If they were closed at once, requests
that had just been sent would be lost, and their clients could not tell whether they were carried out.
"""


class ClientConnection(Protocol):
    transport: asyncio.Transport
    deadline_ns: int

    def on_deadline(self) -> None:
        """The deadline has passed."""

    def begin_shutdown(self) -> None:
        """The server stops."""


C = TypeVar("C", bound=ClientConnection)


class ConnectionSet(Generic[C]):
    """All connections of one protocol. No connection has a timer of its own: `sweep` must be called several times a
    second.
    """

    def __init__(self, connections_max: int, timeout_ms: int) -> None:
        """`timeout_ms` is the time for a request to arrive completely, and for a client to take its response."""
        self.connections_max = connections_max
        self.timeout_ms = timeout_ms
        self.open: set[C] = set()
        self.is_stopping = False
        """The server is stopping: the newest request of each connection is its last."""
        self._all_closed = asyncio.Event()

    def deadline_ns(self) -> int:
        return monotonic_ns() + self.timeout_ms * NS_PER_MS

    def sweep(self, now_ns: int) -> None:
        """Handle every connection whose deadline has passed."""
        for connection in [connection for connection in self.open if now_ns >= connection.deadline_ns]:
            connection.on_deadline()

    def begin_shutdown(self) -> None:
        """Stop the server. Requests that have arrived are still answered, and then the connections end."""
        self.is_stopping = True
        for connection in list(self.open):
            connection.begin_shutdown()

    async def wait_closed(self) -> None:
        """Returns when no connection is open any more, after `begin_shutdown`."""
        if self.open:
            self._all_closed.clear()
            await self._all_closed.wait()

    def remove(self, connection: C) -> None:
        self.open.discard(connection)
        if self.is_stopping and not self.open:
            self._all_closed.set()

    def abort_all(self) -> None:
        """Cut off all connections, because the server ends now."""
        for connection in list(self.open):
            connection.transport.abort()
