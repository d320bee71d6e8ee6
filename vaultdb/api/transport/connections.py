"""Tracks the open connections of a server, for their deadlines and for a graceful shutdown. HTTP and Redis share it."""

from __future__ import annotations

import asyncio
import select
from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

SHUTDOWN_GRACE_MS = 200
"""How long idle connections stay open when the server stops. If they were closed at once, requests that are already on
the network would be lost, and their clients could not know whether they were executed.
"""


def has_hung_up(transport: asyncio.BaseTransport) -> bool:
    """Return whether the client has ended its input. A transport does not report that while reading is paused."""
    socket = transport.get_extra_info("socket")
    if socket is None or not hasattr(select, "POLLRDHUP"):
        return False
    poll = select.poll()
    poll.register(socket.fileno(), select.POLLRDHUP)
    return bool(poll.poll(0))


class ClientConnection(Protocol):
    transport: asyncio.Transport
    deadline_ns: int

    def on_deadline(self) -> None:
        """Called when `deadline_ns` has passed."""

    def begin_shutdown(self) -> None:
        """Called when the server begins to stop."""


C = TypeVar("C", bound=ClientConnection)


class ConnectionSet(Generic[C]):
    """All connections of one protocol. No connection has a timer of its own: `sweep` must be called several times a
    second.
    """

    def __init__(self, connections_max: int, timeout_ms: int) -> None:
        """`timeout_ms` limits both the time to receive a complete request and the time for a client to read its
        response.
        """
        self.configured_max = connections_max
        self.files_available: Callable[[], int] | None = None
        """Returns how many connections the limit on open files currently allows. It is None if that limit is ample."""
        self.timeout_ms = timeout_ms
        self.open: set[C] = set()
        self.is_stopping = False
        """Whether the server is stopping. Each connection is then closed after its newest request."""
        self._all_closed = asyncio.Event()

    def __call__(self) -> C:
        """Create a connection, as asyncio's protocol factory."""
        raise NotImplementedError  # If only subclasses had this method, mypyc would give them another memory layout.

    @property
    def connections_max(self) -> int:
        available = self.files_available
        return self.configured_max if available is None else max(0, min(self.configured_max, available()))

    @connections_max.setter
    def connections_max(self, count: int) -> None:
        self.configured_max = count

    def deadline_ns(self) -> int:
        return monotonic_ns() + self.timeout_ms * NS_PER_MS

    def sweep(self, now_ns: int) -> None:
        """Call `on_deadline` for every connection whose deadline has passed."""
        for connection in [connection for connection in self.open if now_ns >= connection.deadline_ns]:
            connection.on_deadline()

    def begin_shutdown(self) -> None:
        """Begin a graceful shutdown: requests that have arrived are still answered, and then their connections are
        closed.
        """
        self.is_stopping = True
        for connection in list(self.open):
            connection.begin_shutdown()

    async def wait_closed(self) -> None:
        """Wait until all connections are closed. Call `begin_shutdown` first."""
        if self.open:
            self._all_closed.clear()
            await self._all_closed.wait()

    def remove(self, connection: C) -> None:
        self.open.discard(connection)
        if self.is_stopping and not self.open:
            self._all_closed.set()

    def abort_all(self) -> None:
        """Abort all connections immediately, without sending pending responses."""
        for connection in list(self.open):
            connection.transport.abort()
