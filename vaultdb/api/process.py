"""The api process: one event loop that runs the gateway, the HTTP and Redis servers, and a periodic tick for
heartbeats, timeouts and shutdown.
"""

from __future__ import annotations

import asyncio
import resource
import socket
from typing import Any

import uvloop
import zmq

from vaultdb import __version__
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.extensions import loop_guard
from vaultdb.api.extensions.loading import instance_dir_of
from vaultdb.api.gateway.counters import OUTCOMES, ApiCounters
from vaultdb.api.gateway.ipc.link import DealerLink
from vaultdb.api.http.app import create_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.server.state import refusal_without_tls
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.local_node import LocalNode
from vaultdb.api.model.results import Fields
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.server import RedisServer
from vaultdb.api.resp.session import RedisServerIdentity
from vaultdb.api.resp.txn import pages
from vaultdb.api.status.host import HostMonitor
from vaultdb.api.status.loop_hook import timed_iterations
from vaultdb.api.transport.listeners import BACKLOG, Listeners, bind, bind_error
from vaultdb.config import NodeConfig
from vaultdb.errors import BrokenInvariant, ExitCode, Fatal
from vaultdb.health.status_model import Status
from vaultdb.net import listen_address
from vaultdb.net.certificates import certificates_of
from vaultdb.net.tls import trust_of
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns, wall_ms
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.runtime.supervisor_link import SupervisorLink, tune_allocator
from vaultdb.wire.applied_table import AppliedTable

TICK_S = 0.05
IDLE_TICK_S = 0.2
READY_WAIT_MS = 3_000
"""How long a starting node refuses connections while it cannot serve, so that clients try other nodes. After this time
it accepts them, and its errors say what it is waiting for.
"""
STOP_GRACE_MS = 1_000
"""How long requests in flight may take to finish once the process has been asked to stop."""
STOP_LAST_MS = 200
"""The additional time after STOP_GRACE_MS for sending the last responses. Both together, plus two ticks, must fit into
this process's share of the node's shutdown time, `stop_deadline_ms`.
"""
_RESERVED_FILES = 160
"""The open files that clients cannot use up. The process needs them for itself, and to send refusals."""
_HTTP_ONLY_FILES = 16
"""The further files that Redis clients cannot use up, so that /status stays reachable."""


def run(node: NodeConfig, supervision: SupervisorLink) -> int:
    """Serve HTTP, and the Redis protocol if its port is free, until the supervisor stops the process. Raises
    ConfigInvalid, AddressTaken, IoFailed or BrokenInvariant.
    """
    addresses = listen_address.addresses(node, supervision)
    if not addresses:
        return ExitCode.CLEAN
    listeners = bind(addresses, node.me.http_port, "http")
    Status.from_json({})  # The first use builds the validators, which would stall the event loop.
    loop = uvloop.new_event_loop()
    asyncio.set_event_loop(loop)
    process = ApiProcess(node, supervision, loop, addresses)
    tune_garbage_collector()
    tune_allocator()
    try:
        with timed_iterations(loop, LOOP_TIMER):
            loop_guard.run_despite_exits(loop, process.serve(listeners))
    finally:
        process.close()
        for listener in listeners:
            listener.close()
        asyncio.set_event_loop(None)
        loop.close()
    if process.fatal is not None:
        raise process.fatal
    return ExitCode.CLEAN


