"""One connection in Redis' protocol, with bounds on what a client sends ahead, leaves unread and leaves unfinished.

No timer for each: a connection has at most one deadline, and a sweep over all connections runs some times a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

from vaultdb import hosts, limits
from vaultdb.api.access.door import Door
from vaultdb.api.node.node import Node
from vaultdb.api.open_connections import FAREWELL_MS, OpenConnections
from vaultdb.api.requests.levels import Level
from vaultdb.api.resp.atomic import Transactions
from vaultdb.api.resp.census import Census
from vaultdb.api.resp.conversation import Conversation
from vaultdb.api.resp.login import Login
from vaultdb.api.resp.messages import Messages, Subscriber
from vaultdb.api.resp.outlet import Outlet, Watchings
from vaultdb.api.resp.replies import error, pushed
from vaultdb.api.resp.requests import ProtocolFault, RequestReader, lone_key_of
from vaultdb.api.resp.session import Identity, Session
from vaultdb.api.resp.turn import Turn
from vaultdb.api.scripts.runner import ScriptProcess
from vaultdb.api.scripts.texts import Texts
from vaultdb.certificates import shown_name
from vaultdb.clock import NS_PER_MS, monotonic_ns
from vaultdb.versions import COMMANDS_WITH_AUTHORS

_NEVER = 1 << 63


class Connections(OpenConnections["RedisProtocol"]):
    """What all connections of a node share."""

    def __init__(
        self,
        node: Node,
        messages: Messages,
        identity: Identity,
        connections_max: int,
        timeout_ms: int,
        door: Door | None = None,
        http_answers: Callable[[], int] = lambda: 0,
    ) -> None:
        """With `door`, nobody gets `node` itself. `http_answers`: as for Turn."""
        super().__init__(connections_max, timeout_ms)
        self.door = door
        self.node = node
        self.turn = Turn(http_answers)
        self.identity = identity
        self.messages = messages
        self.census = Census(node, identity.name, messages)
        scripts = ScriptProcess(identity.name)
        self.transactions = Transactions(messages, Texts(node, scripts.check), scripts)
        self.accepted = 0
        self.begun_ns = monotonic_ns()
        self.commands = 0
        """Of connections that have ended."""

    def __call__(self) -> RedisProtocol:
        return RedisProtocol(self)

    @property
    def commands_total(self) -> int:
        return self.commands + sum(connection.conversation.commands for connection in self.open)

    @property
    def has_authors(self) -> bool:
        return self.node.commands_in_use >= COMMANDS_WITH_AUTHORS

    def sessions(self) -> list[Session]:
        return [connection.conversation.session for connection in self.open]

    def forget(self, connection: RedisProtocol) -> None:
        if connection in self.open:
            self.commands += connection.conversation.commands
        super().forget(connection)


class RedisProtocol(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        connections.accepted += 1
        self.deadline_ns = _NEVER
        self._reader = RequestReader()
        self._unanswered_bytes = 0
        """Received since nothing was waiting, about."""
        self._fault = b""
        self._is_ending = False
        """Nothing more is read."""
        self._is_paused = False
        """Reading is."""
        self._lone_level: Level | None = None
        """Of a GET that comes alone now. None: something is under way, or the connection ends, or the client has chosen
        what matters to it.
        """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        connections = self._connections
        self.transport = cast(asyncio.Transport, transport)
        self._outlet = Outlet(self.transport)
        self._subscriber = Subscriber(connections.messages, self._push, lambda: self.transport.abort())
        self._watchings = Watchings(self._outlet)
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)
        address = hosts.with_port(host, port)
        session = Session(connections, self._subscriber, self._watchings, connections.accepted, address)
        if connections.door is not None:
            login = Login(connections.door, host, shown_name(transport))
            session.login = self._subscriber.login = login
        self.conversation = Conversation(connections.node, session, connections.turn, self._outlet.write, self._go_on)
        if len(connections.open) >= connections.connections_max:
            self.transport.write(error("ERR max number of clients reached"))  # clients know it by these very words
            transport.close()
            self._is_ending = True
            return
        connections.open.add(self)
        if connections.is_leaving:
            self.leave()
        elif self.conversation.is_of_stranger:
            self.deadline_ns = connections.deadline_ns()

    def connection_lost(self, _: Exception | None) -> None:
        """Commands that are under way are carried out; nobody hears of it."""
        self._is_ending = True
        self.conversation.waiting.clear()
        self._subscriber.end()
        self._watchings.close()
        self._connections.forget(self)

    def data_received(self, data: bytes) -> None:
        conversation, level = self.conversation, self._lone_level
        if level is not None and (key := lone_key_of(data)) is not None and conversation.get_alone(key, level):
            if conversation.is_under_way:
                self._lone_level = None
            return
        self._lone_level = None
        if self._is_ending:
            return
        self._unanswered_bytes += len(data)
        try:
            self._reader.feed(data, conversation.waiting)
        except ProtocolFault as fault:
            self._refuse(str(fault))
        conversation.proceed()
        self._go_on()

    def eof_received(self) -> bool:
        """The client sends no more, and still gets its answers, but for TLS: there this ends both directions."""
        self._is_ending = True
        self._go_on()
        return not self.transport.is_closing() and self.transport.can_write_eof()

    def pause_writing(self) -> None:
        self._lone_level = None
        self._outlet.pause()
        self.conversation.is_held = True
        self.deadline_ns = self._connections.deadline_ns()

    def resume_writing(self) -> None:
        self._outlet.resume()
        self.conversation.is_held = False
        self.deadline_ns = _NEVER
        self.conversation.proceed()
        self._go_on()

    def leave(self) -> None:
        self._lone_level = None
        if not self.conversation.is_busy and not self.conversation.is_held:
            self.deadline_ns = monotonic_ns() + FAREWELL_MS * NS_PER_MS

    def overdue(self) -> None:
        if self.conversation.is_held or self.transport.is_closing():
            self.transport.abort()
        elif self.conversation.is_busy:
            self.deadline_ns = _NEVER  # the answers come first, and then `_go_on`
        elif self._connections.is_leaving:
            self.transport.close()
        else:
            what = "no token was shown" if self.conversation.is_of_stranger else "a command did not arrive"
            self._refuse(f"{what} within {self._connections.timeout_ms} ms")
            self._go_on()

    def _refuse(self, why: str) -> None:
        """Read no more, and say so behind the answers to what came before."""
        self._fault = error(f"ERR Protocol error: {why}")
        self._is_ending = True

    def _push(self, message: list[bytes]) -> None:
        self._outlet.write(pushed(message, self.conversation.session.protocol))
        self._outlet.check()

    def _go_on(self) -> None:
        """After something has come or was answered: read on, wait or end."""
        conversation = self.conversation
        if self.transport.is_closing():
            return
        if conversation.is_busy:
            if not self._is_paused and self._unanswered_bytes > limits.REDIS_READ_AHEAD_BYTES:
                self._is_paused = True
                self.transport.pause_reading()
            return
        self._unanswered_bytes = 0
        if self._is_ending or conversation.session.is_over:
            if self._fault:
                self._outlet.write(self._fault)
            self.deadline_ns = self._connections.deadline_ns()
            self.transport.close()
            return
        if self._is_paused:
            self._is_paused = False
            self.transport.resume_reading()
        if conversation.is_held:
            return
        login, unfinished_bytes = conversation.session.login, self._reader.unfinished_bytes
        is_stranger = login is not None and login.visitor is None
        if self._connections.is_leaving:
            self.leave()
        elif is_stranger and unfinished_bytes > limits.REDIS_STRANGER_BYTES_MAX:
            most = f"before AUTH, a command has at most {limits.REDIS_STRANGER_BYTES_MAX} bytes"
            self._refuse(f"unauthenticated bulk length: {most}")
            self._go_on()
        elif not is_stranger and not unfinished_bytes:
            self.deadline_ns = _NEVER
            self._lone_level = conversation.session.lone_level
        elif self.deadline_ns == _NEVER:
            self.deadline_ns = self._connections.deadline_ns()
