"""Asyncio connections to nodes, and their pool. The wire format is left to wires.py."""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Self

from vaultdb.client._core.requests import (
    Get,
    GetMany,
    KeepLease,
    NodeReply,
    OpenSession,
    RawEvent,
    Request,
    ScanPage,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.runtime.event_loops import LoopEvent, LoopLocal, fail, start
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._core.sending.ports import CONNECT_TIMEOUT_S, NotConnected, must_be_native
from vaultdb.client._core.steps import Steps, run_async
from vaultdb.client._transport import in_memory, resolver
from vaultdb.client._transport.native_format import INCOMPLETE, NotNative
from vaultdb.client._transport.wires import Wire, wire_of
from vaultdb.errors import Unauthorized, Unavailable, Unknown, VaultError
from vaultdb.net import hosts
from vaultdb.net.tls import Trust, not_reached
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime import clock
from vaultdb.runtime.interrupts import raise_if_foreign

_NEW_SCANS_MAX = 4
"""The number of new scans that a connection pipelines. A node evicts the cursors of one that starts many at once."""
NATIVE_CONNECTIONS_MAX = 4
"""The maximum number of connections to one node's Redis protocol port. The limit applies separately to writes, stale
reads, new scans and other reads, which do not share connections.
"""
HTTP_CALLS_MAX = 256
"""The maximum number of concurrent calls over HTTP, each on its own connection. Further calls wait."""
_UNREAD_BYTES_MAX = 1 << 20
"""Reading from a watch's socket is paused once this many bytes are buffered."""


class AsyncConnection(asyncio.Protocol):
    """An asyncio connection to one port of a node, used either for requests or for one watch.

    A node replies to the requests of a connection in order. A call that timed out or was cancelled stays in the queue,
    because its reply may still arrive.
    """

    def __init__(self, port: NodePort, wire: Wire) -> None:
        self.wire = wire
        self._port = port
        self._transport: asyncio.Transport | None = None
        self._calls: deque[asyncio.Future[Any]] = deque()
        self._lost_reason = ""
        self._lost_cause: BaseException | None = None
        self._is_draining = False
        """True once the connection accepts no new calls."""
        self._is_streaming = False
        """Whether the connection is in its initial handshake or carries a watch. If so, incoming data only wakes the
        task in `wait_for_data`. Otherwise, each complete reply is handed to the oldest waiting call.
        """
        self._reader: asyncio.Future[None] | None = None
        self._unread_bytes = 0
        self.streamed_bytes = 0

    async def open(self, trust: Trust | None, deadline: float, addresses: Sequence[str] = ()) -> Self:
        """Connect, and wait for the node's reply to the greeting. `deadline` is a time on the loop's clock. Without
        `addresses`, the node's name is resolved here.

        Raises Unavailable, or NotNative if the port belongs to another cluster.
        """
        node = self._port.node
        loop = asyncio.get_running_loop()
        try:
            if (local_socket := in_memory.connect(node.host)) is not None:
                self._transport, _ = await loop.create_connection(lambda: self, sock=local_socket)
                return self
            context = None if trust is None else trust.context()
            async with asyncio.timeout_at(deadline):
                await self._connect(context, addresses)
        except OSError as error:  # includes TimeoutError
            raise not_reached(node.name, error) from error
        if self.wire.greeting:
            await self.handshake(self.wire.greeting, self.wire.is_greeted, deadline)
            self._is_streaming = False
        return self

    async def _connect(self, context: ssl.SSLContext | None, addresses: Sequence[str]) -> None:
        """Try each address like `hosts.connect`. asyncio would merge their errors into one that has no errno."""
        loop, node, port = asyncio.get_running_loop(), self._port.node, self._port.number
        errors = []
        if not addresses and not hosts.is_address(node.dns_name):
            addresses = await loop.run_in_executor(None, resolver.addresses_of, node.dns_name)
        for address in addresses or [node.dns_name]:
            try:
                self._transport, _ = await loop.create_connection(
                    lambda: self, address, port, ssl=context, server_hostname=None if context is None else node.host
                )
                return
            except (ssl.SSLError, ConnectionResetError):  # The address has accepted the connection.
                raise
            except OSError as error:
                raise_if_foreign(error)
                errors.append(error)
        raise hosts.main_error(errors)

    async def handshake(self, data: bytes, has_begun: Callable[[], bool], deadline: float) -> None:
        """Send a greeting or a watch request, and wait until `has_begun` returns true. On failure, close the connection
        and raise Unavailable or the node's error.
        """
        assert self._transport is not None
        self._is_streaming = True
        try:
            self._transport.write(data)
            async with asyncio.timeout_at(deadline):
                while not has_begun():
                    await self.wait_for_data()
        except (TimeoutError, Unknown) as error:
            self.close()
            raise Unavailable(str(error) or f"{self._port.node.name} did not respond in time") from error
        except BaseException:
            self.close()
            raise

    async def wait_for_data(self) -> None:
        """Wait until more data has arrived and been passed to the parser. Raises Unknown if the connection is lost."""
        assert self._transport is not None
        if self._lost_reason:
            raise _unknown(self._lost_reason, self._lost_cause)
        self._unread_bytes = 0
        self._transport.resume_reading()
        self._reader = asyncio.get_running_loop().create_future()
        try:
            await self._reader
        finally:
            self._reader = None

    async def request(self, data: bytes, deadline: float) -> Any:
        """Send a request and return the reply. Raises Unknown on a timeout or a lost connection."""
        if self._lost_reason:
            raise _unknown(self._lost_reason, self._lost_cause)
        assert self._transport is not None
        loop = asyncio.get_running_loop()
        reply = loop.create_future()
        try:
            self._calls.append(reply)
            self._transport.write(data)
        except BaseException:  # Later calls could get the replies to other requests.
            self.close()
            raise
        timer = loop.call_at(deadline, self._on_timeout, reply)
        try:
            return await reply
        finally:
            timer.cancel()

    def _on_timeout(self, reply: asyncio.Future[Any]) -> None:
        if not reply.done():
            fail(reply, _unknown(f"{self._port.node.name} did not respond in time", TimeoutError()))
            self.drain()

    def drain(self) -> None:
        """Stop accepting calls, and close the connection once those in flight have finished."""
        self._is_draining = True
        self._close_if_drained()

    def _close_if_drained(self) -> None:
        if self._is_draining and all(reply.done() for reply in self._calls):
            self.close()

    @property
    def in_flight(self) -> int:
        return len(self._calls)

    @property
    def is_usable(self) -> bool:
        return not (self._lost_reason or self._is_draining or self._transport is None or self._transport.is_closing())

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # Called by asyncio.

    def data_received(self, data: bytes) -> None:
        try:
            self.wire.feed(data)
            if self._is_streaming:
                self._wake(len(data))
                return
            wire, calls = self.wire, self._calls
            while (reply := wire.reply()) is not INCOMPLETE:
                call = calls.popleft()
                if not call.done():
                    call.set_result(reply)
        except (Unknown, IndexError) as error:
            self._fail_all(f"{self._port.node.name} sent an unexpected response: {error}", error)
            self.close()
        except BaseException:  # An interrupt may have lost a reply.
            self.close()
            raise
        else:
            if self._is_draining:
                self._close_if_drained()

    def _wake(self, received_bytes: int) -> None:
        self._unread_bytes += received_bytes
        self.streamed_bytes += received_bytes
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
        elif self._unread_bytes > _UNREAD_BYTES_MAX and self._transport is not None:
            self._transport.pause_reading()  # backpressure: the node waits too, and drops no events

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail_all(f"lost the connection to {self._port.node.name}{f': {exc}' if exc else ''}", exc)

    def _fail_all(self, message: str, cause: BaseException | None) -> None:
        if not self._lost_reason:
            self._lost_reason, self._lost_cause = message, cause
        calls, self._calls = self._calls, deque()
        for waiter in (*calls, self._reader):
            fail(waiter, _unknown(self._lost_reason, self._lost_cause))


def _unknown(message: str, cause: BaseException | None) -> Unknown:
    error = Unknown(message)
    error.__cause__ = cause
    return error


class AsyncWatchStream:
    """The event stream of a watch on one node."""

    _process = 0

    def __init__(self, connection: AsyncConnection) -> None:
        self._connection = connection
        self._loop, self._process = asyncio.get_running_loop(), forks.process()

    @property
    def received_bytes(self) -> int:
        return self._connection.streamed_bytes

    async def receive(self, timeout_s: float) -> Sequence[RawEvent]:
        if self._loop is not asyncio.get_running_loop():
            raise Unavailable("the watch's connection belongs to another event loop")
        connection = self._connection
        try:
            async with asyncio.timeout(timeout_s):
                while not (events := self._events()):
                    await connection.wait_for_data()
                return events
        except TimeoutError as error:
            raise_if_foreign(error)
            return ()
        except Unknown as error:
            raise Unavailable(str(error)) from error

    def _events(self) -> Sequence[RawEvent]:
        try:
            return self._connection.wire.events()
        except BaseException:  # An interrupt may have lost data, so the watch has to reconnect.
            self._connection.close()
            raise

    def abort(self) -> None:
        """Close the connection, from any thread. This also happens if the program drops an open watch."""
        if self._process == forks.process() and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._connection.close)

    close = abort

    def __del__(self) -> None:
        self.abort()


