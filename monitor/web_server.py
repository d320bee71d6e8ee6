"""Adapts the uvicorn web server for the monitor. It uses TLS if certificates are configured."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Generator

import uvicorn

from vaultdb.net.certificates import ServerCertificates
from vaultdb.net.tls_listener import TlsListener


class WebServer(uvicorn.Server):
    """A uvicorn server that accepts TLS connections through VaultDB's own TlsListener. It installs no signal handlers,
    because the process's link to its supervisor handles signals.
    """

    def __init__(
        self, config: uvicorn.Config, certificates: ServerCertificates | None, plaintext_reply: Callable[[], bytes]
    ) -> None:
        """TLS is off if `certificates` is None. `plaintext_reply` returns the response for a client that sends plain
        HTTP to the TLS port.
        """
        super().__init__(config)
        self.certificates = certificates
        self.tls_listeners: list[TlsListener] = []
        self._plaintext_reply = plaintext_reply

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        if self.certificates is None:
            await super().startup(sockets)
            return
        await super().startup([])
        for listener in sockets or ():
            self.tls_listeners.append(
                TlsListener(listener, self.certificates, self.new_connection, self._plaintext_reply)
            )

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        for tls_listener in self.tls_listeners:
            tls_listener.close()
        await super().shutdown(sockets)
        for tls_listener in self.tls_listeners:
            await tls_listener.shutdown()

    def new_connection(self) -> asyncio.Protocol:
        protocol: asyncio.Protocol = self.config.http_protocol_class(  # type: ignore[call-arg]
            config=self.config, server_state=self.server_state, app_state=self.lifespan.state
        )
        return protocol
