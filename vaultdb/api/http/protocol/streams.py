"""HTTP responses with status 200 whose body is sent in chunks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple

from vaultdb.api.http.protocol.responses import HeaderList, HttpResponse


class ResponseStream(NamedTuple):
    """A response whose body is produced while it is sent. The caller must `close` it, in the event loop."""

    headers: HeaderList
    chunks: Callable[[], AsyncIterator[bytes]]
    """Returns the chunks of the body. Call it only once."""
    close: Callable[[], None]

    def without_body(self) -> HttpResponse:
        """Close the stream, and return the response to a HEAD request."""
        self.close()
        return HttpResponse(200, self.headers, b"")


class BlockingStream(NamedTuple):
    """Like `ResponseStream`, but with a blocking iterator, for WSGI servers."""

    headers: HeaderList
    chunks: Iterator[bytes]
    close: Callable[[], object]
