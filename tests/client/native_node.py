"""A fake native port whose replies are scripted by the test."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Callable
from typing import Any, Self

import hiredis

from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort

CLUSTER = "c1"
Script = Callable[[list[bytes]], bytes]
"""Returns the reply to one command, and may block."""


class NativeNode(socketserver.ThreadingTCPServer):
    """A server that starts listening at once. `requests` records every command after the handshake, and `accepted`
    counts the connections.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 100

    def __init__(self, script: Script, cluster: str = CLUSTER) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.script = script
        self.cluster = cluster
        self.requests: list[list[bytes]] = []
        self.accepted = 0
        self.connections: list[socket.socket] = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    @property
    def port(self) -> int:
        return int(self.server_address[1])

    def node(self, http_port: int = 1) -> NodeEndpoint:
        """Return a client's endpoint for this node, with the native port already discovered."""
        node = NodeEndpoint("127.0.0.1", http_port, 0)
        node.native = self.native(node)
        return node

    def native(self, node: NodeEndpoint | None = None) -> NodePort:
        """Return a client's NodePort for this server."""
        return NodePort(node or NodeEndpoint("127.0.0.1", 1, 0), self.port, CLUSTER)

    def hang_up(self) -> None:
        for connection in self.connections:
            connection.shutdown(socket.SHUT_RDWR)

    def __exit__(self, *result: Any) -> None:
        self.shutdown()
        super().__exit__(*result)

    def __enter__(self) -> Self:
        return self


class _Handler(socketserver.BaseRequestHandler):
    server: NativeNode
    request: socket.socket

    def handle(self) -> None:
        self.server.accepted += 1
        self.server.connections.append(self.request)
        reader = hiredis.Reader()
        try:
            while data := self.request.recv(1 << 16):
                reader.feed(data)
                while command := reader.gets():
                    self.request.sendall(self._reply(command))
        except OSError:
            return

    def _reply(self, command: list[bytes]) -> bytes:
        if command[0] == b"HELLO":
            return b"%1\r\n+server\r\n+redis\r\n"
        if command[0] == b"VAULT.CLUSTER":
            return b"$%d\r\n%b\r\n" % (len(self.server.cluster), self.server.cluster.encode())
        self.server.requests.append(command)
        return self.server.script(command)
