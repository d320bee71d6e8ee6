"""The protocol state of one connection, for HTTP and for the native (Redis) protocol. This module does no I/O.

A connection sends the bytes that its wire returns, and feeds it the bytes that it receives. Both wires have the same
interface, so connections do not know which protocol they carry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import httptools

from vaultdb.client._core.requests import NodeReply, RawEvent, Request, WriteId
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._transport import http_format, native_format
from vaultdb.client._transport.native_format import INCOMPLETE, NotNative
from vaultdb.client.environment import client_name
from vaultdb.errors import BadRequest, Unavailable, Unknown, VaultError
from vaultdb.net.tokens import NO_TOKEN, TokenSource

Headers = Sequence[tuple[str, str]]

_HEAD_BYTES_MAX = 1 << 16
"""PlainHttpWire gives up if the headers of a response have not ended after this many bytes."""


class BadResponse(Unknown):
    """The response is not valid HTTP, is too long, or does not come from a node."""


class HttpWire:
    """The protocol state of one HTTP connection. A watch starts like a request, and then occupies the connection."""

    greeting = b""
    """The bytes to send right after connecting. It is empty because HTTP needs no handshake."""
    keeps_alive: bool
    """Whether the connection can be reused for another request."""

    def __init__(self, port: NodePort, login: TokenSource) -> None:
        self._host = port.node.name
        self._login = login
        self._name = client_name()
        """The client's name, or "" once it has been sent. A node reads the name only from the first request on a
        connection.
        """
        self._events = http_format.SseParser()
        self.begin()

    def is_greeted(self) -> bool:
        """Return whether the handshake after connecting is complete. HTTP has none, so this is always true."""
        return True

    def encoded(self, request: Request, write_id: WriteId | None) -> bytes:
        self.begin()
        name, self._name = self._name, ""
        return http_format.encode_request(request, write_id, self._host, self._login.token, name)

    def begin(self) -> None:
        """Reset the parser for the response to a new request."""
        self._parser = httptools.HttpResponseParser(self)
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []
        self._has_headers = False
        self._is_complete = False
        self.keeps_alive = False

    def feed(self, data: bytes) -> None:
        """Parse received data. Raises Unknown if it is not HTTP."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            if isinstance(error, httptools.HttpParserCallbackError) and error.__context__ is not None:
                raise error.__context__ from None  # The callbacks fail only if they are interrupted.
            raise Unknown(
                f"the server at {self._host} did not respond with HTTP; check that this is a node's HTTP port"
            ) from error

    def reply(self) -> Any:
        """Return the next response, to be passed to `answer_of`, or INCOMPLETE."""
        if not self._is_complete:
            return INCOMPLETE
        self._is_complete = False
        return self._response()

    def _response(self) -> http_format.RawResponse:
        return http_format.RawResponse(self._parser.get_status_code(), self._headers, self._take_body())

    def _take_body(self) -> bytes:
        """Return the part of the body that has arrived since the last call."""
        chunks, self._chunks = self._chunks, []
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def answer_of(self, request: Request, reply: Any) -> NodeReply:
        """Decode a response. Raises the VaultError that the node returned."""
        return http_format.decode_response(request, reply, self._host)

    def is_watching(self) -> bool:
        """Return whether the node has started the watch. Raises the node's error if it refused."""
        if self._has_headers and self._headers.get(b"content-type", b"").startswith(b"text/event-stream"):
            return True  # it may have ended already, with an event that says why
        if self._is_complete:
            raise http_format.watch_error(self._response(), self._host)
        return False

    def events(self) -> Sequence[RawEvent]:
        """Return the events that have arrived since the last call. Raises Compacted, or Unavailable if the watch has
        ended.
        """
        events = self._events.feed(self._take_body())
        if self._is_complete and not events:
            raise Unavailable("the node closed the watch stream")
        return events

    # Called by the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self._has_headers = True

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)

    def on_message_complete(self) -> None:
        self._is_complete = True
        self.keeps_alive = self._parser.should_keep_alive()  # the parser no longer knows this after it returns


