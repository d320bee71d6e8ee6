"""Sends prepared requests over HTTP or the Redis protocol, and checks every reply at little CPU cost."""

from __future__ import annotations

import contextlib
import socket
import ssl
from typing import NamedTuple

from bench.harness.cluster import TIMEOUT_MS
from bench.load.paced import classify_http

_READ_BYTES = 65_536
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
# Verifying the certificate would only take CPU time from the server, which this benchmark has started itself.
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE


class Address(NamedTuple):
    """A port on loopback."""

    port: int
    is_tls: bool = False


class Exchange(NamedTuple):
    """A request, or a pipeline of Redis commands, with the reply that it must get."""

    request: bytes
    expected: bytes
    """The whole reply in the Redis protocol, or text that an HTTP response must contain."""


class Connection:
    def __init__(self, address: Address) -> None:
        """Connect, and start the TLS handshake without waiting for it. The first request completes it."""
        self._socket = socket.create_connection(("127.0.0.1", address.port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if address.is_tls:
            self._socket.setblocking(False)
            self._socket = _TLS.wrap_socket(self._socket, do_handshake_on_connect=False)
            with contextlib.suppress(ssl.SSLWantReadError):
                self._socket.do_handshake()
        self._socket.settimeout(TIMEOUT_MS / 1000)
        self._reply = bytearray()

    def close(self) -> None:
        self._socket.close()

    def check(self, *exchanges: Exchange) -> None:
        """Send the requests one after another. Raises ValueError if a reply is wrong."""
        for exchange in exchanges:
            if not self.matches(exchange):
                raise ValueError(f"wrong reply to {exchange.request[:80]!r}: {bytes(self._reply[-300:])!r}")

    def matches(self, exchange: Exchange) -> bool:
        """Send the request, and return whether it got the expected reply."""
        self._socket.sendall(exchange.request)
        reply = self._reply = bytearray()
        while chunk := self._socket.recv(_READ_BYTES):
            reply += chunk
            if not exchange.request.startswith(b"*"):
                if classify_http(reply):
                    return exchange.expected in reply
            elif not exchange.expected.startswith(chunk, len(reply) - len(chunk)):
                return False
            elif len(reply) == len(exchange.expected):
                return True
        raise ConnectionError("the server closed the connection before its reply was complete")
