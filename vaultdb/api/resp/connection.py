"""One Redis connection: it feeds received bytes to the parser and the dispatcher, and does flow control.

It limits how much a client can send ahead, leave unread, and leave unfinished. Deadlines need no timers: each
connection has at most one, and a sweep over all connections runs several times a second.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection
from typing import cast

from vaultdb import limits
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import UnrestrictedNode
from vaultdb.api.resp.blocking import BlockedClients
from vaultdb.api.resp.commands import COMMANDS
from vaultdb.api.resp.databases import STALE_DATABASE
from vaultdb.api.resp.dispatcher import CommandDispatcher
from vaultdb.api.resp.login import RedisLogin
from vaultdb.api.resp.merging import PIPELINE_JOB
from vaultdb.api.resp.monitor import Monitor
from vaultdb.api.resp.parser import RequestTooLarge, RespParser, RespProtocolError, RespRequest, keys_of_gets
from vaultdb.api.resp.pipeline import COMMANDS_MAX
from vaultdb.api.resp.pubsub.broker import PubSubBroker, Subscriber
from vaultdb.api.resp.pubsub.notifier import Notifier
from vaultdb.api.resp.pubsub.subscriber_counts import SubscriberCounts
from vaultdb.api.resp.replies import Refusal, encode_push, error
from vaultdb.api.resp.sentinel import Member, Sentinel
from vaultdb.api.resp.session import RedisServerIdentity, RedisSession
from vaultdb.api.resp.txn.coordinator import TxnCoordinator
from vaultdb.api.resp.txn.scripts.process_client import ScriptProcess
from vaultdb.api.resp.txn.scripts.store import ScriptStore
from vaultdb.api.resp.unsupported import UnsupportedCommands
from vaultdb.api.resp.writer import ConnectionWatches, RespWriter
from vaultdb.api.transport.connections import SHUTDOWN_GRACE_MS, ConnectionSet, has_hung_up
from vaultdb.net import hosts
from vaultdb.net.certificates import client_common_name
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER

PIECE_BYTES = 2 * limits.KIB
"""The parser cannot be interrupted, so it is fed this many bytes at a time."""
_LARGE_PIECE_BYTES = 16 * limits.KIB
"""Within a large command, which costs little per byte, the pieces grow to this size."""
_SHORT_PIPELINE_BYTES = 32 * limits.KIB
_SHORT_PIPELINE_LINES = 256
_NEVER = 1 << 63


class RedisConnections(ConnectionSet["RedisConnection"]):
    """The state that all Redis connections of a node share. Calling it creates a connection."""

    def __init__(
        self,
        node: UnrestrictedNode,
        broker: PubSubBroker,
        identity: RedisServerIdentity,
        connections_max: int,
        timeout_ms: int,
        authenticator: Authenticator | None = None,
        counters: ApiCounters | None = None,
    ) -> None:
        """With an `authenticator`, clients use `node` only within the rights of their token. `counters` are shared
        with the HTTP server.
        """
        super().__init__(connections_max, timeout_ms)
        self.authenticator = authenticator
        self.node = node
        self.counters = counters or ApiCounters()
        self.identity = identity
        self.broker = broker
        self.notifier = Notifier(node, broker)
        self.subscriber_counts = SubscriberCounts(node, identity.name, broker, self.notifier)
        self.monitors: dict[int, Monitor] = {}
        me = Member(identity.name, identity.host, identity.port)
        self.sentinel = Sentinel(node, identity.cluster, me, self, identity.trust)
        script_process = ScriptProcess(identity.name)
        script_store = ScriptStore(node, script_process.check)
        self.transactions = TxnCoordinator(node, broker, self.notifier, script_store, script_process)
        self.blocked_clients = BlockedClients(node, self.transactions)
        self.unsupported = UnsupportedCommands()
        self.accepted = 0
        self.started_ns = monotonic_ns()
        self.reset_totals = 0, 0

    def __call__(self) -> RedisConnection:
        return RedisConnection(self)

    @property
    def commands_total(self) -> int:
        return self.counters.redis.answered

    def sessions(self) -> list[RedisSession]:
        return [connection.dispatcher.session for connection in self.open]

    def disconnect_clients(self) -> None:
        """Close all connections except those that have selected stale reads, which work without a quorum."""
        for connection in list(self.open):
            if connection.dispatcher.session.database != STALE_DATABASE:
                connection.disconnect()

    def kill(self, client_ids: Collection[int]) -> None:
        for connection in list(self.open):
            if connection.dispatcher.session.client_id in client_ids:
                connection.abort()

    def abort_all(self) -> None:
        for connection in list(self.open):
            connection.abort()

    def add_monitor(self, client_id: int, is_authorized: Callable[[], bool]) -> None:
        for connection in self.open:
            connection.leave_fast_path()
            if connection.dispatcher.session.client_id == client_id and not connection.is_lost:
                self.monitors[client_id] = Monitor(connection.push, is_authorized, connection.abort)

    def sweep(self, now_ns: int) -> None:
        super().sweep(now_ns)
        self.notifier.is_due = True
        for connection in [connection for connection in self.open if connection.dispatcher.latest_request]:
            connection.note_activity(now_ns)


class RedisConnection(asyncio.Protocol):
    """The asyncio protocol of one client connection that speaks the Redis protocol."""

    transport: asyncio.Transport

    def __init__(self, connections: RedisConnections) -> None:
        self._connections = connections
        connections.accepted += 1
        self.deadline_ns = _NEVER
        self._parser = RespParser()
        self._unparsed = bytearray()
        """The received bytes that wait for a time slice, or for room in the dispatcher's queue."""
        self._is_parse_deferred = False
        self._unanswered_bytes = 0
        """The approximate number of bytes received since the dispatcher was last idle."""
        self._final_error = b""
        self._is_ending = False
        """Whether further input is ignored, and the connection closes after the outstanding replies."""
        self.is_lost = False
        """Whether the socket is closed. The connection counts as open until its requests have been executed."""
        self._active_ns, self._latest_command = monotonic_ns(), "NULL"
        self._is_read_paused = False
        self._is_throttled = False
        self._fast_get_level: ConsistencyLevel | None = None
        """The consistency level for the fast path that answers GETs without the parser. It is None when that path
        must not be used: while a request is in flight, while the connection closes, or if the session's state changes
        how GET is answered.
        """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        connections = self._connections
        self.transport = cast(asyncio.Transport, transport)
        self._has_tls = transport.get_extra_info("ssl_object") is not None
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)
        self._load = connections.counters.load.clients.connect(host)
        self._writer = RespWriter(self.transport, self._load)
        self._subscriber = Subscriber(connections.broker, self._push, lambda: self.transport.abort())
        self._watches = ConnectionWatches(self._writer)
        address = hosts.with_port(host, port)
        local_host, *_ = transport.get_extra_info("sockname") or ("",)
        session = RedisSession(
            connections, self._subscriber, self._watches, self._load, connections.accepted, address, local_host
        )
        session.connection_fields = self._fields
        if connections.authenticator is not None:
            login = RedisLogin(connections.authenticator, self._load, client_common_name(transport))
            session.login = self._subscriber.login = login
        self.dispatcher = CommandDispatcher(
            connections.node, session, self._writer, self._update_state, self._has_hung_up
        )
        if len(connections.open) >= connections.connections_max:
            self.transport.write(error("ERR max number of clients reached"))  # clients recognize this exact text
            connections.counters.redis.refused += 1
            transport.close()
            self._is_ending = True
            return
        connections.open.add(self)
        if connections.is_stopping:
            self.begin_shutdown()
        elif self.dispatcher.is_awaiting_login:
            self.deadline_ns = connections.deadline_ns()

    def connection_lost(self, error: Exception | None) -> None:
        """Go on executing the requests that have arrived, because a producer need not wait for its replies. Long and
        blocking commands are stopped together with all later requests, and requests that only read are dropped.
        """
        dispatcher = self.dispatcher
        if isinstance(error, ConnectionError) and not (self._is_ending or self._has_tls):
            self._read_rest()
        self.is_lost = self._is_ending = dispatcher.session.has_left = True
        self.deadline_ns, dispatcher.is_write_paused = _NEVER, False
        if error is not None and not isinstance(error, OSError):  # A request has caused an internal error.
            self._unparsed.clear()
            dispatcher.waiting.clear()
        elif not self._unparsed and not any(map(_may_write, dispatcher.waiting)):
            dispatcher.waiting.clear()
        dispatcher.stop_blocking()
        self._connections.monitors.pop(dispatcher.session.client_id, None)
        self._subscriber.close()
        self._watches.close()
        self._writer.resume()  # A long reply may be waiting for the client to read.
        dispatcher.dispatch()
        self._update_state()

    def _read_rest(self) -> None:
        """Take what the kernel has received. The transport stops reading as soon as a reply cannot be sent."""
        if (socket := self.transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):
                while data := os.read(socket.fileno(), limits.MIB):
                    self._load.received_bytes += len(data)
                    self._unparsed += data

    def data_received(self, data: bytes) -> None:
        LOOP_TIMER.enter("Redis commands")
        self._load.received_bytes += len(data)
        dispatcher, level = self.dispatcher, self._fast_get_level
        if level is not None and (keys := keys_of_gets(data)) is not None and dispatcher.try_fast_gets(keys, level):
            if dispatcher.is_in_flight:
                self._fast_get_level = None
            return
        self._fast_get_level = None
        if self._is_ending:
            return
        self._unanswered_bytes += len(data)
        if self._unparsed or (len(data) > PIECE_BYTES and not _is_short_pipeline(data)):
            self._unparsed += data
            self._parse_batch()
        else:
            self._parse(data)
            dispatcher.dispatch()
        self._update_state()

    def eof_received(self) -> bool:
        """Stop reading, but keep the connection open for the outstanding replies. TLS cannot be half closed, so there
        this ends both directions.
        """
        self._is_ending = self.dispatcher.session.has_left = True
        self.dispatcher.stop_blocking()
        self._update_state()
        return not self.transport.is_closing() and self.transport.can_write_eof()

    def _has_hung_up(self) -> bool:
        return self._is_read_paused and not self.transport.is_closing() and has_hung_up(self.transport)

    def pause_writing(self) -> None:
        self._fast_get_level = None
        self._writer.pause()
        self.dispatcher.is_write_paused = True
        self.deadline_ns = self._connections.deadline_ns()

    def resume_writing(self) -> None:
        self._writer.resume()
        self.dispatcher.is_write_paused = False
        self.deadline_ns = _NEVER
        self.dispatcher.dispatch()
        self._update_state()

    def begin_shutdown(self) -> None:
        self._fast_get_level = None
        self.dispatcher.stop_blocking()
        if not self.dispatcher.is_busy and not self.dispatcher.is_write_paused:
            self.deadline_ns = monotonic_ns() + SHUTDOWN_GRACE_MS * NS_PER_MS

    def disconnect(self) -> None:
        """Drop the waiting requests, and close the connection once the commands in flight have been answered."""
        self._fast_get_level = None
        self._is_ending = self.dispatcher.session.has_quit = True
        self._unparsed.clear()
        self.dispatcher.waiting.clear()
        self.dispatcher.stop_blocking()
        self._update_state()

    def abort(self) -> None:
        """Drop the waiting requests and close the socket. Commands in flight are still executed, but not answered."""
        self.transport.abort()
        self.disconnect()
        self._connections.monitors.pop(self.dispatcher.session.client_id, None)
        self._connections.remove(self)

    def leave_fast_path(self) -> None:
        self._fast_get_level = None

    def note_activity(self, now_ns: int) -> None:
        """Take the dispatcher's latest request. Doing this only in sweeps keeps the clock off the path of requests."""
        request, self.dispatcher.latest_request = self.dispatcher.latest_request, None
        if request is not None:
            self._active_ns, self._latest_command = now_ns, _command_name(request)

    def _fields(self) -> dict[str, object]:
        self.note_activity(now_ns := monotonic_ns())
        socket = None if self.is_lost else self.transport.get_extra_info("socket")
        unparsed_bytes = len(self._unparsed) + self._parser.unfinished_bytes
        unsent_bytes = 0 if self.is_lost else self.transport.get_write_buffer_size()
        return {
            "fd": -1 if socket is None else socket.fileno(),
            "idle": (now_ns - self._active_ns) // NS_PER_S,
            "qbuf": unparsed_bytes,
            "omem": unsent_bytes,
            "tot-mem": unparsed_bytes + unsent_bytes + self.dispatcher.session.queue_bytes,
            "events": "r" * (not self._is_read_paused) + "w" * bool(unsent_bytes),
            "cmd": self._latest_command,
        }

    def on_deadline(self) -> None:
        if self.dispatcher.is_write_paused:
            self.abort()
        elif self.transport.is_closing():
            self.transport.abort()
        elif self.dispatcher.is_busy or self._unparsed:
            self.deadline_ns = _NEVER  # `_update_state` sets it again after the replies
        elif self._connections.is_stopping:
            self.transport.close()
        else:
            problem = (
                ("the client did not authenticate") if self.dispatcher.is_awaiting_login else "a command did not arrive"
            )
            self._protocol_error(f"{problem} within {self._connections.timeout_ms} ms")
            self._update_state()

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed(data, self.dispatcher.waiting)
        except RespProtocolError as malformed:
            self._unparsed.clear()
            self._protocol_error(str(malformed))
            login = self.dispatcher.session.login
            if isinstance(malformed, RequestTooLarge) and (login is None or login.principal is not None):
                self._connections.unsupported.add(Refusal("", str(malformed), is_limit=True), self._load)

    def _parse_batch(self) -> None:
        """Parse until a full batch of requests is waiting, and only then dispatch them, so that their writes share a
        commit. If the time slice expires first, `_update_state` defers the rest.
        """
        unparsed, dispatcher = self._unparsed, self.dispatcher
        while unparsed and len(dispatcher.waiting) < COMMANDS_MAX and not dispatcher.session.has_quit:
            if not loop_slices.has_time():
                return
            piece = bytes(unparsed[: min(PIECE_BYTES + self._parser.unfinished_bytes, _LARGE_PIECE_BYTES)])
            del unparsed[: len(piece)]
            self._parse(piece)
        dispatcher.dispatch()

    def _resume_parsing(self) -> None:
        self._is_parse_deferred = False
        try:
            self._parse_batch()
        except Exception as bug:  # noqa: BLE001  as in `data_received`, it ends only this connection
            logger("api.redis").error("closed a connection after an internal error", exc_info=bug)
            self.abort()
        self._update_state()

    def _protocol_error(self, reason: str) -> None:
        """Stop reading. The error is sent after the replies to all earlier requests."""
        self._final_error = error(f"ERR Protocol error: {reason}")
        self._is_ending = True
        self._connections.counters.redis.refused += 1
        self._load.requests += 1
        self._load.errors += 1

    def _push(self, message: list[bytes]) -> None:
        self._writer.write(encode_push(message, self.dispatcher.session.protocol))
        self._writer.enforce_unread_limit()

    def push(self, data: bytes) -> None:
        """Send something that the client has not requested."""
        self._writer.write(data)
        self._writer.enforce_unread_limit()

    def _throttle(self) -> None:
        """Stop reading for a moment. Commands that have already arrived are not delayed, so a keepalive in a pipeline
        does not wait once for each refused command before it.
        """
        self._load.must_throttle = False
        if not self._is_throttled:
            self._is_throttled = self._is_read_paused = True
            self.transport.pause_reading()
            asyncio.get_running_loop().call_later(limits.THROTTLE_MS / 1000, self._end_throttle)

    def _end_throttle(self) -> None:
        self._is_throttled = False
        self._update_state()

    def _update_state(self) -> None:
        """Pause or resume reading, set the deadline, or close the connection. Called after data was received or a reply
        was sent.
        """
        dispatcher = self.dispatcher
        if self._unparsed:
            if dispatcher.session.has_quit:
                self._unparsed.clear()
            elif not self._is_parse_deferred and len(dispatcher.waiting) < COMMANDS_MAX:
                self._is_parse_deferred = True
                loop_slices.defer(PIPELINE_JOB, self._resume_parsing)
        if self.is_lost or self.transport.is_closing():
            if dispatcher.session.has_quit:
                dispatcher.waiting.clear()
            if self.is_lost and not (dispatcher.is_busy or self._unparsed):
                self._load.close()
                self._connections.remove(self)
            return
        if self._load.must_throttle:
            self._throttle()
        if dispatcher.is_busy or self._unparsed:
            if not self._is_read_paused and self._unanswered_bytes > limits.REDIS_READ_AHEAD_BYTES:
                self._is_read_paused = True
                self.transport.pause_reading()
            return
        self._unanswered_bytes = 0
        if self._is_ending or dispatcher.session.has_quit:
            if self._final_error:
                self._writer.write(self._final_error)
            self.deadline_ns = self._connections.deadline_ns()
            self.transport.close()
            return
        if self._is_read_paused and not self._is_throttled:
            self._is_read_paused = False
            self.transport.resume_reading()
        if dispatcher.is_write_paused:
            return
        login, unfinished_bytes = dispatcher.session.login, self._parser.unfinished_bytes
        is_unauthenticated = login is not None and login.principal is None
        if self._connections.is_stopping:
            self.begin_shutdown()
        elif is_unauthenticated and unfinished_bytes > limits.REDIS_UNAUTHENTICATED_BYTES_MAX:
            limit = f"before AUTH, a command is limited to {limits.REDIS_UNAUTHENTICATED_BYTES_MAX} bytes"
            self._protocol_error(f"unauthenticated bulk length: {limit}")
            self._update_state()
        elif not is_unauthenticated and not unfinished_bytes:
            self.deadline_ns = _NEVER
            self._fast_get_level = dispatcher.session.fast_get_level
        elif self.deadline_ns == _NEVER:
            self.deadline_ns = self._connections.deadline_ns()


def _may_write(request: RespRequest) -> bool:
    command = COMMANDS.get(request[0].upper())
    return command is not None and (command.writes or command.group == "scripting")


def _command_name(request: RespRequest) -> str:
    """Return the name that CLIENT LIST shows for a request. It never contains other text that the client has sent."""
    if (command := COMMANDS.get(request[0].upper())) is None:
        return "NULL"
    name = b"|".join(request[:2]).lower() if command.subcommands is not None else b""
    return name.decode() if command.subcommands is not None and name in command.subcommands.usages else command.name


def _is_short_pipeline(data: bytes) -> bool:
    """Return whether `data` has so few commands that it is quick to parse, although it is larger than one piece."""
    return len(data) <= _SHORT_PIPELINE_BYTES and data.count(b"\n") <= _SHORT_PIPELINE_LINES
