"""One HTTP connection. It parses requests, passes them to the handler one at a time, and writes the responses in order.

There is no timer per request. A connection has at most one deadline, and a sweep checks all connections several times a
second. A connection that is refused while its client is still sending lingers and discards the input, so that a TCP
reset does not destroy the error response.

A client may pipeline any number of requests. They are parsed and answered in time slices. The socket is not read
until the parser has caught up, which applies backpressure to the client.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, cast

import httptools

from vaultdb import limits
from vaultdb.api.http.protocol import checks, request_id, responses
from vaultdb.api.http.protocol import head as http_head
from vaultdb.api.http.protocol.responses import HeaderList, HttpAnswer
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.http.server.request_cache import ParsedHead
from vaultdb.api.http.server.state import HttpServerState
from vaultdb.api.transport.connections import has_hung_up
from vaultdb.errors import BodyTimeout, Busy, Rejected, TooLarge, Unavailable
from vaultdb.net.certificates import client_common_name
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.loop_timer import LOOP_TIMER

LINGER_MS = 1_000
"""How long a refused client may keep sending before the connection is aborted."""
LINGER_BYTES_MAX = 16 * limits.MIB
MESSAGE_BYTES_MAX = 2 * limits.HTTP_BODY_BYTES_MAX
"""The size limit of a request on the wire: headers, and the body with its chunked framing."""
PIPELINED_MAX = 128
"""Parsing pauses while this many requests of a connection are queued."""
STEP_REQUESTS = 16
"""This many pipelined requests are handled without checking the time slice, so that short pipelines are not split."""
PIECE_BYTES = 2 * limits.KIB
"""The parser cannot be interrupted, so it is fed this many bytes at a time."""
_LARGE_PIECE_BYTES = 16 * limits.KIB
"""The size of the pieces within a body that is already larger than this. A body costs little per byte."""
REFUSED_CONNECTIONS_MAX = 64
"""The number of connections beyond the limit that still get an error response. Further ones are aborted."""
_EXCESS_WAIT_MS = 1_000
"""How long a connection beyond the limit may take to show that it is a liveness probe."""
_LIVENESS_PROBE = b"GET /health/live "
_NEVER = 1 << 63
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_REDIS_CLIENT_ERROR = b"-ERR this is the HTTP port; connect to the Redis port, which is 13000 by default\r\n"


class HttpConnection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, shared: HttpServerState[HttpConnection]) -> None:
        self._shared = shared
        self._parser: Any = httptools.HttpRequestParser(self)
        self._requests: deque[HttpRequest] = deque()
        """The unanswered requests, in order. The last one may still be arriving."""
        self._lone_request: HttpRequest | None = None
        """The request in flight, if it came from the request cache and nothing has arrived since."""
        self._unparsed = b""
        """The received bytes that wait for a time slice, or for room in `_requests`."""
        self._is_deferred = False
        self._is_dispatching = False
        self.deadline_ns = _NEVER
        self._in_head = False
        self._in_message = False
        """Whether part of a request, either of its head or of its body, is still to arrive."""
        self._has_arrival_deadline = False
        """Whether the deadline for the head or body that is arriving has been set."""
        self._message_bytes = 0
        """The number of bytes received since the last complete request. The count is too low if the parser was fed the
        end of one request and the start of the next in a single call.
        """
        self._body = bytearray()
        self._charged_bytes = 0
        """The number of bytes of a partly received body that this connection has added to `unfinished_bytes`, the
        server's total for all connections.
        """
        self._writable: asyncio.Future[None] | None = None
        """While writing is paused, a future that is resolved when it resumes. Otherwise None."""
        self._is_chunked: bool | None = None
        """Whether the response that is being streamed is chunked, or None if there is none."""
        self._is_reading = True
        self._is_closing = False
        """Whether the connection accepts no further requests, and closes after its last response."""
        self._is_excess = False
        """Whether the connection is beyond the limit, and has not been answered yet."""
        self._discarded_bytes = 0

    # Called by the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        shared = self._shared
        self.transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self.address = peer[0] if peer else ""
        self.load = shared.counters.load.clients.connect(self.address)
        name = "" if shared.authenticator is None else client_common_name(transport)
        self._certificate_auth = (
            shared.authenticator.certificate_header(name) if shared.authenticator is not None and name else None
        )
        shared.open.add(self)
        self.deadline_ns = shared.arrival_deadline_ns()
        over = len(shared.open) - shared.connections_max
        if over > REFUSED_CONNECTIONS_MAX:
            self.transport.abort()
        elif over > 0:
            self._is_excess = self._is_closing = True
            self.deadline_ns = monotonic_ns() + _EXCESS_WAIT_MS * NS_PER_MS

    def connection_lost(self, _: Exception | None) -> None:
        """Drop the pending requests. Writes in flight are still executed, but their responses are discarded."""
        self._is_closing = True
        self._drop_partial()
        for request in self._requests:
            request.cancel()
        self._requests.clear()
        self._parser = self._lone_request = None  # they refer back to this connection
        self.load.close()
        self._shared.remove(self)

    def data_received(self, data: bytes) -> None:
        LOOP_TIMER.enter("HTTP requests")
        self.load.received_bytes += len(data)
        if self._is_closing:
            self._discarded_bytes += len(data)
            if self._is_excess:
                self._answer_excess(data)
            elif self._discarded_bytes > LINGER_BYTES_MAX:
                self.transport.abort()
            return
        if self._unparsed:  # TLS may deliver what it has decrypted although reading is paused
            self._unparsed += data
            return
        is_idle = not (
            self._requests or self._in_message or self._writable or self._certificate_auth or self._shared.is_stopping
        )
        if is_idle and (cached := self._shared.request_cache.find(data)) is not None:
            key, head, body = cached  # a call with `*cached` would be slower
            self._dispatch_cached(key, head, body)
            return
        self._lone_request = None
        self._parse_batch(data)
        is_single = is_idle and len(self._requests) == 1 and not (self._in_message or self._is_closing)
        if is_single and self._requests[0].keep_alive:
            self._requests[0].data = data
        self._dispatch()

    def eof_received(self) -> bool:
        """Handle the end of the client's input. Its complete requests are still answered, except over TLS, which cannot
        be half-closed.
        """
        self._is_closing, self._in_message = True, False
        self._drop_partial()
        return bool(self._requests) and self.transport.can_write_eof()

    def pause_writing(self) -> None:
        self._writable = asyncio.get_running_loop().create_future()
        self.deadline_ns = self._shared.deadline_ns()

    def resume_writing(self) -> None:
        writable, self._writable = self._writable, None
        if writable is not None and not writable.done():
            writable.set_result(None)
        self._has_arrival_deadline = False
        self._dispatch()

    # Called by the parser.

    def on_message_begin(self) -> None:
        self._in_head = self._in_message = True
        self._target = b""
        self._fields: list[tuple[bytes, bytes]] = []

    def on_url(self, url: bytes) -> None:
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._in_head:  # trailers are ignored
            self._fields.append((name.lower(), value.strip(b" \t")))  # RFC 9110, 5.5

    def on_headers_complete(self) -> None:
        """Check the head and queue the request. Raises Rejected, which the parser wraps in its own error."""
        parser, fields = self._parser, self._fields
        method, version = parser.get_method(), parser.get_http_version()
        if parser.should_upgrade() and method != b"CONNECT":
            return  # it is parsed again, see `_parse`
        if self._message_bytes > limits.HTTP_HEADER_BYTES_MAX:
            http_head.check_bytes(len(self._target) + sum(len(name) + len(value) + 4 for name, value in fields))
        if not self._target.startswith(b"/") or b"#" in self._target:
            self._target = http_head.origin_form(self._target, fields)
        http_head.check(method, version, fields)
        headers = http_head.join_repeated(fields)
        if self._shared.trusted_hosts is not None and checks.is_from_http_page(headers):
            checks.reject_foreign_host(headers, self._shared.trusted_hosts)
        if self.load.name is None:
            self.load.rename(headers.get(b"user-agent", b""))
        if self._certificate_auth is not None:
            headers.setdefault(b"authorization", self._certificate_auth)
        keep_alive = version == "1.1" and parser.should_keep_alive()
        path, _, query = self._target.partition(b"?")
        request = HttpRequest(self, method.decode(), path, query, headers, version, keep_alive)
        request.id = request_id.of(headers)
        self._requests.append(request)
        self._fields = []
        self._in_head = self._has_arrival_deadline = False

    def on_body(self, body: bytes) -> None:
        self._body += body

    def on_message_complete(self) -> None:
        if self._parser.should_upgrade():
            return
        request = self._requests[-1]
        request.is_complete = True
        if self._body:
            request.body = bytes(self._body)
            self._release_body()
        self._in_message = self._has_arrival_deadline = False
        self._message_bytes = 0

    # Called by the handler.

    @property
    def is_pipelining(self) -> bool:
        return len(self._requests) > 1 or bool(self._unparsed)

    def receive(self, request: HttpRequest, body_limit: int) -> None:
        if not self._requests or self._requests[0] is not request:
            request.cancel()  # the client is gone
            return
        request.body_limit = body_limit
        is_expected = request.version == "1.1" and request.headers.get(b"expect", b"").lower() == b"100-continue"
        if is_expected and self._is_chunked is None:
            self.transport.write(_CONTINUE)
        self._update_flow_control()

    def reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        if request is self._lone_request:
            self._lone_request, shared = None, self._shared
            is_usual = type(answer) is bytes or answer is responses.QUEUED
            is_ending = self._is_closing or shared.is_stopping or self.transport.is_closing()
            if is_usual and request.keep_alive and not (is_ending or self._writable):  # It just becomes idle again.
                data = shared.usual_preamble + answer if type(answer) is bytes else shared.queued_response
                self._requests.clear()
                self.deadline_ns = shared.idle_until_ns
                self.load.sent_bytes += len(data)
                self.transport.write(data)
                return
        if self._requests and self._requests[0] is request:
            self._write_response(request, answer)
            self._dispatch()

    def begin_stream(self, request: HttpRequest, status: int, headers: HeaderList) -> None:
        # HTTP/1.0 has no chunks, so its client finds the end of the body by the end of the connection.
        self._is_chunked = request.version == "1.1" and all(name != b"content-length" for name, _ in headers)
        if self._is_chunked:
            headers = [*headers, (b"transfer-encoding", b"chunked")]
        request.keep_alive = not (self._is_last(request) or self._ends_pipeline(status))
        self.transport.write(self._shared.head(status, headers, is_last=not request.keep_alive, request_id=request.id))

    def write_chunk(self, chunk: bytes) -> asyncio.Future[None] | None:
        if chunk:
            self.load.sent_bytes += len(chunk)
            self.transport.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if self._is_chunked else chunk)
        return self._writable

    def end_stream(self, request: HttpRequest, *, is_complete: bool) -> None:
        if not is_complete or request.is_cancelled:
            self._close()
            return
        if self._is_chunked:
            self.transport.write(b"0\r\n\r\n")
        self._is_chunked = None
        self._finish_request(is_last=not request.keep_alive)
        self._dispatch()

    # Called by the server and its sweep.

    @property
    def is_stalled(self) -> bool:
        """Whether the connection is waiting for its client to read what was written. That includes a connection that is
        closing.
        """
        return self._writable is not None or self.transport.is_closing()

    def on_deadline(self) -> None:
        if self._is_excess and not self.is_stalled:
            self._answer_excess(b"")
        elif self._is_closing or self.is_stalled:
            self.transport.abort()
        elif self._in_message and self._shared.is_stopping:
            self._refuse(Unavailable("this node is stopping"))
        elif self._in_message:
            what = "request line and headers" if self._in_head else "body"
            self._refuse(BodyTimeout(f"the {what} did not arrive within {self._shared.timeout_ms} ms"))
        else:
            self._close()

    def begin_shutdown(self) -> None:
        """Shorten the deadline because the server is stopping. A client that is sending a request, or about to, gets a
        grace period.
        """
        if self.deadline_ns != _NEVER and not self._is_closing and not self.is_stalled:
            self.deadline_ns = self._shared.arrival_deadline_ns()

    # Parsing, dispatching and responding.

    def _parse_batch(self, data: bytes) -> None:
        """Parse until PIPELINED_MAX requests are queued or a pipeline's time slice expires, and keep the remaining
        bytes. A malformed request closes the connection.
        """
        parsed_bytes = 0
        try:
            while parsed_bytes < len(data) and len(self._requests) < PIPELINED_MAX:
                piece_bytes = PIECE_BYTES
                if parsed_bytes:
                    if len(self._requests) > STEP_REQUESTS and not loop_slices.has_time():
                        break
                    if len(self._body) > _LARGE_PIECE_BYTES:
                        piece_bytes = _LARGE_PIECE_BYTES
                piece = data[parsed_bytes : parsed_bytes + piece_bytes]
                parsed_bytes += len(piece)
                self._message_bytes += len(piece)
                self._parse(piece)
            self._unparsed = data[parsed_bytes:]
            if self._in_message:
                self._check_partial()
        except Rejected as error:
            self._refuse(error)
        except httptools.HttpParserError as error:
            is_first = self._message_bytes == parsed_bytes
            if is_first and data.startswith(b"*") and not self._requests:
                self._shared.counters.http.refused += 1
                self.transport.write(_REDIS_CLIENT_ERROR)
                self._linger()
            else:
                self._refuse(http_head.parse_error(error, data if is_first else b""))

    def _defer(self) -> None:
        if not self._is_deferred:
            self._is_deferred = True
            loop_slices.defer("HTTP pipeline", self._resume_pipeline)

    def _resume_pipeline(self) -> None:
        self._is_deferred = False
        if self._unparsed and len(self._requests) <= 1:
            self._parse_batch(self._unparsed)
        self._dispatch()

    def _parse(self, data: bytes) -> None:
        """Feed the parser. Raises HttpParserError.

        An Upgrade header is ignored (RFC 9110, 7.8). The parser stops after a head that has one, so a new parser is fed
        the head without that header, followed by the remaining bytes.
        """
        while True:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as offer:
                parser, self._parser = self._parser, httptools.HttpRequestParser(self)
                version = parser.get_http_version()
                head = http_head.without_upgrade(parser.get_method(), self._target, version, self._fields)
                data = head + data[offer.args[0] :]

    def _check_partial(self) -> None:
        """Check the size of a request that did not arrive in one piece. Raises Rejected."""
        if self._in_head:
            http_head.check_bytes(self._message_bytes)
            return
        if self._message_bytes > MESSAGE_BYTES_MAX:
            raise TooLarge(
                f"the request exceeds the limit of {MESSAGE_BYTES_MAX} bytes, including headers and chunk framing"
            )
        if (body_limit := self._requests[-1].body_limit) is not None:
            checks.check_received_bytes(body_limit, len(self._body))
        self._shared.unfinished_bytes += len(self._body) - self._charged_bytes
        self._charged_bytes = len(self._body)
        if self._shared.unfinished_bytes > limits.API_OUTBOX_BYTES_MAX:
            raise Busy(
                "this node is receiving too much request data at once"
                f" (the limit is {limits.API_OUTBOX_BYTES_MAX // 2**20} MiB); try again later"
            )

    def _dispatch_cached(self, key: bytes, head: ParsedHead, body: bytes) -> None:
        """Dispatch a request that was found in the request cache. This is the hot path of most requests."""
        shared, load = self._shared, self.load
        if load.name is None:
            load.rename(head.raw_headers.get(b"user-agent", b""))
        answer = shared.read_cached(load, key, head) if head.template else None
        if type(answer) is bytes:
            self.deadline_ns = shared.idle_until_ns
            data = shared.usual_preamble + answer
            load.sent_bytes += len(data)
            self.transport.write(data)
            return
        request = HttpRequest(self, head.method, b"", b"", head.raw_headers)
        request.key, request.parsed, request.body = key, head, body
        request.is_complete = request.is_dispatched = True
        answer = answer or shared.handle(request)
        self._requests.append(request)
        self._lone_request = request
        self.deadline_ns = _NEVER
        if answer is not None:
            self.reply(request, answer)

    def _dispatch(self) -> None:
        """Pass queued requests to the handler in order, for as long as it responds immediately."""
        if self._is_dispatching:
            return  # the handler has replied from within the loop below, and recursion would overflow the stack
        self._is_dispatching, handled = True, 0
        while self._requests and self._writable is None:
            request = self._requests[0]
            if request.is_dispatched and (request.body_limit is None or not request.is_complete):
                break
            if handled >= STEP_REQUESTS and len(self._requests) > 1 and not loop_slices.has_time():
                self._defer()
                break
            handled += 1
            request.is_dispatched, request.body_limit = True, None
            answer = self._shared.handle(request)
            if answer is not None:
                self._write_response(request, answer)
        self._is_dispatching = False
        if self._requests or not self._is_closing:
            self._update_flow_control()

    def _update_flow_control(self) -> None:
        """Set the connection's next deadline, and pause reading while earlier requests are still queued."""
        first = self._requests[0] if self._requests else None
        is_ahead = first is not None and (
            len(self._requests) > 1 or not (first.is_complete or first.body_limit is not None)
        )
        if self._unparsed:
            if not is_ahead:
                self._defer()
            is_ahead = True
        if is_ahead == self._is_reading:
            self._is_reading = not is_ahead
            (self.transport.pause_reading if is_ahead else self.transport.resume_reading)()
        if self._writable is not None:
            return  # `pause_writing` has set the deadline
        if self._unparsed or (first is not None and first.is_complete):
            self.deadline_ns = _NEVER  # the client is waiting for the server
        elif not self._in_message and not self._shared.is_stopping:
            self.deadline_ns = self._shared.idle_until_ns
        elif not self._has_arrival_deadline:
            self._has_arrival_deadline = self._in_message
            self.deadline_ns = self._shared.arrival_deadline_ns()

    def _write_response(self, request: HttpRequest, answer: HttpAnswer) -> None:
        is_last = self._is_last(request)
        if not self.transport.is_closing():
            if isinstance(answer, bytes):
                data = self._shared.preamble(200, is_last=is_last, request_id=request.id) + answer
            else:
                is_last = is_last or self._ends_pipeline(answer.status)
                head = self._shared.head(answer.status, answer.headers, is_last=is_last, request_id=request.id)
                data = head if request.method == "HEAD" else head + answer.body
            self.load.sent_bytes += len(data)
            self.transport.write(data)
        elif not isinstance(answer, bytes):
            is_last = is_last or self._ends_pipeline(answer.status)
        self._finish_request(is_last=is_last)

    def _is_last(self, request: HttpRequest) -> bool:
        """Return whether the connection closes after the response to `request`. While the server is stopping, the
        connection closes once the last request received has been answered.
        """
        if not request.keep_alive or not request.is_complete:
            return True
        if len(self._requests) > 1 or self._unparsed:
            return False
        return self._is_closing or (self._shared.is_stopping and not self._in_message)

    def _ends_pipeline(self, status: int) -> bool:
        """Return whether this node has given up a request of a client that has left. Later ones may rely on it."""
        if status < Busy.http_status or not self.is_pipelining:
            return False
        return self._is_closing or self.transport.is_closing() or has_hung_up(self.transport)

    def _finish_request(self, *, is_last: bool) -> None:
        """Remove the request that was just answered, and close the connection if it was the last."""
        self._requests.popleft()
        self._lone_request = None
        if is_last or (self._is_closing and not self._requests):
            self._is_closing = True
            self._drop_partial()
            self._requests.clear()
            if self._in_message or not self._is_reading:
                self._linger()
            else:
                self._close()

    def _answer_excess(self, data: bytes) -> None:
        """Refuse a connection beyond the limit, unless its first bytes are a liveness probe. A failed probe would get
        the node killed, although it serves its other connections.
        """
        self._is_excess, shared = False, self._shared
        if data.startswith(_LIVENESS_PROBE):
            response = responses.document({"live": True})
            self.transport.write(shared.head(response.status, response.headers, is_last=True) + response.body)
            self._linger()
        else:
            limit = shared.connections_max
            cause = "the open file limit (ulimit -n)" if limit < shared.configured_max else "api.connections_max"
            self._refuse(Unavailable(f"this node has reached its limit of {limit} open connections; raise {cause}"))

    def _refuse(self, error: Rejected) -> None:
        """Reject the request that is arriving, and close the connection. If earlier requests are pending, they may have
        been executed, so their responses are sent instead of `error`.
        """
        response, refused_id = responses.problem(error), self._partial_request_id()
        if self._drop_partial():
            self._shared.counters.http.count(response.status)
        else:
            self._shared.counters.http.refused += 1
        self.load.requests += 1
        self.load.count_failure(response.status)
        self._is_closing = self._in_message = True
        if not self._requests and self._is_chunked is None:
            head = self._shared.head(response.status, response.headers, is_last=True, request_id=refused_id)
            self.transport.write(head + response.body)
            self._linger()

    def _partial_request_id(self) -> bytes:
        """Return the X-Request-Id of the request that is arriving, or b"" if none has been received."""
        if self._in_head:
            return request_id.of(http_head.join_repeated(self._fields))
        return self._requests[-1].id if self._requests else b""

    def _drop_partial(self) -> bool:
        """Discard the incomplete request and any unparsed bytes. Returns whether the handler had already seen that
        request.
        """
        self._unparsed = b""
        self._release_body()
        if not self._requests or self._requests[-1].is_complete:
            return False
        request = self._requests.pop()
        request.cancel()
        return request.is_dispatched

    def _release_body(self) -> None:
        self._shared.unfinished_bytes -= self._charged_bytes
        self._charged_bytes = 0
        self._body = bytearray()

    def _linger(self) -> None:
        """Half-close the connection, and give the client LINGER_MS to stop sending."""
        self._is_closing = True
        if self._writable is None:  # otherwise the client keeps the longer deadline for reading its responses
            self.deadline_ns = monotonic_ns() + LINGER_MS * NS_PER_MS
        if not self._is_reading:
            self._is_reading = True
            self.transport.resume_reading()
        if not self.transport.is_closing() and self.transport.can_write_eof():  # TLS has no half-close
            self.transport.write_eof()

    def _close(self) -> None:
        """Close the connection once the client has read everything, or abort it at the deadline."""
        self.deadline_ns = self._shared.deadline_ns()
        self.transport.close()
