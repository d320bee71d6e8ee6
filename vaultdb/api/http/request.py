"""One request, as the connection hands it to the handler."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Protocol

from vaultdb.api.http.known import Terms
from vaultdb.api.node.stages import Stages
from vaultdb.api.requests.checks import BodyLimit, Headers
from vaultdb.api.requests.responses import HeaderList, Response


class Connection(Protocol):
    """The part of a connection that the handler needs."""

    address: str
    """The client's address."""

    def receive(self, request: Request, bounds: BodyLimit) -> None:
        """Wait for the body, which has not fully arrived. The handler then gets the request again, unless the body
        exceeds `bounds`.
        """
        ...

    def reply(self, request: Request, answer: Answer) -> None:
        """Answer a request. Ignored if the client is gone, or if the connection has refused the request."""
        ...

    async def send(self, request: Request, headers: HeaderList, chunks: AsyncIterator[bytes]) -> None:
        """Answer with status 200 and a body in pieces, no faster than the client reads them. If this or `chunks` fails,
        the connection ends, so that the client cannot take a part for the whole.
        """
        ...


Answer = Response | bytes
"""An answer in bytes has status 200, and follows the headers that all answers have."""


class Request:
    """A request whose head has arrived, and perhaps its body. Those that are set later have their defaults here."""

    id = b""
    """See request_id.py. Empty if the client gave none."""
    body = b""
    is_whole = False
    """Whether the body has arrived."""
    is_begun = False
    """Whether the handler has got the request."""
    bounds: BodyLimit | None = None
    """Set while the handler waits for the body."""
    planned: Any = None
    """The handler's plan, made before the body arrived."""
    known: tuple[bytes, Terms] | None = None
    """The key and the terms, if the request is like an earlier one."""
    data = b""
    """The bytes of the request, if they came alone and in one piece."""
    stages: Stages | None = None
    """Set while the request waits, if slow requests are logged."""
    task: asyncio.Task[None] | None = None
    """This is cancelled if the client disconnects."""

    def __init__(
        self,
        connection: Connection,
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
