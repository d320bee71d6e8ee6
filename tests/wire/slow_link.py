"""A slow link on loopback: a TCP relay that limits the bandwidth in one direction."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable

from vaultdb.limits import KIB
from vaultdb.runtime.clock import sleep_ms

_BUFFER_BYTES = 16 * KIB
"""The size of the kernel's receive buffer. It is small, so that the sender cannot hand over all its data at once."""
_CHUNKS_PER_S = 20


class SlowLink:
    """Accepts connections and relays them to `target_port`. If `slow_down` is set, data from the target is throttled.
    Otherwise, data to the target is throttled.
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
        """Copy from `source` to `sink` until either is closed, and then shut down both."""
        with contextlib.suppress(OSError):
            while found := source.recv(self._bytes_per_s // _CHUNKS_PER_S if is_slow else _BUFFER_BYTES):
                sink.sendall(found)
                if is_slow:
                    sleep_ms(1000 * len(found) / self._bytes_per_s)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
