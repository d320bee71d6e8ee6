"""Accepts connections on a TLS port, and checks by the first byte whether the client speaks TLS.

A client that does not, usually because https:// was forgotten, gets an answer in its own protocol instead of silence.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
from collections import OrderedDict
from collections.abc import Callable

from vaultdb.net.certificates import ServerCertificates
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS

_HANDSHAKE = b"\x16"
"""The first byte that a client sends in a TLS handshake."""
_HANDSHAKE_TIMEOUT_S = 10
"""A client must send its first byte within this time, and then complete the handshake within the same time."""
_WAITING_MAX = 1024
"""The most connections that may be waiting for their first byte, including rejected connections that are still open.
The same limit applies separately to handshakes in progress. At the limit, the oldest connection is closed.
"""
_QUEUED_MAX = 64
"""While this many handshakes wait for a time slice, new clients stay in the kernel's backlog."""
_LINGER_S = 1
"""How long the input of a rejected client is discarded. Closing the connection at once would lose the reply."""
_PAUSE_S = 1
_SHUTDOWN_GRACE_S = 0.2
"""How long connected clients may take to finish their handshake at shutdown."""
_HANDSHAKE_NS = 2 * NS_PER_MS
"""A generous estimate of a handshake's CPU time. The event loop performs it, so a time slice cannot measure it."""

ProtocolFactory = Callable[[], asyncio.BaseProtocol]


def _has_left(client: socket.socket) -> bool:
    poll = select.poll()
    poll.register(client, getattr(select, "POLLRDHUP", 0))
    return bool(poll.poll(0))


class TlsListener:
    """Accepts connections at `listener` for as long as it is open. It can take the place of an asyncio.Server."""

    def __init__(
        self,
        listener: socket.socket,
        certificates: ServerCertificates,
        protocol_factory: ProtocolFactory,
        plaintext_reply: Callable[[], bytes],
    ) -> None:
        """`protocol_factory` creates the protocol of a connection. `plaintext_reply` returns the bytes to send to a
        client that does not use TLS.
        """
        self._listener = listener
        self._certificates = certificates
        self._protocol_factory = protocol_factory
        self._plaintext_reply = plaintext_reply
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[socket.socket, asyncio.TimerHandle] = {}
        self._tasks: OrderedDict[asyncio.Task[None], None] = OrderedDict()
        """The handshakes in progress, oldest first."""
        self._queued = 0
        listener.setblocking(False)
        self._is_open = True
        self._resume()

    def close(self) -> None:
        """Accept no new connections. Those that have been accepted are still served. Idempotent."""
        if self._is_open:
            self._is_open = False
            self._loop.remove_reader(self._listener)

    async def shutdown(self) -> None:
        """Stop accepting connections, and drop those that do not finish their handshake within a short grace period.

        A client sends its first request together with the end of the handshake. If it were dropped at once, it could
        not know whether that request was executed.
        """
        self.close()
        end_s = self._loop.time() + _SHUTDOWN_GRACE_S
        while (self._waiting or self._tasks) and self._loop.time() < end_s:
            await asyncio.sleep(0.01)
        for client in list(self._waiting):
            self._drop(client)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def add_client(self, client: socket.socket) -> None:
        """Wait for the first byte of a client that has connected."""
        client.setblocking(False)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if len(self._waiting) >= _WAITING_MAX:
            self._drop(next(iter(self._waiting)))
        self._wait(client, _HANDSHAKE_TIMEOUT_S, self._on_first_byte)

    def _wait(self, client: socket.socket, seconds: float, callback: Callable[[socket.socket], None]) -> None:
        self._waiting[client] = self._loop.call_later(seconds, self._drop, client)
        self._loop.add_reader(client, callback, client)

    def _accept(self) -> None:
        while self._queued < _QUEUED_MAX:
            try:
                client, _ = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:  # no file descriptor is left, and trying again at once would fail too
                self._loop.remove_reader(self._listener)
                self._loop.call_later(_PAUSE_S, self._resume)
                return
            self.add_client(client)
            if not loop_slices.has_time():
                return  # The listener stays readable, so the next iteration continues.

    def _resume(self) -> None:
        if self._is_open:
            self._loop.add_reader(self._listener, self._accept)

    def _on_first_byte(self, client: socket.socket) -> None:
        try:
            first = client.recv(1, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            first = b""
        if not first:
            self._drop(client)
            return
        self._stop_waiting(client)
        if first == _HANDSHAKE:
            if len(self._tasks) >= _WAITING_MAX:
                self._tasks.popitem(last=False)[0].cancel()
            task = self._loop.create_task(self._handshake(client))
            self._tasks[task] = None
            task.add_done_callback(lambda done: self._tasks.pop(done, None))
        else:
            self._refuse(client)

    async def _handshake(self, client: socket.socket) -> None:
        self._queued += 1
        try:
            await loop_slices.checkpoint("TLS handshake")
        except asyncio.CancelledError:
            client.close()
            raise
        finally:
            self._queued -= 1
        if _has_left(client):  # Otherwise, clients that time out and reconnect would keep the queue full.
            client.close()
            return
        loop_slices.charge(_HANDSHAKE_NS)
        with contextlib.suppress(OSError, ConnectionError):  # the client disconnected, or failed verification
            await self._loop.connect_accepted_socket(
                self._protocol_factory,
                client,
                ssl=self._certificates.context,
                ssl_handshake_timeout=_HANDSHAKE_TIMEOUT_S,
            )

    def _refuse(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            client.send(self._plaintext_reply())
            client.shutdown(socket.SHUT_WR)
        self._wait(client, _LINGER_S, self._discard)

    def _discard(self, client: socket.socket) -> None:
        try:
            is_closed = not client.recv(1 << 16)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            is_closed = True
        if is_closed:
            self._drop(client)

    def _stop_waiting(self, client: socket.socket) -> None:
        self._waiting.pop(client).cancel()
        self._loop.remove_reader(client)

    def _drop(self, client: socket.socket) -> None:
        self._stop_waiting(client)
        client.close()
