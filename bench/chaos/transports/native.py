"""The transport for the native port, which speaks RESP 3 (docs/developing/protocol.md)."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import hiredis

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.base import (
    ATTEMPT_TIMEOUT_S,
    CONNECT_TIMEOUT_S,
    DirectTransport,
    OpResult,
    SendableOp,
    parse_error,
)
from vaultdb.errors import Rejected, Unavailable, Unknown, VaultError

_CHUNK_BYTES = 1 << 16


class NativeOpTransport(DirectTransport):
    """Sends one RESP 3 command at a time."""

    database = 0
    timeout_s = 0.0
    """How long to wait for a reply, if that is longer than usual."""

    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        super().__init__(addresses, rng)
        self._connections: dict[MachineAddress, NativeSocket] = {}

    async def execute(self, request: SendableOp) -> OpResult:
        return await request.via_native(self._send)

    async def _send(self, *words: str | int | bytes, same_node: bool = False) -> Any:
        async def attempt(node: MachineAddress, idempotency_key: str | None) -> Any:
            prefix = () if idempotency_key is None else ("VAULT.IDEMPOTENT", idempotency_key)
            return await self._execute(node, *prefix, *words)

        return await self.send_with_retries(attempt, is_write=words[0] not in _READ_COMMANDS, same_node=same_node)

    async def _execute(self, node: MachineAddress, *words: str | int | bytes) -> Any:
        """Sends a command to this node once, and returns the reply. Raises VaultError."""
        connection = self._connections.get(node)
        if connection is None:
            connection = self._connections[node] = await NativeSocket.open(node, self.database)
        try:
            reply = await connection.execute(*words, timeout_s=self.timeout_s)
        except Unknown:
            self._connections.pop(node).close()
            raise
        if isinstance(reply, VaultError):
            raise reply
        return reply

    def batch_errors(self, reply: Any) -> Sequence[VaultError]:
        return [result for result in reply if isinstance(result, VaultError)] if isinstance(reply, list) else []

    async def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


_READ_COMMANDS = {"VAULT.GET", "VAULT.VALUES", "VAULT.SCAN", "VAULT.NEXT"}
_INCOMPLETE = object()


def _parse_error_line(text: str) -> VaultError:
    """Parses an error line, which consists of a message, a tab, and details in JSON."""
    message, _, rest = text.partition("\t")
    return parse_error({"detail": message, **json.loads(rest)}) if rest else Rejected(message)


@dataclass
class NativeSocket:
    """A connection to a node's native port (Redis protocol)."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    replies: Any = field(
        default_factory=lambda: hiredis.Reader(replyError=_parse_error_line, notEnoughData=_INCOMPLETE)
    )

    @classmethod
    async def open(cls, node: MachineAddress, database: int = 0) -> NativeSocket:
        """Connects to a node. Raises Unavailable."""
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                connection = cls(*await asyncio.open_connection(node.host, node.native))
        except OSError as error:  # a TimeoutError too
            raise Unavailable(f"{node.host}:{node.native} cannot be reached: {error!r}") from error
        try:
            greeting = await connection.execute("HELLO", 3, *(("AUTH", "default", node.token) if node.token else ()))
            if database and not isinstance(greeting, VaultError):
                greeting = await connection.execute("SELECT", database)
        except Unknown as error:
            connection.close()
            raise Unavailable(str(error)) from error
        if isinstance(greeting, VaultError):
            connection.close()
            raise Unavailable(f"{node.host}:{node.native} refuses: {greeting}")
        return connection

    async def execute(self, *words: str | int | bytes, timeout_s: float = 0.0) -> Any:
        """Sends a command and returns the reply, which may be a VaultError. Raises Unknown if no reply comes."""
        self.writer.write(hiredis.pack_command(words))  # type: ignore[arg-type]
        try:
            async with asyncio.timeout(max(timeout_s, ATTEMPT_TIMEOUT_S)):
                return await self.next()
        except TimeoutError as error:
            raise Unknown("the node does not answer") from error

    async def next(self) -> Any:
        """Returns the next reply or push message. Raises Unknown if the connection has ended."""
        while (reply := self.replies.gets()) is _INCOMPLETE:
            try:
                data = await self.reader.read(_CHUNK_BYTES)
            except OSError as error:
                raise Unknown(f"the connection broke: {error}") from error
            if not data:
                raise Unknown("the node has closed the connection")
            self.replies.feed(data)
        return reply

    def close(self) -> None:
        self.writer.transport.abort()