class PlainHttpWire(HttpWire):
    """Encodes arbitrary HTTP requests and parses their responses, for NodeHttpClient and AsyncNodeHttpClient."""

    def __init__(self, port: NodePort) -> None:
        super().__init__(port, NO_TOKEN)
        self._bytes_max: int | None = None

    def encode(self, method: str, path: str, body: bytes, headers: Headers, token: str, bytes_max: int | None) -> bytes:
        """Return the bytes of a request, and expect a response body of at most `bytes_max`. Raises BadRequest."""
        lines = [f"{method} {path} HTTP/1.1", f"Host: {self._host}", f"Content-Length: {len(body)}"]
        if token:
            lines.append(f"Authorization: Bearer {token}")
        lines += [f"{name}: {value}" for name, value in headers]
        head = "\r\n".join(lines)
        if not head.count("\r") == head.count("\n") == len(lines) - 1:
            raise BadRequest("the path and the headers of a request must not contain line breaks")
        self.begin()
        self._bytes_max = bytes_max
        return f"{head}\r\n\r\n".encode() + body

    def feed(self, data: bytes) -> None:
        """Parse received data. Raises BadResponse if it is not HTTP, or if the headers or the body are too long."""
        try:
            super().feed(data)
        except Unknown as error:
            raise BadResponse(str(error)) from error.__cause__
        if not self._has_headers:
            self._head_bytes += len(data)
            if self._head_bytes > _HEAD_BYTES_MAX:
                raise BadResponse(f"the response headers exceed the limit of {_HEAD_BYTES_MAX} bytes")
        if self._bytes_max is not None and self._body_bytes > self._bytes_max:
            self.keeps_alive = False
            raise BadResponse(f"the response exceeds the limit of {self._bytes_max} bytes")

    def response_at_close(self) -> http_format.RawResponse | None:
        """Handle the server closing the connection. Return the response if its headers declared no length, so that the
        close marks its end. Otherwise return None, because the response is incomplete.
        """
        has_length = b"content-length" in self._headers or b"transfer-encoding" in self._headers
        return self._response() if self._has_headers and not has_length else None

    def begin(self) -> None:
        super().begin()
        self._head_bytes = self._body_bytes = 0

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)
        self._body_bytes += len(body)


class NativeWire:
    """The state of one connection to a node's Redis protocol ("native") port, with the same interface as HttpWire.

    The handshake verifies the cluster id. The client learns the port number over HTTP, and behind a tunnel or port
    mapping another cluster may listen there, which must not receive any write.
    """

    keeps_alive = True
    feed: Callable[[bytes], None]
    reply: Callable[[], Any]

    def __init__(self, port: NodePort, login: TokenSource) -> None:
        self._port = port
        reader = native_format.reader()
        self.feed, self.reply = reader.feed, reader.gets
        self._events = native_format.PushParser()
        self._greeted = 0
        """The number of handshake commands (HELLO and VAULT.CLUSTER) that have been answered."""
        credentials = ("AUTH", "default", login.token) if login.token else ()
        commands = (("HELLO", "3", *credentials, "SETNAME", client_name()), ("VAULT.CLUSTER",))
        self.greeting = b"".join(map(native_format.pack_command, commands))

    encoded = staticmethod(native_format.encode_request)
    answer_of = staticmethod(native_format.decode_reply)

    def is_greeted(self) -> bool:
        while (reply := self.reply()) is not INCOMPLETE:
            if isinstance(reply, VaultError):
                raise reply
            self._greeted += 1
            if self._greeted == 2:
                return self._check_cluster(reply)
        return False

    def _check_cluster(self, cluster: Any) -> bool:
        port = self._port
        if cluster != port.cluster.encode():
            raise NotNative(
                f"the server at {port.node.host}, port {port.number}, does not belong to the same cluster as "
                f"{port.node.name}"
            )
        return True

    def is_watching(self) -> bool:
        reply = self.reply()
        if isinstance(reply, VaultError):
            raise reply
        return reply is not INCOMPLETE

    def events(self) -> Sequence[RawEvent]:
        return self._events.parse(iter(self.reply, INCOMPLETE))


Wire = HttpWire | NativeWire


def wire_of(port: NodePort, login: TokenSource) -> Wire:
    """Create the encoder and parser for a new connection to this port, for HTTP or the Redis protocol."""
    return NativeWire(port, login) if port.cluster else HttpWire(port, login)
