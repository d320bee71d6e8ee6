"""The limits, counters and coarse clock that all HTTP connections of a server share."""

from __future__ import annotations

from collections.abc import Callable
from email.utils import formatdate
from http.client import responses as reason_phrases

from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HeaderList, HttpAnswer
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.http.server.request_cache import ParsedHead, RequestCache
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.transport.connections import SHUTDOWN_GRACE_MS, C, ConnectionSet
from vaultdb.config import ApiSettings
from vaultdb.errors import BadRequest
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns


class HttpServerState(ConnectionSet[C]):
    """The state that all connections of an HTTP server share. `HttpConnections` extends it to create them."""

    def __init__(
        self,
        handle: Callable[[HttpRequest], HttpAnswer | None],
        settings: ApiSettings,
        counters: ApiCounters,
        authenticator: Authenticator | None = None,
        request_cache: RequestCache | None = None,
        read_cached: Callable[[ConnectionLoad, bytes, ParsedHead], HttpAnswer | None] = lambda *_: None,
    ) -> None:
        """`handle` is called for each request in order. It returns the response, or None if it will reply later. A read
        that is in `request_cache` is first offered to `read_cached`, which returns None if `handle` is needed.

        The setting `body_timeout_ms` limits each of these: receiving the headers, receiving the body, and the client
        reading its response. An idle connection is closed after `idle_timeout_ms`.
        """
        super().__init__(settings.connections_max, settings.body_timeout_ms)
        self.handle = handle
        self.read_cached = read_cached
        self.counters = counters
        self.authenticator = authenticator
        self.request_cache = request_cache or RequestCache()
        self.trusted_hosts: frozenset[str] | None = None
        """The host names that browsers may use, or None if they may use any."""
        self.unfinished_bytes = 0
        """The total size of the request bodies that are still arriving."""
        self.idle_until_ns = 0
        """The deadline for a connection that becomes idle now. Each sweep updates it, which saves reading the clock for
        each request.
        """
        self._idle_ns = settings.idle_timeout_ms * NS_PER_MS
        self._preambles: dict[tuple[int, bool], bytes] = {}
        """A cache of the first lines of responses, by status and by whether the connection closes. They contain the
        date, so the cache is cleared every second.
        """
        self._preambles_until_ns = 0
        self.usual_preamble = b""
        """The preamble of a response with status 200 on a connection that stays open."""
        self.queued_response = b""
        """The whole response to an asynchronous write on such a connection."""
        self.sweep(monotonic_ns())

    def preamble(self, status: int, *, is_last: bool, request_id: bytes = b"") -> bytes:
        """Return the first lines of a response: the status line and the headers that every response has."""
        preamble = self._preambles.get((status, is_last))
        if preamble is None:
            close = b"connection: close\r\n" if is_last else b""
            date = b"date: %b\r\n" % formatdate(usegmt=True).encode()
            preamble = self._preambles[status, is_last] = _status_line(status) + date + close
        return preamble + b"x-request-id: %b\r\n" % request_id if request_id else preamble

    def head(self, status: int, headers: HeaderList, *, is_last: bool, request_id: bytes = b"") -> bytes:
        """Return the status line and all headers of a response. `is_last` adds "Connection: close"."""
        parts = [self.preamble(status, is_last=is_last, request_id=request_id)]
        for name, value in headers:
            parts += (name, b": ", value, b"\r\n")
        parts.append(b"\r\n")
        return b"".join(parts)

    def arrival_deadline_ns(self) -> int:
        """Return the deadline for receiving a request's head or body. It is short while the server is stopping."""
        return monotonic_ns() + (SHUTDOWN_GRACE_MS if self.is_stopping else self.timeout_ms) * NS_PER_MS

    def sweep(self, now_ns: int) -> None:
        self.idle_until_ns = now_ns + self._idle_ns
        if now_ns >= self._preambles_until_ns:
            self._preambles_until_ns = now_ns + NS_PER_S
            self._preambles.clear()
            self.usual_preamble = self.preamble(200, is_last=False)
            status, headers, body = responses.QUEUED
            self.queued_response = self.head(status, headers, is_last=False) + body
        super().sweep(now_ns)


def refusal_without_tls() -> bytes:
    """Return the response to a client that sends plain HTTP to a TLS port."""
    advice = "use https:// instead of http://, and give VaultDB's commands and clients --cacert or VAULTDB_CACERT"
    response = responses.problem(BadRequest(f"this port requires TLS: {advice}"))
    lines = responses.header_lines([*response.headers, (b"connection", b"close")])
    return _status_line(response.status) + lines + b"\r\n" + response.body


def _status_line(status: int) -> bytes:
    return f"HTTP/1.1 {status} {reason_phrases.get(status, '')}\r\n".encode()
