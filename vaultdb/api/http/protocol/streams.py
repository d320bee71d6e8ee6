"""Answers that are sent in pieces."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple, Protocol

from vaultdb.api.http.protocol.responses import HeaderList


class ResponseStream(Protocol):
    """A body that is produced while it is sent. Its holder must `close` it, in the event loop."""

    @property
    def headers(self) -> HeaderList: ...

    def chunks(self) -> AsyncIterator[bytes]:
        """The pieces of the body. Call this only once. It never raises: errors are reported in the body."""
        ...

    def close(self) -> None:
        """Release all resources. Idempotent."""
        ...


class BlockingStream(NamedTuple):
    """A Stream for threads."""

    headers: HeaderList
    chunks: Iterator[bytes]
    close: Callable[[], object]
