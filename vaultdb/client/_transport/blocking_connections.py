"""Blocking connections to nodes, and their pool. The wire format is left to wires.py.

They use plain sockets for speed: a read over HTTP takes a third as long as with httpx, and two thirds as long as with
http.client.
"""

from __future__ import annotations

import contextlib
import select
import socket
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from vaultdb.client._core.requests import NodeReply, RawEvent, Request, WatchRequest, WriteId
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.runtime.threads import ThreadEvent, start_thread
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._core.sending.ports import CONNECT_TIMEOUT_S, NotConnected, must_be_native
from vaultdb.client._core.steps import Steps, run
from vaultdb.client._transport import in_memory, resolver
from vaultdb.client._transport.native_format import INCOMPLETE, NotNative
from vaultdb.client._transport.wires import Wire, wire_of
from vaultdb.errors import Compacted, Unauthorized, Unavailable, Unknown, VaultError
from vaultdb.net import hosts
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime import clock
from vaultdb.runtime.interrupts import is_thrown, raise_if_foreign

if TYPE_CHECKING:
    from vaultdb.net.tls import Trust  # imported only if TLS is used

RECEIVE_BYTES = 1 << 16
_IDLE_MAX = 64
"""The maximum number of idle connections to each port."""
_TIMEOUT_S_MIN = 0.001
"""The smallest socket timeout. A timeout of 0 would make the socket non-blocking."""


class ReadTimeout(Unknown):
    """The node sent no data within the timeout."""


class BlockingConnection:
    """A blocking connection to one port of a node, used for one request at a time or for one watch."""

    def __init__(
        self, port: NodePort, wire: Wire, trust: Trust | None, timeout_s: float, addresses: Sequence[str]
    ) -> None:
        """Connect, and wait for the node's reply to the greeting. Raises Unavailable, or NotNative if the port belongs
        to another cluster.
        """
        self.sock = _open_socket(port, trust, timeout_s, addresses)
        self.wire = wire
        self.received_bytes = 0
        self._is_readable = _readable_check(self.sock)
        self._name = port.node.name
        self.timeout_s = timeout_s
        self._process = forks.process()
        if wire.greeting:
            self.handshake(wire.greeting, wire.is_greeted, timeout_s)

    def handshake(self, data: bytes, has_begun: Callable[[], bool], timeout_s: float) -> None:
        """Send a greeting or a watch request, and wait until `has_begun` returns true. On failure, close the connection
        and raise Unavailable or the node's error.
        """
        deadline_ns = clock.deadline_after_ms(1000 * timeout_s)
        try:
            self._send(data, timeout_s)
            while not has_begun():
                self.receive(seconds_until(deadline_ns))
        except Unknown as error:
            self.close()
            raise Unavailable(str(error)) from error
        except BaseException:
            self.close()
            raise

    def request(self, data: bytes, timeout_s: float) -> Any:
        """Send a request and return the reply. Raises Unknown on a timeout or a lost connection."""
        self._send(data, timeout_s)
        self.receive(None)
        reply = self.wire.reply()
        return self._receive_rest(timeout_s) if reply is INCOMPLETE else reply

    def _receive_rest(self, timeout_s: float) -> Any:
        """Receive the rest of a reply that was incomplete after the first read. Raises Unknown."""
        deadline_ns = clock.deadline_after_ms(1000 * timeout_s)
        while (reply := self.wire.reply()) is INCOMPLETE:
            self.receive(seconds_until(deadline_ns))
        return reply

    def _send(self, data: bytes, timeout_s: float) -> None:
        try:
            if timeout_s != self.timeout_s:
                self._set_timeout(timeout_s)
            self.sock.sendall(data)
        except OSError as error:
            raise Unknown(f"could not send the request to {self._name}: {error.strerror or error}") from error

    def receive(self, timeout_s: float | None) -> None:
        """Receive data and pass it to the protocol parser. If `timeout_s` is None, the previous timeout applies. Raises
        Unknown.
        """
        try:
            if timeout_s is not None and timeout_s != self.timeout_s:
                self._set_timeout(timeout_s)
            data = self.sock.recv(RECEIVE_BYTES)
        except TimeoutError as error:
            raise_if_foreign(error)
            raise ReadTimeout(f"{self._name} did not respond in time") from error
        except OSError as error:
            raise Unknown(f"lost the connection to {self._name}: {error.strerror or error}") from error
        if not data:
            raise Unknown(f"{self._name} closed the connection")
        self.received_bytes += len(data)
        self.wire.feed(data)

    def receive_arrived(self) -> None:
        """Receive the data that has already arrived. Over TLS, `receive` gets only one record, often a single event."""
        limit = self.received_bytes + RECEIVE_BYTES
        try:
            while self.received_bytes < limit and self._is_readable():
                self.receive(0)
        except Unknown as error:  # The next `receive` reports a lost connection.
            raise_if_foreign(error)

    def _set_timeout(self, timeout_s: float) -> None:
        """Set the socket's timeout, and remember it so that calls with the same timeout can skip the system call."""
        self.sock.settimeout(max(timeout_s, _TIMEOUT_S_MIN))
        self.timeout_s = timeout_s

    def is_usable(self) -> bool:
        """Return whether this idle connection is still open."""
        return not self._is_readable()

    def close(self) -> None:
        self.sock.close()

    def __del__(self) -> None:
        """Close the connection if the program stopped iterating over a watch without closing it."""
        if hasattr(self, "sock"):
            self.close()

    def abort(self) -> None:
        """Shut the connection down from another thread, which wakes the thread that is reading from it."""
        if self._process != forks.process():  # in a forked child, this would shut down the parent's connection too
            return
        # SSLSocket.shutdown would also discard the TLS state, so use the plain socket class. That of eventlet has no
        # such method, and wraps a plain socket in `fd` instead.
        kind = socket.socket if hasattr(socket.socket, "shutdown") else socket.SocketType
        try:
            kind.shutdown(getattr(self.sock, "fd", self.sock), socket.SHUT_RDWR)
        except OSError as error:
            raise_if_foreign(error)


