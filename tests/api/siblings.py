"""Serves the in-memory backends to a real api process, on the ROUTER sockets of consensus and storage."""

from __future__ import annotations

import threading
from collections import deque
from functools import partial
from pathlib import Path

import zmq

from tests.api.backends import Backends
from tests.processes import PATIENCE_S
from vaultdb.wire import ipc, sockets


class SiblingsThread:
    """Serves the backends in a thread of the test process, so that a test can inspect them."""

    def __init__(
        self,
        consensus_endpoint: str,
        storage_endpoint: str,
        checkpoints: Path | None = None,
        backends: Backends | None = None,
    ) -> None:
        """Pass the `backends` of a stopped instance to keep its data."""
        self.backends = backends = backends or Backends()
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        consensus = sockets.bind_router(self._context, consensus_endpoint)
        storage = sockets.bind_router(self._context, storage_endpoint)
        self._handlers = {consensus: backends.on_consensus_message, storage: backends.on_storage_message}
        self._unsent: deque[tuple[zmq.Socket[bytes], bytes]] = deque()
        """Replies that are held until the api connects to their socket, as the real storage process holds them."""
        backends.checkpoints_dir = checkpoints
        backends.send_from_consensus = partial(self._send, consensus)
        backends.send_from_storage = partial(self._send, storage)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Close the sockets, but keep the data."""
        self._stop.set()
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()

    def close(self) -> None:
        self.stop()
        self.backends.close()

    def _serve(self) -> None:
        poller = zmq.Poller()
        for router in self._handlers:
            poller.register(router, zmq.POLLIN)
        while not self._stop.is_set():
            while self._unsent and sockets.try_send(self._unsent[0][0], ipc.API, self._unsent[0][1]):
                self._unsent.popleft()
            for router, _ in poller.poll(100):
                for _, frame in sockets.drain(router):
                    self._handlers[router](ipc.decode(frame))
        self._context.destroy(linger=0)

    def _send(self, router: zmq.Socket[bytes], frame: bytes) -> None:
        if self._unsent or not sockets.try_send(router, ipc.API, frame):
            self._unsent.append((router, frame))
