"""The sockets on which a node accepts clients, for all protocols."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Sequence

from vaultdb import limits
from vaultdb.errors import AddressTaken, Fatal, IoFailed
from vaultdb.net import hosts
from vaultdb.net.certificates import ServerCertificates
from vaultdb.net.tls_listener import ProtocolFactory, TlsListener

BACKLOG = 1024
UNSENT_BYTES_MAX = 128 * limits.KIB
"""The maximum number of unsent bytes that the kernel buffers for a connection. With a larger buffer, a slow client
would receive outdated changes for minutes, and might not drain it within the write timeout.
"""
_HAS_UNSENT_BOUND = hasattr(socket, "TCP_NOTSENT_LOWAT")


def bind(
    addresses: list[str], port: int, scheme: str, options: Sequence[hosts.SocketOption] = ()
) -> list[socket.socket]:
    """Return sockets bound to all of these addresses, but not yet listening. Every connection inherits `options`.

    Raises AddressTaken, or IoFailed if none of the addresses exists any more.
    """
    unsent_limit = [(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)] if _HAS_UNSENT_BOUND else []
    endpoints = [place for address in addresses for place in hosts.addresses_of(address, port)]
    try:
        listeners = hosts.listen_at_all(endpoints, None, [*unsent_limit, *options])
    except OSError as error:
        raise bind_error(f"{scheme}://{hosts.with_port(addresses[0], port)}", error) from error
    for listener in listeners:
        listener.setblocking(False)
    return listeners


def bind_error(address: str, error: OSError) -> Fatal:
    """Return the fatal error for an address that cannot be bound."""
    kind = IoFailed if error.errno == errno.EADDRNOTAVAIL else AddressTaken
    return kind(f"cannot listen on {address}: {error.strerror}")


def accept_pending(listener: socket.socket) -> list[socket.socket]:
    """Accept all clients that are waiting at the listener, and close it."""
    clients: list[socket.socket] = []
    with listener, contextlib.suppress(OSError):
        while len(clients) < BACKLOG:
            clients.append(listener.accept()[0])
    return clients


class Listeners:
    """Accepts the clients of one protocol, with or without TLS."""

    def __init__(
        self,
        protocol_factory: ProtocolFactory,
        certificates: ServerCertificates | None,
        plaintext_refusal: Callable[[], bytes],
    ) -> None:
        """`protocol_factory` creates the protocol of a connection. Without `certificates`, connections do not use TLS.
        `plaintext_refusal` returns the reply to a client that connects to a TLS port without TLS.
        """
        self._protocol_factory = protocol_factory
        self._certificates = certificates
        self._plaintext_refusal = plaintext_refusal
        self._sockets: Sequence[socket.socket] = ()
        self._servers: list[asyncio.Server | TlsListener] = []

    async def open(self, sockets: Sequence[socket.socket]) -> None:
        self._sockets = sockets
        loop = asyncio.get_running_loop()
        for listener in sockets:
            if self._certificates is None:
                self._servers.append(await loop.create_server(self._protocol_factory, sock=listener, backlog=BACKLOG))
            else:
                self._servers.append(
                    TlsListener(listener, self._certificates, self._protocol_factory, self._plaintext_refusal)
                )

    async def close(self) -> None:
        """Stop listening, but accept the clients that are already in the backlog. Otherwise the kernel would reset
        them, and those that have sent a request would not learn its outcome.
        """
        waiting = [listener.dup() for listener in self._sockets]
        for server in self._servers:
            server.close()
        for client in [client for listener in waiting for client in accept_pending(listener)]:
            if isinstance(self._servers[0], TlsListener):
                self._servers[0].add_client(client)
                continue
            with contextlib.suppress(OSError):
                await asyncio.get_running_loop().connect_accepted_socket(self._protocol_factory, client)

    async def abort_handshakes(self) -> None:
        """Disconnect clients that do not finish their TLS handshake within a short grace period."""
        for server in self._servers:
            if isinstance(server, TlsListener):
                await server.shutdown()
