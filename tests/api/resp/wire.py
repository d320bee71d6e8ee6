"""A minimal Redis client that returns replies unchanged, including errors."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Any

import hiredis

from tests.processes import PATIENCE_S

Request = tuple[bytes | str | int, ...]
_MORE = object()


def encoded(*arguments: bytes | str | int) -> bytes:
    parts = [part if isinstance(part, bytes) else str(part).encode() for part in arguments]
    return b"*%d\r\n%b" % (len(parts), b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts))


def comparable(reply: Any) -> Any:
    """Return a reply in a form that can be compared. hiredis turns each error into an exception."""
    if isinstance(reply, hiredis.ReplyError):
        return f"-{reply}"
    return [comparable(part) for part in reply] if isinstance(reply, list) else reply


def replies_of(data: bytes) -> list[Any]:
    reader = hiredis.Reader(notEnoughData=_MORE)
    reader.feed(data)
    found = []
    while (reply := reader.gets()) is not _MORE:
        found.append(comparable(reply))
    assert not reader.has_data(), f"{data!r} ends within an answer"
    return found


class Wire:
    """One blocking connection."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
        self._reader = hiredis.Reader(notEnoughData=_MORE)

    def ask(self, *request: bytes | str | int) -> Any:
        return self.ask_all([request])[0]

    def ask_all(self, requests: Iterable[Request]) -> list[Any]:
        """Send all requests with one write, and return their replies."""
        requests = list(requests)
        self.socket.sendall(b"".join(encoded(*request) for request in requests))
        return [self.receive() for _ in requests]

    def send(self, *request: bytes | str | int) -> None:
        """Send a request without reading its reply. Call `receive` for that."""
        self.socket.sendall(encoded(*request))

    def receive(self) -> Any:
        """Return the next reply. Raises ConnectionError if the connection closes first."""
        while (reply := self._reader.gets()) is _MORE:
            data = self.socket.recv(65_536)
            if not data:
                raise ConnectionError("the server has closed the connection")
            self._reader.feed(data)
        return comparable(reply)

    def close(self) -> None:
        self.socket.close()