def pool_of(request: Request) -> str:
    """Return the name of the connection pool for a request. Replies arrive in order, so separate pools keep reads from
    waiting behind writes, and stale reads behind other reads. Leases are renewed with the reads, because a write can
    wait a long time for a transaction that holds its key. A new scan can wait a long time for a cursor.
    """
    if type(request) is ScanPage and not request.cursor:
        return "scan"
    if isinstance(request, Get | GetMany | ScanPage):
        return "stale" if request.level.read == "stale" else "read"
    return "read" if type(request) is KeepLease else "write"


class _LoopState:
    """The connections of one event loop."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.idle: dict[NodePort, deque[AsyncConnection]] = {}
        """Idle HTTP connections. Each serves one call at a time."""
        self.http_slots = asyncio.Semaphore(HTTP_CALLS_MAX)
        self.native: dict[tuple[NodePort, str], list[AsyncConnection]] = {}
        """The connections to Redis protocol ("native") ports, by port and pool name (see `pool_of`). Each connection
        pipelines many calls.
        """
        self.connecting: dict[NodePort, asyncio.Task[None]] = {}
        self.spawned: set[asyncio.Task[None]] = set()
        self.opening: dict[tuple[str, str], asyncio.Task[NodeReply]] = {}
        """The task that is opening a session, by the session's idempotency key and the token."""


