"""The native port: it listens, and says why when it cannot. A node serves HTTP without it."""

from __future__ import annotations

import asyncio
import socket

from vaultdb.api.model.results import Fields
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.replies import error
from vaultdb.api.transport.listeners import BACKLOG, Listeners, bind
from vaultdb.errors import Fatal
from vaultdb.net import hosts
from vaultdb.net.certificates import ServerCertificates
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.runtime.logs import logger

_RETRY_S = 5


def _keep_alive_options() -> list[tuple[int, int, int]]:
    """A connection may be idle for ever, as in Redis; the kernel notices within ten minutes that its client is gone.
    The times are those of Redis. They are shorter than those after which firewalls usually forget a connection.

    This is not a constant, because the module is also imported on systems without TCP_KEEPIDLE.
    """
    return [
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 300),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 100),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
    ]


class RedisServer:
    """Owns the listeners."""

    def __init__(
        self, connections: RedisConnections, addresses: list[str], certificates: ServerCertificates | None
    ) -> None:
        """`addresses`: where the node listens. `certificates`: None to speak no TLS."""
        self._connections = connections
        self._addresses = addresses
        self._port = connections.identity.port
        self._listeners = Listeners(connections, certificates, lambda: error("ERR this port speaks TLS"))
        self._log = logger("api.redis")
        self._listen_error: str | None = None
        """Why nobody can connect."""
        self._retry_ns = 0
        self._task: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Take connections, or say in log and status why not; then it is tried again now and then."""
        if self._connections.is_stopping:
            return
        try:
            listeners = bind(self._addresses, self._port, "redis", _keep_alive_options())
            try:
                for listener in listeners:
                    listener.listen(BACKLOG)
            except OSError as error:
                for listener in listeners:
                    listener.close()
                raise Fatal(f"port {self._port} cannot be listened on: {error.strerror}") from error
        except Fatal as fault:
            self._retry_ns = monotonic_ns() + _RETRY_S * NS_PER_S
            if self._listen_error != str(fault):
                self._listen_error = str(fault)
                self._log.warning("the native port is not served; HTTP is", why=self._listen_error)
            return
        self._listen_error = None
        await self._listeners.open(listeners)
        self._log.info("serving", address=hosts.with_port(self._addresses[0], self._port))

    def sweep(self, now_ns: int) -> None:
        self._connections.sweep(now_ns)
        if self._listen_error is not None and now_ns >= self._retry_ns and not self._connections.is_stopping:
            self._retry_ns = now_ns + _RETRY_S * NS_PER_S
            self._task = asyncio.ensure_future(self.open())

    def leave(self) -> None:
        """Nobody new is taken; who has connected gets the answers to what was sent, and is then left. Idempotent."""
        if not self._connections.is_stopping:
            self._connections.begin_shutdown()
            if self._listen_error is None:
                self._task = asyncio.ensure_future(self._listeners.close())

    async def close(self) -> None:
        """Returns when the last connection has ended."""
        self.leave()
        if self._task is not None:
            await self._task
        await self._listeners.abort_handshakes()
        await self._connections.wait_closed()
        self._connections.broker.close()
        self._connections.subscriber_counts.close()
        self._connections.transactions.script_process.close()

    def status(self) -> Fields:
        """For the status page."""
        return {
            "port": self._port,
            "fault": self._listen_error,
            "connections": len(self._connections.open),
            "commands_total": self._connections.commands_total,
        }
