"""A slow link on loopback: a TCP relay that lets bytes pass at a given rate, in one direction."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable

from vaultdb.limits import KIB
from vaultdb.runtime.clock import sleep_ms

_BUFFER_BYTES = 16 * KIB
"""Of the kernel, so that what is on its way is not there at once."""
_CHUNKS_PER_S = 20


class SlowLink:
    """Accepts connections and passes them on to `target_port`. `slow_down`: what the target sends is slow; otherwise
    what is sent to it. The other direction is fast.
    """

    def __init__(self, target_port: int, bytes_per_s: int, *, slow_down: bool) -> None:
        self._target_port = target_port
        self._bytes_per_s = bytes_per_s
        self._slow_down = slow_down
        self._sockets: list[socket.socket] = []
        self._is_closed = False
        self.connections_total = 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._start(self._accept)

    def close(self) -> None:
        self._is_closed = True
        for end in (self._listener, *self._sockets):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def _start(self, target: Callable[..., None], *args: object) -> None:
        threading.Thread(target=target, args=args, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while not self._is_closed:
                client, _ = self._listener.accept()
                server = socket.create_connection(("127.0.0.1", self._target_port))
                self.connections_total += 1
                self._sockets += [client, server]
                (server if self._slow_down else client).setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
                self._start(self._pass, client, server, not self._slow_down)
                self._start(self._pass, server, client, self._slow_down)

    def _pass(self, source: socket.socket, sink: socket.socket, is_slow: bool) -> None:
        """Until one of them is closed; then both are."""
        with contextlib.suppress(OSError):
            while found := source.recv(self._bytes_per_s // _CHUNKS_PER_S if is_slow else _BUFFER_BYTES):
                sink.sendall(found)
                if is_slow:
                    sleep_ms(1000 * len(found) / self._bytes_per_s)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
