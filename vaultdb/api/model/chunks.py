"""The interface of results that are sent in chunks: streamed scans, watches and backups."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:  # The script process imports this module, and has no use for backups.
    from vaultdb.runtime.checkpoint import Manifest


class ChunkSource(Protocol):
    """Produces an encoded stream while it is being sent. The caller must `close` it, in the event loop."""

    def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks. Call this only once. It never raises: an error is encoded as the last chunk."""
        ...

    def close(self) -> None:
        """Release all resources. Idempotent."""
        ...


class OpenBackup(Protocol):
    """A backup that is being sent as a tar file of `size_bytes`. `chunks` reads it with blocking calls, and
    `chunks_from_thread` without blocking the event loop. The caller must `close` it.
    """

    @property
    def manifest(self) -> Manifest: ...

    @property
    def size_bytes(self) -> int: ...

    def chunks(self) -> Iterator[bytes]: ...

    def chunks_from_thread(self) -> AsyncIterator[bytes]: ...

    def close(self) -> None: ...
