"""The bytes on a connection to a node, without I/O: in HTTP, and in Redis' protocol at the native port.

The connections of both clients (blocking_connections.py, async_connections.py) send the bytes that their wire returns,
and feed it with those that they receive. They do not know which of the two formats it uses.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import httptools

from vaultdb.client._core.nodes import NodePort
from vaultdb.client._core.requests import NodeReply, RawEvent, Request, WriteId
from vaultdb.client._transport import http_format, native_format
from vaultdb.client._transport.native_format import INCOMPLETE, NotNative
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.net.tokens import TokenSource


class HttpWire:
    """The state of one connection. A watch has a connection of its own, and begins like a request."""

    greeting = b""
    """The bytes to send first, or empty if there is no greeting."""
    keeps_alive: bool
    """Whether the connection is good for another request."""

    def __init__(self, port: NodePort, login: TokenSource) -> None:
        self._host = port.node.name
        self._login = login
        self._events = http_format.SseParser()
        self.begin()

    def is_greeted(self) -> bool:
        """Whether the greeting has been answered. Raises NotNative, or the node's refusal."""
        return True

    def encoded(self, request: Request, name: WriteId | None) -> bytes:
        self.begin()
        return http_format.encode_request(request, name, self._host, self._login.token)

    def begin(self) -> None:
        """Expect the response to another request."""
        self._parser = httptools.HttpResponseParser(self)
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []
        self._has_headers = False
        self._is_complete = False
        self.keeps_alive = False

    def feed(self, data: bytes) -> None:
        """Take received data. Raises Unknown if it is not in this format."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            raise Unknown(f"what answers at {self._host} does not speak HTTP: is this a node's HTTP port?") from error

    def reply(self) -> Any:
        """The next reply, to be passed to `answer_of`, or MORE if none is complete. Raises Unknown."""
        if not self._is_complete:
            return INCOMPLETE
        self._is_complete = False
        return self._response()

    def _response(self) -> http_format.RawResponse:
        return http_format.RawResponse(self._parser.get_status_code(), self._headers, self._take_body())

    def _take_body(self) -> bytes:
        """The part of the body that has come since the last call."""
        chunks, self._chunks = self._chunks, []
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def answer_of(self, request: Request, reply: Any) -> NodeReply:
        """The answer in a reply. Raises the VaultError that the node answered with."""
        return http_format.decode_response(request, reply, self._host)

    def is_watching(self) -> bool:
        """Whether the node has begun the watch. Raises the node's refusal."""
        if self._has_headers and self._headers.get(b"content-type", b"").startswith(b"text/event-stream"):
            return True  # it may have ended already, with an event that says why
        if self._is_complete:
            raise http_format.watch_error(self._response(), self._host)
        return False

    def events(self) -> Sequence[RawEvent]:
        """The events that have come since the last call. Raises Compacted, and Unavailable if the watch has ended."""
        events = self._events.feed(self._take_body())
        if self._is_complete and not events:
            raise Unavailable("the node has ended the watch")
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


class NativeWire:
    """The same for a native port. The greeting asks which cluster the node belongs to.

    The client has the port's number from the node, over HTTP. Behind a tunnel or a mapped port another cluster may
    listen there, and a write must not go to it.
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
        """The number of commands of the greeting that have been answered."""
        credentials = ("AUTH", "default", login.token) if login.token else ()
        self.greeting = native_format.pack_command(("HELLO", 3, *credentials)) + native_format.pack_command(
            ("VAULT.CLUSTER",)
        )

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
            raise NotNative(f"port {port.number} of {port.node.host} belongs to another cluster than {port.node.name}")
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
    """The wire for a new connection."""
    return NativeWire(port, login) if port.cluster else HttpWire(port, login)
