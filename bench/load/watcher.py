"""A watcher that survives the failure of its nodes. It resumes on another node after the last event that it has seen,
and records everything.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing

import httptools

from bench.checkers.watches import CHANGE, COMPACTED, PROGRESS, WatchFrame, WatchSegment
from vaultdb.runtime.clock import monotonic_ns

_CONNECT_TIMEOUT_S = 5.0
_SILENCE_S = 12.0
"""The time without data after which a connection is abandoned. Nodes send progress events more often than this."""
_BETWEEN_TRIES_S = 0.05
_CHUNK_BYTES = 1 << 16


class FailoverWatcher:
    """Watches `query`, reconnecting to the next node whenever a connection ends."""

    def __init__(
        self,
        nodes: Sequence[tuple[str, int]],
        query: str,
        first: int,
        leave_share: float,
        generator: random.Random,
        token: str = "",
    ) -> None:
        """`nodes` has the host and port of each node, and `first` is the index of the one to start with. `leave_share`
        is the probability that the watcher moves to another node after an event, without any failure.
        """
        self.leave_share = leave_share
        self._nodes = nodes
        self._query = query
        self._token = token
        self._cursor = first
        self._generator = generator
        self._refusals = 0
        """The number of consecutive nodes that refused the watch because they had compacted the history that it
        needs.
        """
        self.segments: list[WatchSegment] = []
        self.position: int | None = None
        self.last_failure = "nothing failed"
        self.gaps = 0
        """How often the watcher had to start over because no node still had the history that it needed."""

    async def run(self, is_over: Callable[[], bool], pause: Callable[[], Awaitable[None]]) -> None:
        """Watch until `is_over` returns True. After closing a connection voluntarily, await `pause` before
        reconnecting.
        """
        while not is_over():
            try:
                if await self._watch(is_over):
                    await pause()
            except (OSError, TimeoutError, httptools.HttpParserError) as error:
                self.last_failure = f"node {self._cursor % len(self._nodes)}: {error!r}"
            self._cursor += 1
            await asyncio.sleep(_BETWEEN_TRIES_S)

    async def _watch(self, is_over: Callable[[], bool]) -> bool:
        """Watch on one connection. Return True if the watcher closed it, and False if the node did."""
        segment = WatchSegment(self.position)
        async with aclosing(self._frames(*self._nodes[self._cursor % len(self._nodes)])) as frames:
            async for frame in frames:
                if not segment.frames:
                    self.segments.append(segment)
                segment.frames.append(frame)
                self._on_frame(frame)
                if is_over() or self._generator.random() < self.leave_share:
                    return True
        return False

    async def _frames(self, host: str, port: int) -> AsyncGenerator[WatchFrame]:
        """Yield the events that a node sends after the last revision seen, until the connection ends. Raises
        OSError.
        """
        headers = "" if self.position is None else f"Last-Event-ID: {self.position}\r\n"
        headers += f"Authorization: Bearer {self._token}\r\n" if self._token else ""
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port)
        try:
            writer.write(f"GET /watch?{self._query} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n".encode())
            async for frame in _events(reader):
                yield frame
        finally:
            writer.transport.abort()

    def _on_frame(self, frame: WatchFrame) -> None:
        if frame.kind in (CHANGE, PROGRESS):
            self.position = frame.id
            self._refusals = 0 if frame.kind == CHANGE else self._refusals
        elif frame.kind == COMPACTED:
            self._refusals += 1
            if self._refusals >= len(self._nodes):
                self.position, self._refusals = None, 0
                self.gaps += 1


class _ResponseBody:
    """The callbacks for the parser of one response."""

    def __init__(self) -> None:
        self.body = bytearray()
        self.is_complete = False

    def on_body(self, chunk: bytes) -> None:
        self.body += chunk

    def on_message_complete(self) -> None:
        self.is_complete = True


async def _events(reader: asyncio.StreamReader) -> AsyncGenerator[WatchFrame]:
    """Yield the complete events of a stream. Raises ConnectionError if the status is not 200, and TimeoutError if
    nothing arrives.
    """
    stream = _ResponseBody()
    parser = httptools.HttpResponseParser(stream)
    while not stream.is_complete:
        async with asyncio.timeout(_SILENCE_S):
            data = await reader.read(_CHUNK_BYTES)
        if not data:
            return
        parser.feed_data(data)
        if stream.body and parser.get_status_code() != 200:
            raise ConnectionError(f"{parser.get_status_code()} {bytes(stream.body[:200])!r}")
        *events, rest = bytes(stream.body).split(b"\n\n")
        stream.body[:] = rest
        for event in events:
            yield _frame(event.decode())


def _frame(event: str) -> WatchFrame:
    fields = dict(line.split(": ", 1) for line in event.split("\n") if ": " in line)
    data = json.loads(fields["data"])
    return WatchFrame(
        fields["event"],
        int(fields["id"]) if "id" in fields else None,
        data.get("revision", data.get("oldest_revision", 0)),
        data.get("previous", 0),
        {row["key"]: row.get("value", row.get("value_base64")) for row in data.get("changes", ())},
        monotonic_ns(),
    )
