"""ZeroMQ sockets with every option that matters set, and the only translation of its errors.

Every socket belongs to one thread and is made after the fork. A send that would block is refused, and the caller
counts it. Options and why: LINGER 0 (a stop does not wait for a dead peer), bounded HWM, MAXMSGSIZE, IMMEDIATE 1
(nothing queues for a peer that is not there), ROUTER_MANDATORY (a send to nobody is an error, not silence),
ROUTER_HANDOVER (a restarted peer replaces its predecessor), heartbeats on TCP (a stopped peer is noticed), with CURVE
ZAP_ENFORCE_DOMAIN (without it any key is let in while nobody answers which ones are).

Heartbeats: only a whole message counts as heard, and a PING waits behind the message that is being sent. So how long an
end is patient depends on what it gets. Large messages go from DEALER to ROUTER: the ROUTER waits for the largest on the
slowest link. The DEALER gets PINGs or pieces of snapshots, and notices soon that its peer has stopped. No TTL: nobody
tells the other end how patient to be.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket as tcp
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85
from zmq.utils.monitor import recv_monitor_message

from vaultdb import limits
from vaultdb.errors import AddressTaken, BrokenInvariant, IoFailed

Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

_ROUND_TRIP_AT, _RESENT_AT, _SENT_AT, _SPURIOUS_AT = 68, 100, 156, 216
"""Where `struct tcp_info` of Linux has tcpi_rtt, tcpi_total_retrans, tcpi_data_segs_out and tcpi_dsack_dups. It only
grows at its end.
"""


class PacketCounts(NamedTuple):
    """Those with data that a TCP connection has sent, and those of them that were lost."""

    sent: int
    resent: int
    round_trip_us: int = 0


def parse_tcp_info(info: bytes) -> PacketCounts | None:
    """The packets of a connection with this `struct tcp_info`; None if it has none. Those that were sent again although
    they had arrived are not lost, but late, as when one of the two machines is busy.
    """
    if len(info) < _SENT_AT + 4:
        return None
    sent, resent, spurious, round_trip_us = (
        int.from_bytes(info[at : at + 4], sys.byteorder) for at in (_SENT_AT, _RESENT_AT, _SPURIOUS_AT, _ROUND_TRIP_AT)
    )
    return PacketCounts(sent, max(0, resent - spurious), round_trip_us)


def packet_counts(fd: int) -> PacketCounts | None:
    """The packets of the connection with this descriptor; None if it is closed, or the system does not count them."""
    try:
        connection = tcp.socket(tcp.AF_INET, tcp.SOCK_STREAM, tcp.IPPROTO_TCP, fileno=fd)
        try:
            info = connection.getsockopt(tcp.IPPROTO_TCP, tcp.TCP_INFO, _SPURIOUS_AT + 4)
        finally:
            connection.detach()
    except (OSError, AttributeError):
        return None
    return parse_tcp_info(info)


CONNECTED = zmq.EVENT_HANDSHAKE_SUCCEEDED
"""For a monitor: a connection was made, and may be used."""

DONTWAIT = int(zmq.DONTWAIT)
_MORE = int(zmq.DONTWAIT | zmq.SNDMORE)
READABLE = int(zmq.POLLIN)
WRITABLE = int(zmq.POLLOUT)
"""As plain integers: to combine members of pyzmq's enums makes a new one each time, which costs more than a message."""

_HEARTBEAT_INTERVAL_MS = 500
_DEALER_TIMEOUT_MS = 2_000
_ROUTER_TIMEOUT_MS = 60_000
"""The largest message between nodes, some 7 MiB (an append, and an entry with one large batch), at 1 Mbit/s."""
_CONNECT_TIMEOUT_MS = 1_000
_HANDSHAKE_TIMEOUT_MS = 1_000
"""Then it is tried anew. The kernel sends a lost first packet again after 1 s, 3 s, 7 s and so on: after half a minute
without a network a peer would be back half a minute late.
"""
_ZAP_ENDPOINT = "inproc://zeromq.zap.01"
_ZAP_VERSION = b"1.0"
_ZAP_DOMAIN = b"vaultdb"
_RECONNECT_MS = 10
_RECONNECT_MAX_MS = 200


class CurveKeys(NamedTuple):
    """Keys of 32 bytes: this node's, and for a connection that it makes that of the listener."""

    public: bytes
    secret: bytes
    server: bytes = b""

    def __repr__(self) -> str:
        return "<keys>"  # wherever it might be shown


def curve_public(secret: bytes) -> bytes:
    return z85.decode(zmq.curve_public(z85.encode(secret)))


def _set_limits(socket: Socket) -> Socket:
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.SNDHWM, limits.SOCKET_HWM_MESSAGES)
    socket.setsockopt(zmq.RCVHWM, limits.SOCKET_HWM_MESSAGES)
    socket.setsockopt(zmq.MAXMSGSIZE, limits.MESSAGE_BYTES_MAX)
    return socket


