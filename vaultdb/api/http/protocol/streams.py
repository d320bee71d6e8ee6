"""HTTP response bodies that are sent in chunks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple, Protocol

from vaultdb.api.http.protocol.responses import HeaderList


class ResponseStream(Protocol):
    """A body that is produced while it is sent. The caller must `close` it, in the event loop."""

    @property
    def headers(self) -> HeaderList: ...

    def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks of the body. Call this only once. It never raises: errors are reported in the body."""
        ...

    def close(self) -> None:
        """Release all resources. Idempotent."""
        ...


class BlockingStream(NamedTuple):
    """Like `ResponseStream`, but with a blocking iterator, for WSGI servers."""

    headers: HeaderList
    chunks: Iterator[bytes]
    close: Callable[[], object]
