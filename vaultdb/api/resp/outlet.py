"""Sends on one connection: answers and messages in one piece each, and the pushes of watches, which may be too large
for that.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from vaultdb import limits
from vaultdb.api.node.node import WatchingStream


class Outlet:
    """Nothing comes between the pieces of a push. Who pushes waits while the client takes nothing."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._is_full = False
        self._pushing: object = None
        """Who has sent a part of a push; all others wait."""
        self._held: list[bytes] = []
        """To be sent behind it."""
        self._held_bytes = 0
        self._waiting: list[asyncio.Future[None]] = []

    def write(self, data: bytes) -> None:
        """An answer, or a message that nobody waits with."""
        if self._transport.is_closing():
            return
        if self._pushing is None:
            self._transport.write(data)
        else:
            self._held.append(data)
            self._held_bytes += len(data)

    def check(self) -> None:
        """Cut off a client that has left too much unread."""
        if self._transport.get_write_buffer_size() + self._held_bytes > limits.REDIS_UNREAD_BYTES_MAX:
            self._transport.abort()

    async def push(self, who: object, data: bytes, *, is_within: bool) -> None:
        """A piece of a push by `who`; `is_within`: there are more. Returns when it may have left."""
        while self._is_full or self._pushing not in (None, who):
            room = asyncio.get_running_loop().create_future()
            self._waiting.append(room)
            await room
        self._pushing = None
        self.write(data)
        if is_within:
            self._pushing = who
        elif self._held:
            held, self._held, self._held_bytes = self._held, [], 0
            self.write(b"".join(held))
        if not is_within:
            self._wake()

    def give_up(self, who: object) -> None:
        """`who` pushes no more. A push without its end makes all that would follow unreadable."""
        if self._pushing is who:
            self._transport.abort()

    def pause(self) -> None:
        self._is_full = True

    def resume(self) -> None:
        self._is_full = False
        self._wake()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, []
        for room in waiting:
            if not room.done():
                room.set_result(None)


# Watches.


@dataclass(slots=True)
class _Watching:
    stream: WatchingStream
    task: asyncio.Task[None]
    is_over: bool = False


class Watchings:
    """Owns them, by the ids that the client has given."""

    def __init__(self, outlet: Outlet) -> None:
        self._outlet = outlet
        self._all: dict[bytes, _Watching] = {}
        self._is_over = False

    def __contains__(self, id_: bytes) -> bool:
        return id_ in self._all

    def begin(self, id_: bytes, stream: WatchingStream) -> None:
        """Its first push comes in the next turn of the loop: behind the answer to the command."""
        if self._is_over:
            stream.close()
            return
        self._all[id_] = _Watching(stream, asyncio.ensure_future(self._push(id_)))

    async def end(self, id_: bytes) -> bool:
        """Whether there was such a watch. Nothing of it comes any more then."""
        watching = self._all.get(id_)
        if watching is None:
            return False
        watching.is_over = True
        if not watching.stream.is_within:
            watching.task.cancel()
        await asyncio.wait((watching.task,))
        return True

    def end_all(self) -> None:
        """At once: the connection breaks if a push has left in part. Idempotent."""
        while self._all:
            _, watching = self._all.popitem()
            watching.task.cancel()
            watching.stream.close()  # a task that has not begun yet would not

    def close(self) -> None:
        """The connection is over."""
        self._is_over = True
        self.end_all()

    async def _push(self, id_: bytes) -> None:
        watching = self._all[id_]
        stream = watching.stream
        try:
            async for chunk in stream.chunks():
                await self._outlet.push(stream, chunk, is_within=stream.is_within)
                if watching.is_over and not stream.is_within:
                    return
        finally:
            if self._all.get(id_) is watching:  # after `end_all`, another watch may have the id
                del self._all[id_]
            self._outlet.give_up(stream)
            stream.close()