class ApiProcess:
    """Owns everything that runs in the event loop: the sockets to consensus and storage, the gateway, and the HTTP and
    Redis servers.
    """

    def __init__(
        self, node: NodeConfig, supervision: SupervisorLink, loop: asyncio.AbstractEventLoop, addresses: list[str]
    ) -> None:
        """`addresses` are the local addresses to listen on."""
        self.fatal: Fatal | None = None
        """The error that made the process stop, or None."""
        self._node = node
        self._supervision = supervision
        self._loop = loop
        self._log = logger("api")
        self._counters = ApiCounters(NodeLoad(node.config.api.slow_request_ms))
        self._started_ns = monotonic_ns()
        self._stop_deadline_ns: int | None = None
        self._certificates = certificates_of(node.config.security, node.name)
        settings = node.config.api
        app = create_app(settings.extensions, instance_dir_of(node))
        silence_ms = node.config.supervisor.silence_timeout_ms
        self._guard = loop_guard.BlockingGuard(loop, silence_ms, supervision.heartbeat) if settings.extensions else None
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        consensus = DealerLink(loop, self._context, node.consensus_endpoint)
        storage = DealerLink(loop, self._context, node.storage_endpoint)
        local = self._gateway = LocalNode(loop, consensus, storage, node, supervision, self._counters, self._stats)
        pages.CACHE.shared = local.page_reader(()).cached
        authenticator = None
        if node.config.security.tokens:
            applied = AppliedTable.of(supervision.shared) if settings.shared_memory_reads else None
            authenticator = Authenticator(local, local.readiness, node.config.security, applied)
            self._counters.load.token_limits = authenticator.token_limits
        self._authenticator = authenticator
        has_fast_path = not settings.extensions if settings.fast_path is None else settings.fast_path
        self._handler = (FastPathHandler if has_fast_path else HttpHandler)(local, app, self._counters, authenticator)
        self._http = self._handler.connections(settings)
        if authenticator is None:
            self._http.trusted_hosts = node.config.trusted_hosts | {node.me.host.lower()}
        expiring_tokens = authenticator.expiring_tokens if authenticator is not None else list
        self._host_monitor = HostMonitor(node, loop, self._certificates, expiring_tokens, self._counters.write_times)
        self._listeners = Listeners(self._http, self._certificates, refusal_without_tls)
        self._is_serving = False
        self._stopping = asyncio.Event()
        identity = RedisServerIdentity(
            node.name,
            node.config.cluster.name,
            __version__,
            node.me.host,
            node.me.native_port,
            len(node.config.nodes),
            trust=trust_of(node.config.security),
            voters=supervision.voters,
        )
        self._redis_connections = RedisConnections(
            local,
            PubSubBroker(local.revision, local.changes),
            identity,
            settings.connections_max,
            settings.body_timeout_ms,
            authenticator,
            self._counters,
        )
        self._redis = RedisServer(self._redis_connections, addresses, self._certificates)
        allowed = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if 0 < (files := max(allowed // 2, allowed - _RESERVED_FILES)) < 2 * settings.connections_max:
            self._log.warning("the open file limit (ulimit -n) restricts connections", limit=allowed, connections=files)
            self._http.files_available = lambda: files - len(self._redis_connections.open)
            self._redis_connections.files_available = lambda: files - _HTTP_ONLY_FILES - len(self._http.open)

    async def serve(self, listeners: list[socket.socket]) -> None:
        """Serve until the process is asked to stop or `fatal` is set, then shut down gracefully. Raises
        AddressTaken.
        """
        self._loop.set_exception_handler(self._on_loop_exception)
        self._tick()
        await asyncio.gather(self._gateway.wait_until_serving(READY_WAIT_MS), self._redis.start_scripts())
        if self._stopping.is_set():
            return
        self._is_serving = True
        for listener in listeners:
            try:
                listener.listen(BACKLOG)
            except OSError as error:
                raise bind_error(self._node.me.http_address, error) from error
        self._log.info("serving", address=self._node.me.http_address, instance_id=self._gateway.instance_id)
        if (exposure := self._node.config.exposure) is not None:
            self._log.warning(exposure)
        await self._redis.open()
        await self._listeners.open(listeners)
        await self._stopping.wait()
        await self._listeners.close()
        self._http.begin_shutdown()
        await self._listeners.abort_handshakes()
        await self._http.wait_closed()
        await self._handler.drain()
        await self._redis.close()

    def close(self) -> None:
        """Fail the remaining requests and release all resources. The event loop must have stopped."""
        self._ticker.cancel()
        if self._guard is not None:
            self._guard.close()
        self._end_requests()
        self._gateway.backups.close()
        self._context.destroy(linger=0)

    def _tick(self) -> None:
        """Send a heartbeat, check deadlines and advance the shutdown. Runs every 50 ms, or every 200 ms when idle,
        which is the longest allowed interval between heartbeats.
        """
        LOOP_TIMER.enter("periodic tasks")
        is_idle = not self._gateway.operations and self._stop_deadline_ns is None
        self._ticker = self._loop.call_later(IDLE_TICK_S if is_idle else TICK_S, self._tick)
        now_ns = monotonic_ns()
        self._supervision.heartbeat()
        if self._guard is not None:
            self._guard.postpone()
        self._http.sweep(now_ns)
        self._redis.sweep(now_ns)
        if self._certificates is not None:
            self._certificates.sweep(now_ns)
        if self._stop_deadline_ns is None:
            self._host_monitor.sweep(now_ns)
            self._gateway.sweep(now_ns)
            self._gateway.readiness.sweep(now_ns)
            self._gateway.backups.sweep(now_ns)
            if self._supervision.stopping:
                self._stopping.set()
                self._gateway.stop_streams()
                self._redis.leave()
                self._stop_deadline_ns = deadline_after_ms(STOP_GRACE_MS)
                if not self._is_serving:
                    self._end_requests()
        elif now_ns >= self._stop_deadline_ns:
            # A late tick must not abort connections before the requests in flight have been given their errors.
            is_last = self._gateway.closed and now_ns >= self._stop_deadline_ns + STOP_LAST_MS * NS_PER_MS
            self._http.abort_all(stalled_only=not is_last)
            if is_last:
                self._redis_connections.abort_all()
            self._end_requests()

    def _end_requests(self) -> None:
        """Fail all requests that are still in flight. Idempotent."""
        if not self._gateway.closed:
            self._gateway.close()

    def _stats(self) -> Fields:
        counters = self._counters
        http, redis = counters.http, counters.redis
        return {
            "requests_total": {name: getattr(http, name) + getattr(redis, name) for name in OUTCOMES},
            "unserved_total": http.unserved + redis.unserved,
            "slow_total": counters.load.slow.total,
            "tokens": counters.load.clients.token_totals(),
            "writes_total": counters.writes,
            "reads_total": counters.reads,
            "resent_total": counters.resent,
            "stray_total": counters.stray,
            "watches": len(self._gateway.watches),
            "scans": self._gateway.scans.streams,
            "tables": {} if self._authenticator is None else self._authenticator.table_sizes,
            "connections": len(self._http.open),
            "redis": self._redis.status(),
            "uptime_s": (monotonic_ns() - self._started_ns) / NS_PER_S,
            "incarnation": self._gateway.instance_id,
            "time_ms": wall_ms(),
            "times": counters.times(),
            "loop": LOOP_TIMER.status(),
            "machine": self._host_monitor.stats(),
            **self._gateway.stats(),
        }

    def _on_loop_exception(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an exception that reached the event loop. If it concerns only a single connection, it is just logged.
        If it was raised by one of this process's own callbacks, it is a bug, and stops the process.
        """
        error = context.get("exception")
        if self._guard is not None and error is not None and loop_guard.is_from_foreign_callback(error):
            self._log.error("an extension's callback or task failed", what=context.get("message"), exc_info=error)
            return
        is_internal = isinstance(error, Exception) and not any(
            k in context for k in ("transport", "protocol", "task", "future")
        )
        if not is_internal or isinstance(error, OSError):
            self._log.warning("error in the event loop", what=context.get("message"), error=repr(error))
            return
        self._log.error("internal error in the event loop, stopping", what=context.get("message"), exc_info=error)
        self.fatal = error if isinstance(error, Fatal) else BrokenInvariant(f"{context.get('message')}: {error!r}")
        self._stopping.set()
        self._http.abort_all()
        self._redis.leave()
        self._redis_connections.abort_all()
        self._end_requests()
