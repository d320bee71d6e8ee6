"""Simulates a bad network in front of a node's port: every request arrives, but some replies do not.

A reply is dropped when its first bytes arrive, so the node has executed the request, and the client sees its connection
break. If the client had several requests in flight on the connection, it is unknown how many of the others were
executed.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from collections.abc import Iterator, Sequence

_CHUNK_BYTES = 1 << 16


class LossyProxy:
    """A TCP proxy that drops a share of the replies. It runs in one event loop, from `start` to `close`."""

    def __init__(
        self, port: int, share: float, generator: random.Random, *, host: str = "127.0.0.1", spared: int = 0
    ) -> None:
        """Forward to `port` on 127.0.0.1, and drop `share` of the replies.

        If `host` is another loopback address, the proxy listens there on the same port number as the node. The first
        `spared` replies of each connection are never dropped, so that a handshake can complete.
        """
        self._host = host
        self.spared = spared
        self._upstream_port = port
        self._share = share
        self._generator = generator
        self._tasks: set[asyncio.Task[None]] = set()
        self.port = 0
        self.passed = 0
        self.dropped = 0

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            self._serve, self._host, 0 if self._host == "127.0.0.1" else self._upstream_port
        )
        self.port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not self._server.is_serving():  # The connection was accepted just before `close`.
            writer.transport.abort()
            return
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", self._upstream_port)
        except OSError:
            writer.transport.abort()
            return
        finally:
            self._tasks.discard(task)
        connection = _ProxiedConnection(self, reader, writer, upstream_reader, upstream_writer)
        for direction in (connection.requests(), connection.replies()):
            task = asyncio.create_task(direction)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def should_drop(self) -> bool:
        is_dropped = self._generator.random() < self._share
        self.dropped += is_dropped
        self.passed += not is_dropped
        return is_dropped


@contextlib.contextmanager
def served(proxies: Sequence[LossyProxy]) -> Iterator[None]:
    """Run the proxies in a separate thread, for programs without an event loop."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        for proxy in proxies:
            asyncio.run_coroutine_threadsafe(proxy.start(), loop).result(10)
        yield
    finally:
        for proxy in proxies:
            if proxy.port:
                asyncio.run_coroutine_threadsafe(proxy.close(), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class _ProxiedConnection:
    """A client's connection and the matching connection to the node. When one closes, so does the other."""

    def __init__(
        self,
        proxy: LossyProxy,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        upstream_reader: asyncio.StreamReader,
        upstream_writer: asyncio.StreamWriter,
    ) -> None:
        self._proxy = proxy
        self._reader, self._writer = reader, writer
        self._upstream_reader, self._upstream_writer = upstream_reader, upstream_writer
        self._awaits_reply = False
        self._spared = proxy.spared

    async def requests(self) -> None:
        with self._abort_on_exit():
            while data := await self._reader.read(_CHUNK_BYTES):
                self._awaits_reply = True
                self._upstream_writer.write(data)
                await self._upstream_writer.drain()

    async def replies(self) -> None:
        with self._abort_on_exit():
            while data := await self._upstream_reader.read(_CHUNK_BYTES):
                if self._awaits_reply and self._spared:
                    self._spared -= 1
                elif self._awaits_reply and self._proxy.should_drop():
                    return
                self._awaits_reply = False
                self._writer.write(data)
                await self._writer.drain()

    @contextlib.contextmanager
    def _abort_on_exit(self) -> Iterator[None]:
        try:
            with contextlib.suppress(OSError):
                yield
        finally:
            self._writer.transport.abort()
            self._upstream_writer.transport.abort()
