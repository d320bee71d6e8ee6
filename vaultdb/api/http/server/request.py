"""One request, as the connection hands it to the handler."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Protocol

from vaultdb.api.gateway.stages import StageTimer
from vaultdb.api.http.protocol.checks import BodyLimit, Headers
from vaultdb.api.http.protocol.responses import HeaderList, HttpResponse
from vaultdb.api.http.server.request_cache import CachedPlan


class Responder(Protocol):
    """The part of a connection that the handler needs."""

    address: str
    """The client's address."""

    def receive(self, request: HttpRequest, body_limit: BodyLimit) -> None:
        """Wait for the body, which has not fully arrived. The handler then gets the request again, unless the body
        exceeds `body_limit`.
        """
        ...

    def reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        """Answer a request. Ignored if the client is gone, or if the connection has refused the request."""
        ...

    async def send(self, request: HttpRequest, headers: HeaderList, chunks: AsyncIterator[bytes]) -> None:
        """Answer with status 200 and a body in pieces, no faster than the client reads them. If this or `chunks` fails,
        the connection ends, so that the client cannot take a part for the whole.
        """
        ...


HttpAnswer = HttpResponse | bytes
"""An answer in bytes has status 200, and follows the headers that all answers have."""


class HttpRequest:
    """A request whose head has arrived, and perhaps its body. Those that are set later have their defaults here."""

    id = b""
    """See api/http/protocol/request_id.py. Empty if the client gave none."""
    body = b""
    is_complete = False
    """Whether the body has arrived."""
    is_dispatched = False
    """Whether the handler has got the request."""
    body_limit: BodyLimit | None = None
    """Set while the handler waits for the body."""
    planned: Any = None
    """The handler's plan, made before the body arrived."""
    cached: tuple[bytes, CachedPlan] | None = None
    """The key and the terms, if the request is like an earlier one."""
    data = b""
    """The bytes of the request, if they came alone and in one piece."""
    stages: StageTimer | None = None
    """Set while the request waits, if slow requests are logged."""
    task: asyncio.Task[None] | None = None
    """This is cancelled if the client disconnects."""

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
        """`path` is still percent-encoded. `keep_alive` tells whether the client may send further requests on the
        connection.
        """
        self.connection = connection
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.version = version
        self.keep_alive = keep_alive
