"""Listens on the Redis protocol port (`native_port`). If the port cannot be opened, the node still serves HTTP.

The node then tries to open the port again every few seconds, and reports the error in its log and as `api.redis.fault`
in /status.
"""

from __future__ import annotations

import asyncio
import socket

from vaultdb.api.gateway.counters import OUTCOMES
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
    """Return the socket options for TCP keep-alive.

    As in Redis, a connection may be idle forever, and the kernel detects a dead client within ten minutes. The times
    are those of Redis, and shorter than the usual idle timeout of firewalls. This is not a constant, because the module
    is also imported on systems without TCP_KEEPIDLE.
    """
    return [
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 300),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 100),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
    ]


class RedisServer:
    """Opens and closes the sockets that listen for Redis clients."""

    def __init__(
        self, connections: RedisConnections, addresses: list[str], certificates: ServerCertificates | None
    ) -> None:
        """`addresses` are the addresses to listen on. `certificates` is None if TLS is off."""
        self._connections = connections
        self._addresses = addresses
        self._port = connections.identity.port
        self._listeners = Listeners(connections, certificates, lambda: error("ERR this port requires TLS"))
        self._log = logger("api.redis")
        self._listen_error: str | None = None
        """The reason why the port could not be opened, or None."""
        self._retry_ns = 0
        self._scripts_starting: asyncio.Task[None] | None = None
        self._task: asyncio.Task[None] | None = None

    async def start_scripts(self) -> None:
        """Wait until the script process is ready or has failed to start, or until `leave` is called."""
        if not self._connections.is_stopping:
            self._scripts_starting = asyncio.ensure_future(self._connections.transactions.script_process.start())
            await asyncio.wait((self._scripts_starting,))

    async def open(self) -> None:
        """Start accepting connections. On failure, report the reason in the log and the status; `sweep` then retries
        periodically.
        """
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
                raise Fatal(f"cannot listen on port {self._port}: {error.strerror}") from error
        except Fatal as failure:
            self._retry_ns = monotonic_ns() + _RETRY_S * NS_PER_S
            if self._listen_error != str(failure):
                self._listen_error = str(failure)
                self._log.warning("cannot serve the Redis port; serving HTTP only", why=self._listen_error)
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
        """Stop accepting connections, and close the open ones once their requests are answered. Idempotent."""
        if not self._connections.is_stopping:
            self._connections.begin_shutdown()
            if self._scripts_starting is not None:
                self._scripts_starting.cancel()
            if self._listen_error is None:
                self._task = asyncio.ensure_future(self._listeners.close())

    async def close(self) -> None:
        """Shut down, and return when the last connection has closed."""
        self.leave()
        if self._task is not None:
            await self._task
        await self._listeners.abort_handshakes()
        await self._connections.wait_closed()
        self._connections.broker.close()
        self._connections.blocked_clients.close()
        self._connections.subscriber_counts.close()
        self._connections.sentinel.close()
        self._connections.transactions.script_process.close()

    def status(self) -> Fields:
        """Return the fields that describe this port in `/status`."""
        return {
            "port": self._port,
            "fault": self._listen_error,
            "connections": len(self._connections.open),
            "commands_total": self._connections.commands_total,
            "unsupported_total": self._connections.unsupported.total,
            "unsupported": self._connections.unsupported.status(),
            "large_hash": self._connections.counters.load.large_hashes.status(),
            "requests_total": {name: getattr(self._connections.counters.redis, name) for name in OUTCOMES},
        }
