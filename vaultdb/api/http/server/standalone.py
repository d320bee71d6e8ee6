"""Serves a WSGI application outside a node, with the same connection code. The monitor uses this."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.state import refusal_without_tls
from vaultdb.api.http.server.wsgi import WsgiHandler
from vaultdb.api.transport.listeners import Listeners
from vaultdb.config import ApiSettings
from vaultdb.net.certificates import ServerCertificates
from vaultdb.runtime.clock import monotonic_ns

_SWEEP_INTERVAL_S = 0.2
_STOP_TIMEOUT_S = 1.0


@asynccontextmanager
async def serving(
    handler: WsgiHandler,
    sockets: Sequence[socket.socket],
    settings: ApiSettings,
    certificates: ServerCertificates | None = None,
) -> AsyncIterator[None]:
    """Serve on non-blocking, listening sockets for the duration of the block, with the connection limit and timeouts
    of `settings`. On exit, requests in flight get a second to finish.
    """
    connections = HttpConnections(handler.handle, settings, ApiCounters())
    listeners = Listeners(connections, certificates, refusal_without_tls)

    async def sweep() -> None:
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL_S)
            connections.sweep(monotonic_ns())
            if certificates is not None:
                certificates.sweep(monotonic_ns())

    await listeners.open(sockets)
    sweeper = asyncio.create_task(sweep())
    try:
        yield
    finally:
        await listeners.close()
        connections.begin_shutdown()
        await listeners.abort_handshakes()
        with suppress(TimeoutError):
            await asyncio.wait_for(connections.wait_closed(), _STOP_TIMEOUT_S)
        sweeper.cancel()
        connections.abort_all()
        await handler.drain()
