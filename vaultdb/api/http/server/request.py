"""One request, as the connection hands it to the handler."""

from __future__ import annotations

import asyncio
from typing import Protocol

from vaultdb.api.gateway.stages import StageTimer
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import HeaderList, HttpAnswer
from vaultdb.api.http.server.request_cache import ParsedHead
from vaultdb.api.load.clients import ConnectionLoad


class Responder(Protocol):
    """The part of a connection that the handler needs."""

    transport: asyncio.Transport
    address: str
    """The client's address."""
    load: ConnectionLoad

    @property
    def is_pipelining(self) -> bool:
        """Whether further requests are queued behind the one that is being handled."""
        ...

    def receive(self, request: HttpRequest, body_limit: int) -> None:
        """Wait for the rest of the body. The handler then gets the request again, unless the body exceeds
        `body_limit`.
        """
        ...

    def reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        """Send the response. It is ignored if the client has disconnected, or if the connection has refused the
        request.
        """
        ...

    def begin_stream(self, request: HttpRequest, status: int, headers: HeaderList) -> None:
        """Send the head of a response whose body is streamed. The request must not be cancelled."""

    def write_chunk(self, chunk: bytes) -> asyncio.Future[None] | None:
        """Send a part of the body. If the client is not keeping up, return a future to await before the next part."""

    def end_stream(self, request: HttpRequest, *, is_complete: bool) -> None:
        """End the body. If it is incomplete, the connection is closed, so that the client can see that."""


class HttpRequest:
    """An HTTP request whose head has arrived. Optional attributes default to the class attributes, which keeps
    construction cheap.
    """

    id = b""
    """The request's X-Request-Id, or empty if the client sent none."""
    body = b""
    is_complete = False
    """Whether the body has arrived."""
    is_dispatched = False
    """Whether the request has been passed to the handler."""
    body_limit: int | None = None
    """The size limit of the body while the handler is waiting for it, and otherwise None."""
    body_waiter: asyncio.Future[None] | None = None
    """The future on which an application waits for the body. It is cancelled if the body will never arrive."""
    parsed: ParsedHead | None = None
    """The validated head, if the request is on the fast path. If it comes from the request cache, `path` is empty."""
    route = "unknown"
    """The pattern of the route, such as "/key/<key>", once it is known."""
    key = b""
    """The key in the path, once it is known."""
    data = b""
    """The raw request, if it arrived alone and in one piece. Only then can it be added to the request cache."""
    stages: StageTimer | None = None
    """The timer for the slow request log. It is only set if that log is enabled and the request has to wait."""
    task: asyncio.Task[None] | None = None
    """The task to cancel if the client disconnects, if any."""
    is_cancelled = False
    """Whether the request can no longer be answered."""

    def __init__(
        self,
        connection: Responder,
        method: str,
        path: bytes,
        query: bytes,
        headers: Headers,
        version: str = "1.1",
        keep_alive: bool = True,
    ) -> None:
        """`path` is still percent-encoded. `keep_alive` says whether the client may send further requests on the
        connection.
        """
        self.connection = connection
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.version = version
        self.keep_alive = keep_alive

    def cancel(self) -> None:
        """Stop waiting for the body and sending a stream, because the request can no longer be answered."""
        self.is_cancelled = True
        for pending in (self.body_waiter, self.task):
            if pending is not None:
                pending.cancel()
        self.task = None  # A cancelled task keeps its traceback, which would form a reference cycle with this request.
