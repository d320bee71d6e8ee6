"""Writes to one Redis connection, and runs its watches.

Replies and pub/sub messages are written in one piece. A watch event may be too large for that, and is pushed in chunks.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from vaultdb import limits
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.watches import OpenWatch


class RespWriter:
    """Writes to a Redis client's connection. A RESP3 push message may be written in several chunks, and no other data
    is let in between them. Push messages wait while the client is not reading.
    """

    def __init__(self, transport: asyncio.Transport, load: ConnectionLoad) -> None:
        self._load = load
        self._transport = transport
        self._is_paused = False
        self._partial_sender: object = None
        """The watch or long reply whose message is only partly written, or None. All other output waits until that
        message is complete.
        """
        self._held: list[bytes] = []
        """The replies and pub/sub messages that are held back until the partly written push message is complete."""
        self._held_bytes = 0
        self._waiting: list[asyncio.Future[None]] = []

    def write(self, data: bytes) -> None:
        """Write a reply or a pub/sub message without waiting. It is held back while a push is partly written."""
        if self._transport.is_closing():
            return
        if self._partial_sender is None:
            self._load.sent_bytes += len(data)
            self._transport.write(data)
        else:
            self._held.append(data)
            self._held_bytes += len(data)

    def enforce_unread_limit(self) -> None:
        """Abort the connection if the client has left too much data unread."""
        if self._transport.get_write_buffer_size() + self._held_bytes > limits.REDIS_UNREAD_BYTES_MAX:
            self._transport.abort()

    async def push(self, sender: object, data: bytes, *, has_more: bool) -> None:
        """Write one chunk of a push, after waiting until the transport is free. `has_more` says that further chunks of
        this push follow.
        """
        while self._is_paused or self._partial_sender not in (None, sender):
            waiter = asyncio.get_running_loop().create_future()
            self._waiting.append(waiter)
            await waiter
        self._partial_sender = None
        self.write(data)
        if has_more:
            self._partial_sender = sender
        elif self._held:
            held, self._held, self._held_bytes = self._held, [], 0
            self.write(b"".join(held))
        if not has_more:
            self._wake()

    def abandon_push(self, sender: object) -> None:
        """Note that `sender` has stopped. If its push is incomplete, abort the connection, because the client could not
        parse what follows.
        """
        if self._partial_sender is sender:
            self._transport.abort()

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._wake()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, []
        for waiter in waiting:
            if not waiter.done():
                waiter.set_result(None)


# Watches.


@dataclass(slots=True)
class _RunningWatch:
    stream: OpenWatch
    task: asyncio.Task[None]
    is_ending: bool = False


class ConnectionWatches:
    """The running watches of one connection, by the ids that the client has chosen."""

    def __init__(self, writer: RespWriter) -> None:
        self._writer = writer
        self._watches: dict[bytes, _RunningWatch] = {}
        self._is_closed = False

    def __contains__(self, id_: bytes) -> bool:
        return id_ in self._watches

    def begin(self, id_: bytes, stream: OpenWatch) -> None:
        """Start pushing a watch. Its first push is written in the next iteration of the event loop, after the reply to
        the command.
        """
        if self._is_closed:
            stream.close()
            return
        self._watches[id_] = _RunningWatch(stream, asyncio.ensure_future(self._push(id_)))

    async def end(self, id_: bytes) -> bool:
        """Stop a watch, and return whether it existed. It pushes nothing after this returns."""
        watch = self._watches.get(id_)
        if watch is None:
            return False
        watch.is_ending = True
        if not watch.stream.is_mid_change:
            watch.task.cancel()
        await asyncio.wait((watch.task,))
        return True

    def end_all(self) -> None:
        """Cancel all watches immediately. This aborts the connection if a push is partly written. Idempotent."""
        while self._watches:
            _, watch = self._watches.popitem()
            watch.task.cancel()
            watch.stream.close()  # a task that is cancelled before it starts would not close it

    def close(self) -> None:
        """Cancel all watches and accept no new ones, because the connection has closed."""
        self._is_closed = True
        self.end_all()

    async def _push(self, id_: bytes) -> None:
        watch = self._watches[id_]
        stream = watch.stream
        try:
            async for chunk in stream.chunks():
                await self._writer.push(stream, chunk, has_more=stream.is_mid_change)
                if watch.is_ending and not stream.is_mid_change:
                    return
        finally:
            if self._watches.get(id_) is watch:  # after `end_all`, another watch may have the id
                del self._watches[id_]
            self._writer.abandon_push(stream)
            stream.close()
            del watch  # A cancelled task keeps this frame, which would form a reference cycle.