def _open_socket(port: NodePort, trust: Trust | None, timeout_s: float, addresses: Sequence[str]) -> socket.socket:
    """Connect a socket to the port. `trust` is None if the port does not use TLS. Raises Unavailable."""
    node = port.node
    try:
        if (local_socket := in_memory.connect(node.host)) is not None:
            local_socket.settimeout(timeout_s)
            return local_socket
        sock = hosts.connect_to_any(addresses, port.number, timeout_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock if trust is None else trust.context().wrap_socket(sock, server_hostname=node.host)
    except OSError as error:
        if trust is not None:
            raise trust.not_reached(node.name, error) from error
        raise Unavailable(f"{node.name} cannot be reached: {error.strerror or error}") from error


def _readable_check(one: socket.socket) -> Callable[[], object]:
    """Return a function that checks, without blocking, whether the socket has data or was closed by the peer."""
    if not hasattr(select, "poll"):
        return lambda: select.select([one], [], [], 0)[0]
    poll = select.poll()  # unlike select, it works with any number of open files
    poll.register(one, select.POLLIN)
    return lambda: poll.poll(0)


def seconds_until(deadline_ns: int) -> float:
    return clock.ms_until(deadline_ns) / 1000


class BlockingConnectionPool:
    """The connections of a blocking Client. A call has exclusive use of its connection, so threads and signal handlers
    need no lock.
    """

    def __init__(self, trust: Trust | None = None, login: TokenSource = NO_TOKEN) -> None:
        """`trust` is None if the nodes do not use TLS."""
        self._trust = trust
        self._login = login
        self._process = forks.process()
        self._idle: dict[NodePort, deque[BlockingConnection]] = defaultdict(deque)
        self._connecting: set[NodePort] = set()
        self._close_count = 0

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        if type(request) is WatchRequest:
            return NodeReply(self._watch(port, request, timeout_s), 0)
        connection = self._acquire(port)
        if connection is None:
            if port.cluster and not must_be_native(request):
                self._connect_in_background(port)
                raise NotConnected(f"all connections to {port.node.name} are in use")
            connection = self._connect(port, timeout_s)
            timeout_s = connection.timeout_s
        wire = connection.wire
        try:
            reply = connection.request(wire.encoded(request, write_id), timeout_s)
        # also on an interrupt: a late reply must not be taken for that of the next request
        except BaseException as error:
            connection.close()
            if isinstance(error, ReadTimeout):  # a firewall may have dropped the idle connections too
                self._close_idle(port)
            raise
        if wire.keeps_alive:
            self._release(port, connection)
        else:
            connection.close()
        try:
            return wire.answer_of(request, reply)
        except (NotNative, Unauthorized):  # the other connections to this port would get the same answer
            self._close_idle(port)
            raise

    def _connect(self, port: NodePort, timeout_s: float) -> BlockingConnection:
        """Open a new connection, whose `timeout_s` is what the lookup of the name has left. Raises the same errors as
        BlockingConnection.
        """
        deadline_ns = clock.deadline_after_ms(1000 * timeout_s)
        addresses = run(resolver.resolve(port.node, timeout_s, ThreadEvent), self)
        timeout_s = max(seconds_until(deadline_ns), _TIMEOUT_S_MIN)
        return BlockingConnection(port, wire_of(port, self._login), self._trust, timeout_s, addresses)

    def _connect_in_background(self, port: NodePort) -> None:
        """Open a connection for later calls in a background thread, unless the port is backing off or one is being
        opened already.
        """
        if port not in self._connecting and not port.is_backing_off(clock.boot_ns):
            is_started = False
            try:
                self._connecting.add(port)
                is_started = start_thread(
                    partial(self._add_connection, port, self._close_count), f"vaultdb connects to {port.node}"
                )
            finally:
                if not is_started:
                    self._connecting.discard(port)
                    port.failed(clock.boot_ns())

    def _add_connection(self, port: NodePort, close_count: int) -> None:
        try:
            connection = self._connect(port, CONNECT_TIMEOUT_S)
        except VaultError:
            port.failed(clock.boot_ns())
        else:
            port.opened()
            if close_count == self._close_count:
                self._release(port, connection)
            else:
                connection.close()
        finally:
            self._connecting.discard(port)

    def spawn(self, steps: Steps[None], name: str = "vaultdb measures the nodes") -> None:
        def execute() -> None:
            with contextlib.closing(BlockingConnectionPool(self._trust, self._login)) as pool:
                run(steps, pool)

        start_thread(execute, name)

    def sleep(self, seconds: float) -> None:
        clock.sleep_ms(1000 * seconds)

    def _watch(self, port: NodePort, watch: WatchRequest, timeout_s: float) -> BlockingConnection:
        connection = self._connect(port, timeout_s)
        connection.handshake(connection.wire.encoded(watch, None), connection.wire.is_watching, connection.timeout_s)
        return connection

    def receive(self, stream: BlockingConnection, timeout_s: float) -> Sequence[RawEvent]:
        deadline_ns = clock.deadline_after_ms(1000 * timeout_s)
        try:
            while not (events := stream.wire.events()):
                stream.receive(seconds_until(deadline_ns))
                if self._trust is not None:
                    stream.receive_arrived()
        except ReadTimeout:
            return ()
        except BaseException as error:
            if not isinstance(error, Compacted) and not is_thrown(error):
                stream.close()  # A signal may have lost data, so the watch has to reconnect.
            if isinstance(error, Unknown):
                raise Unavailable(str(error)) from error
            raise
        return events

    # Idle connections.

    def _acquire(self, port: NodePort) -> BlockingConnection | None:
        if self._process != forks.process():
            self.close()  # these are the child's copies; the parent keeps using its own
            self._connecting = set()
            self._process = forks.process()
        idle = self._idle.get(port)
        while idle:
            try:
                connection = idle.pop()
            except IndexError:  # another thread was quicker
                break
            if connection.is_usable():
                return connection
            connection.close()
        return None

    def _release(self, port: NodePort, connection: BlockingConnection) -> None:
        idle = self._idle[port]
        if len(idle) < _IDLE_MAX:
            idle.append(connection)
        else:
            connection.close()

    def _close_idle(self, port: NodePort) -> None:
        idle = self._idle.get(port)
        while idle:
            with contextlib.suppress(IndexError):  # another thread was quicker
                idle.pop().close()

    def close(self) -> None:
        """Close the idle connections. The others are closed when their calls end."""
        self._close_count += 1
        for port in list(self._idle):
            self._close_idle(port)
