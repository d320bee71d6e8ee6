"""A native port that answers as a test wants: without a node behind it."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Callable
from typing import Any, Self

import hiredis

from vaultdb.client._core.nodes import NodeEndpoint, NodePort

CLUSTER = "c1"
Script = Callable[[list[bytes]], bytes]
"""The reply to one command; it may wait."""


class NativeNode(socketserver.ThreadingTCPServer):
    """Listens from the beginning. `asked` has every command but the greeting, `accepted` counts connections."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 100

    def __init__(self, script: Script, cluster: str = CLUSTER) -> None:
        super().__init__(("127.0.0.1", 0), _Conversation)
        self.script = script
        self.cluster = cluster
        self.asked: list[list[bytes]] = []
        self.accepted = 0
        self.connections: list[socket.socket] = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    @property
    def port(self) -> int:
        return int(self.server_address[1])

    def node(self, http_port: int = 1) -> NodeEndpoint:
        """As a client has it once it knows the port."""
        node = NodeEndpoint("127.0.0.1", http_port, 0)
        node.native = self.native(node)
        return node

    def native(self, node: NodeEndpoint | None = None) -> NodePort:
        """This port as a client has it."""
        return NodePort(node or NodeEndpoint("127.0.0.1", 1, 0), self.port, CLUSTER)

    def hang_up(self) -> None:
        for connection in self.connections:
            connection.shutdown(socket.SHUT_RDWR)

    def __exit__(self, *told: Any) -> None:
        self.shutdown()
        super().__exit__(*told)

    def __enter__(self) -> Self:
        return self


class _Conversation(socketserver.BaseRequestHandler):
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
        self.server.asked.append(command)
        return self.server.script(command)