class AsyncConnectionPool:
    """The connections of an AsyncClient, kept separately for each event loop. It has the methods of `steps.Transport`,
    as coroutines.
    """

    def __init__(self, trust: Trust | None = None, login: TokenSource = NO_TOKEN) -> None:
        """`trust` is None if the nodes do not use TLS."""
        self._trust = trust
        self._login = login
        self._loops = LoopLocal(_LoopState)

    def send(
        self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float
    ) -> Coroutine[Any, Any, NodeReply]:
        if type(request) is WatchRequest:
            return self._watch(port, request, timeout_s)
        if type(request) is OpenSession:
            return self._open_session(port, request, timeout_s)
        return self._send(port, request, write_id, timeout_s)

    async def _open_session(self, port: NodePort, request: OpenSession, timeout_s: float) -> NodeReply:
        """Open a session. Concurrent calls for the same session share one request."""
        state, key = self._loops.get(), (request.key, self._login.token)
        opening = state.opening.get(key)
        if opening is None or opening.done():
            opening = asyncio.create_task(self._send(port, request, None, timeout_s))
            # retrieve the error even if all waiters are gone
            opening.add_done_callback(lambda done: done.cancelled() or done.exception())
            state.opening = {key: opening}
        return await asyncio.shield(opening)

    async def _send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        state = self._loops.get()
        deadline = state.loop.time() + timeout_s
        if not port.cluster:
            return await self._send_over_http(state, port, request, write_id, deadline)
        connection = self._least_busy(state, port, request)
        if connection is None:
            if not must_be_native(request):
                raise NotConnected(f"all connections to {port.node.name} are in use")
            connection = await self._connect(port, deadline)
            state.native[port, pool_of(request)].append(connection)
        wire = connection.wire
        try:
            return wire.answer_of(request, await connection.request(wire.encoded(request, write_id), deadline))
        except (NotNative, Unauthorized):  # the other connections to this port would get the same answer
            for one in state.native[port, pool_of(request)]:
                one.drain()
            connection.drain()
            raise

    async def _connect(self, port: NodePort, deadline: float) -> AsyncConnection:
        """Open a new connection. Raises the same errors as `AsyncConnection.open`."""
        lookup = resolver.resolve(port.node, deadline - asyncio.get_running_loop().time(), LoopEvent)
        addresses = await run_async(lookup, self)
        return await AsyncConnection(port, wire_of(port, self._login)).open(self._trust, deadline, addresses)

    # Redis protocol ports.

    def _least_busy(self, state: _LoopState, port: NodePort, request: Request) -> AsyncConnection | None:
        """Return the connection with the fewest calls in flight, or None if there is none. If no connection is idle,
        start opening another one for later calls.
        """
        connections = state.native.setdefault((port, pool := pool_of(request)), [])
        best: AsyncConnection | None = None
        for connection in connections:
            if connection.is_usable and (best is None or connection.in_flight < best.in_flight):
                best = connection
        if best is None or best.in_flight:
            self._connect_in_background(state, port, connections)
        return None if best is not None and pool == "scan" and best.in_flight >= _NEW_SCANS_MAX else best

    def _connect_in_background(self, state: _LoopState, port: NodePort, connections: list[AsyncConnection]) -> None:
        """Open another connection in a background task, unless the pool is full, the port is backing off, or one is
        being opened already.
        """
        connections[:] = [connection for connection in connections if connection.is_usable]
        if (
            len(connections) < NATIVE_CONNECTIONS_MAX
            and port not in state.connecting
            and not port.is_backing_off(clock.boot_ns)
        ):
            task = state.connecting[port] = asyncio.create_task(self._add_connection(state, port, connections))
            task.add_done_callback(lambda _: state.connecting.pop(port, None))

    async def _add_connection(self, state: _LoopState, port: NodePort, connections: list[AsyncConnection]) -> None:
        try:
            connections.append(await self._connect(port, state.loop.time() + CONNECT_TIMEOUT_S))
            port.opened()
        except VaultError:
            port.failed(clock.boot_ns())

    # HTTP.

    async def _send_over_http(
        self, state: _LoopState, port: NodePort, request: Request, write_id: WriteId | None, deadline: float
    ) -> NodeReply:
        try:
            async with asyncio.timeout_at(deadline):
                await state.http_slots.acquire()
        except TimeoutError as error:
            raise Unavailable(
                f"timed out waiting for a connection, because this client already has {HTTP_CALLS_MAX} other calls in"
                " progress"
            ) from error
        idle = state.idle.setdefault(port, deque())
        connection = None
        try:
            while idle and (connection is None or not connection.is_usable):
                connection = idle.pop()
            if connection is None or not connection.is_usable:
                connection = await self._connect(port, deadline)
            wire = connection.wire
            reply = await connection.request(wire.encoded(request, write_id), deadline)
            if wire.keeps_alive:
                idle.append(connection)
                connection = None
            return wire.answer_of(request, reply)
        finally:
            # also on cancellation: a late reply must not be taken for that of the next request
            if connection is not None:
                connection.close()
            state.http_slots.release()

    # The other methods of the transport.

    async def spawn(self, steps: Steps[None]) -> None:
        async def execute() -> None:
            pool = AsyncConnectionPool(self._trust, self._login)
            try:
                await run_async(steps, pool)
            finally:
                await pool.close()

        spawned, task = self._loops.get().spawned, start(execute(), "vaultdb measures the nodes")
        spawned.add(task)
        task.add_done_callback(spawned.discard)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _watch(self, port: NodePort, watch: WatchRequest, timeout_s: float) -> NodeReply:
        deadline = asyncio.get_running_loop().time() + timeout_s
        connection = await self._connect(port, deadline)
        await connection.handshake(connection.wire.encoded(watch, None), connection.wire.is_watching, deadline)
        return NodeReply(AsyncWatchStream(connection), 0)

    async def receive(self, stream: AsyncWatchStream, timeout_s: float) -> Sequence[RawEvent]:
        return await stream.receive(timeout_s)

    async def close(self) -> None:
        if (state := self._loops.pop()) is not None:
            for task in (*state.connecting.values(), *state.spawned):
                task.cancel()
            for connection in (one for some in (*state.idle.values(), *state.native.values()) for one in some):
                connection.close()
            if state.spawned:
                await asyncio.wait(state.spawned)
        await asyncio.sleep(0)  # lets the loop close the sockets
