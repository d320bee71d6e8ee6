"""A small client for watches (Server-Sent Events over HTTP/1.1), for tests and benchmarks.

It reads only as fast as it is asked to, so a test can be a slow reader.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any, NamedTuple, Self

from vaultdb.errors import Unavailable
from vaultdb.net import hosts

_READ_BYTES = 65_536


class SseEvent(NamedTuple):
    """One Server-Sent Event, with its data parsed as JSON."""

    kind: str
    id: int | None
    data: dict[str, Any]


class SseWatch:
    """An open watch on its own connection. `open` raises Unavailable if the node is unreachable or refuses."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._buffer = b""

    @classmethod
    async def open(
        cls, host: str, port: int, query: str, *, last_event_id: int | None = None, limit_bytes: int = _READ_BYTES
    ) -> Self:
        """Start a watch. `limit_bytes` limits how much is read from the connection ahead of the consumer."""
        place = hosts.with_port(host, port)
        try:
            reader, writer = await asyncio.open_connection(host, port, limit=limit_bytes)
            header = "" if last_event_id is None else f"Last-Event-ID: {last_event_id}\r\n"
            writer.write(f"GET /watch?{query} HTTP/1.1\r\nHost: {place}\r\n{header}\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
        except (OSError, asyncio.IncompleteReadError) as error:
            raise Unavailable(f"{place} cannot be watched: {error}") from error
        status = head.split(b" ", 2)[1]
        if status != b"200":
            body = await reader.read(4_096)
            writer.close()
            raise Unavailable(f"{place} refused the watch: {status.decode()} {body.decode(errors='replace')}")
        return cls(reader, writer)

    async def events(self) -> AsyncIterator[SseEvent]:
        """Yield events until the node ends the watch or the connection breaks."""
        while chunk := await self._chunk():
            self._buffer += chunk
            *blocks, self._buffer = self._buffer.split(b"\n\n")
            for block in blocks:
                yield _event(block)

    async def raw_chunks(self) -> AsyncIterator[bytes]:
        """Yield the unparsed chunks of the body, for callers that only count events."""
        while chunk := await self._chunk():
            yield chunk

    def close(self) -> None:
        self._writer.transport.abort()

    async def _chunk(self) -> bytes:
        """Return the next piece of the body, or nothing at its end."""
        try:
            size = int(await self._reader.readuntil(b"\r\n"), 16)
            return (await self._reader.readexactly(size + 2))[:-2]
        except (OSError, asyncio.IncompleteReadError):
            return b""


def _event(block: bytes) -> SseEvent:
    fields = dict(line.split(": ", 1) for line in block.decode().split("\n"))
    return SseEvent(fields["event"], int(fields["id"]) if "id" in fields else None, json.loads(fields["data"]))
