"""Sends raw HTTP bytes to a real api process."""

from __future__ import annotations

import socket
from contextlib import closing

from tests.api.server import ApiServer


def exchange(server: ApiServer, data: bytes, *, then_close: bool = True) -> bytes:
    """Send `data`, half-close if `then_close` is set, and return all that arrives until the server closes."""
    with closing(server.connect()) as client:
        client.sendall(data)
        if then_close:
            client.shutdown(socket.SHUT_WR)
        return rest_of(client)


def rest_of(client: socket.socket) -> bytes:
    received = b""
    while chunk := client.recv(65536):
        received += chunk
    return received


def statuses(received: bytes) -> list[int]:
    return [int(part[:3]) for part in received.split(b"HTTP/1.1 ")[1:]]


def put(key: str, headers: str, body: bytes) -> bytes:
    return f"PUT /key/{key} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode() + body