def _set_tcp_options(socket: Socket, endpoint: str, timeout_ms: int) -> None:
    if endpoint.startswith("tcp://["):  # for names too it would be looked up alone, and most have an address of IPv4
        socket.setsockopt(zmq.IPV6, 1)
    socket.setsockopt(zmq.HEARTBEAT_IVL, _HEARTBEAT_INTERVAL_MS)
    socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, timeout_ms)
    socket.setsockopt(zmq.CONNECT_TIMEOUT, _CONNECT_TIMEOUT_MS)
    socket.setsockopt(zmq.HANDSHAKE_IVL, _HANDSHAKE_TIMEOUT_MS)


def bind_router(
    context: zmq.Context[Socket], endpoint: str, curve: CurveKeys | None = None, monitor_events: int = 0
) -> Socket:
    """A ROUTER bound to `endpoint` (ipc or tcp). Raises AddressTaken, or IoFailed when no such address is here.

    With `curve` it lets in whom the answers on `bind_admission` allow, and nobody while there are none.
    `monitor_events`: as for `connect_dealer`.

    A stale ipc path of a dead predecessor is replaced: the caller holds the lock of the data directory.
    """
    socket = _set_limits(context.socket(zmq.ROUTER))
    socket.setsockopt(zmq.ROUTER_MANDATORY, 1)
    socket.setsockopt(zmq.ROUTER_HANDOVER, 1)
    if curve is not None:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
        socket.setsockopt(zmq.ZAP_DOMAIN, _ZAP_DOMAIN)
        socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
    if monitor_events:
        socket.get_monitor_socket(monitor_events)
    if endpoint.startswith("tcp://"):
        _set_tcp_options(socket, endpoint, _ROUTER_TIMEOUT_MS)
    else:
        path = endpoint.removeprefix("ipc://")
        if len(os.fsencode(path)) > limits.IPC_PATH_BYTES_MAX:
            raise BrokenInvariant(f"socket path {path} is over {limits.IPC_PATH_BYTES_MAX} bytes")
        Path(path).unlink(missing_ok=True)
    try:
        socket.bind(endpoint)
    except zmq.ZMQError as error:
        socket.close()
        kind = IoFailed if error.errno in (errno.EADDRNOTAVAIL, errno.ENODEV) else AddressTaken
        raise kind(f"{endpoint} cannot be bound: {error.strerror}") from error
    return socket


def connect_dealer(
    context: zmq.Context[Socket],
    endpoint: str,
    routing_id: bytes | None = None,
    monitor_events: int = 0,
    curve: CurveKeys | None = None,
) -> Socket:
    """A DEALER that connects to `endpoint` now and for ever again.

    With `monitor_events`, `get_monitor_socket()` of the result is its monitor and misses nothing: one made after the
    connect can be too late for the first connection.
    """
    socket = _set_limits(context.socket(zmq.DEALER))
    socket.setsockopt(zmq.IMMEDIATE, 1)
    socket.setsockopt(zmq.RECONNECT_IVL, _RECONNECT_MS)
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, _RECONNECT_MAX_MS)
    if routing_id is not None:
        socket.setsockopt(zmq.ROUTING_ID, routing_id)
    if curve is not None:
        socket.setsockopt(zmq.CURVE_SERVERKEY, curve.server)
        socket.setsockopt(zmq.CURVE_PUBLICKEY, curve.public)
        socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
    if endpoint.startswith("tcp://"):
        _set_tcp_options(socket, endpoint, _DEALER_TIMEOUT_MS)
    if monitor_events:
        socket.get_monitor_socket(monitor_events)
    socket.connect(endpoint)
    return socket


UNKNOWN_ADDRESS = "unknown"


class AdmissionRequest(NamedTuple):
    """May somebody connect who has proved that this public key is his?"""

    request: bytes
    address: str
    key: bytes


def bind_admission(context: zmq.Context[Socket]) -> Socket:
    """On which libzmq asks who may connect to the listeners of this context that have keys."""
    socket = context.socket(zmq.REP)
    socket.setsockopt(zmq.LINGER, 0)
    socket.bind(_ZAP_ENDPOINT)
    return socket


def admission_requests(socket: Socket) -> Iterator[AdmissionRequest]:
    """Those that wait. Each must be answered before the next is taken."""
    while has_message(socket):
        frames = socket.recv_multipart(DONTWAIT)
        _, request, _, address, _, _, *credentials = frames
        yield AdmissionRequest(request, address.decode(errors="replace"), credentials[0] if credentials else b"")


def answer_admission(socket: Socket, admission: AdmissionRequest, name: str | None) -> None:
    """`name`: whose key it is; None: nobody's, who is turned away."""
    status, text = (b"400", b"unknown key") if name is None else (b"200", b"OK")
    socket.send_multipart([_ZAP_VERSION, admission.request, status, text, (name or "").encode(), b""], DONTWAIT)


_HANDSHAKE_FAILED = (zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL)
HANDSHAKE_EVENTS = int(zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED | sum(_HANDSHAKE_FAILED))
"""For the monitor of a listener that a HandshakeMonitor is to watch."""


class HandshakeMonitor:
    """Tells who failed to connect before it came to the question whether he may."""

    def __init__(self, listener: Socket) -> None:
        """`listener` was bound with the events WATCHED."""
        self.monitor: Socket = listener.get_monitor_socket(HANDSHAKE_EVENTS)
        self._addresses: dict[int, str] = {}
        """By descriptor: libzmq names no addresses, and the connection may be gone when one is looked up."""

    def failures(self) -> list[str]:
        """Their addresses; UNKNOWN_ADDRESS where the connection was gone too soon."""
        found, has_failed = [], False
        while has_message(self.monitor):
            event = recv_monitor_message(self.monitor)
            kind, descriptor = event["event"], event["value"]
            if kind == zmq.EVENT_ACCEPTED:
                self._addresses[descriptor] = _peer_address(descriptor)
            elif kind in _HANDSHAKE_FAILED:
                has_failed = True  # the next event is the end of the same connection
            elif kind == zmq.EVENT_DISCONNECTED:
                address = self._addresses.pop(descriptor, UNKNOWN_ADDRESS)
                if has_failed:
                    found.append(address)
                has_failed = False
        return found


def _peer_address(descriptor: int) -> str:
    with contextlib.ExitStack() as closing, contextlib.suppress(OSError):
        closing.callback(os.close, copy := os.dup(descriptor))
        connection = tcp.socket(fileno=copy)
        closing.pop_all()
        with connection:
            return str(connection.getpeername()[0])
    return UNKNOWN_ADDRESS


class SocketPoller:
    """Waits for several sockets and descriptors with one poll(2), where zmq.Poller needs one and more per socket.

    A socket's descriptor is edge-triggered: it tells of commands for the socket, not of messages, and whatever touches
    the socket takes the edge. So before it blocks, `wait` looks at those that may hold messages without an edge: the
    `two_way` ones, which are sent on, and those whose last readiness may not have been drained to the end.
    """

    def __init__(
        self, *, two_way: Iterable[Socket] = (), receiving: Iterable[Socket] = (), descriptors: Iterable[int] = ()
    ) -> None:
        """`receiving` sockets are never sent on. Every socket is for the caller's thread only."""
        self._two_way = list(two_way)
        self._poll = select.poll()
        self._sockets: dict[int, Socket] = {}
        self._to_recheck: list[Socket] = []
        for socket in (*self._two_way, *receiving):
            self.add(socket)
        for fd in descriptors:
            self.add_descriptor(fd)

    def add(self, socket: Socket) -> None:
        """Wait for this socket too; one that is never sent on."""
        fd = _descriptor(socket)
        self._sockets[fd] = socket
        self._poll.register(fd, select.POLLIN)
        self._to_recheck.append(socket)

    def add_descriptor(self, fd: int) -> None:
        self._poll.register(fd, select.POLLIN)

    def note_send(self, socket: Socket) -> None:
        """A socket that is not two-way was sent on once: that may have taken its edge."""
        if socket not in self._to_recheck:
            self._to_recheck.append(socket)

    def remove(self, socket: Socket) -> None:
        """To be called before the socket is closed."""
        fd = _descriptor(socket)
        del self._sockets[fd]
        self._poll.unregister(fd)
        self._to_recheck = [other for other in self._to_recheck if other is not socket]

    def wait(self, timeout_ms: float) -> set[Socket | int]:
        """The sockets that have messages and the descriptors that are readable; empty after `timeout_ms`."""
        ready: set[Socket | int] = {socket for socket in self._to_recheck if has_message(socket)}
        for fd, _ in self._poll.poll(0 if ready else timeout_ms):
            socket = self._sockets.get(fd)
            if socket is None:
                ready.add(fd)
            elif has_message(socket):
                ready.add(socket)
        self._to_recheck = [*self._two_way, *(source for source in ready if not isinstance(source, int))]
        return ready


def _descriptor(socket: Socket) -> int:
    fd = socket.getsockopt(zmq.FD)
    assert isinstance(fd, int)
    return fd


def has_message(socket: Socket) -> bool:
    """Whether a receive would return at once."""
    events = socket.getsockopt(zmq.EVENTS)
    assert isinstance(events, int)
    return events & READABLE != 0


def try_send(socket: Socket, *frames: bytes) -> bool:
    """Send without blocking. False: nothing was sent (no such peer, or its queue is full)."""
    try:
        for frame in frames[:-1]:
            socket.send(frame, _MORE)
        socket.send(frames[-1], DONTWAIT)
    except zmq.Again:
        return False
    except zmq.ZMQError as error:
        if error.errno == zmq.EHOSTUNREACH:
            return False
        raise
    return True


def drain_monitor(monitor: Socket) -> bool:
    """Take all events that wait; whether there were any."""
    found = False
    while has_message(monitor):
        recv_monitor_message(monitor)
        found = True
    return found


def drain(socket: Socket, messages_max: int = limits.DRAIN_MESSAGES_MAX) -> Iterator[list[bytes]]:
    """All messages that wait, as lists of frames, up to `messages_max`. To be asked when there are some: a receive that
    finds nothing costs an exception.
    """
    for _ in range(messages_max):
        try:
            yield socket.recv_multipart(DONTWAIT)
        except zmq.Again:
            return
        if not has_message(socket):
            return
