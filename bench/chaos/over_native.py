"""Reaches the cluster over the native port, in RESP 3 (docs/protocol.md)."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import hiredis

from bench.chaos.asking import CONNECT_S, TRY_S, Direct, Request, Told, fault
from bench.chaos.site import MemberAddress
from vaultdb.errors import Rejected, Unavailable, Unknown, VaultError

_CHUNK_BYTES = 1 << 16


class Native(Direct):
    """Sends one RESP 3 command at a time."""

    def __init__(self, addresses: Sequence[MemberAddress], generator: random.Random) -> None:
        super().__init__(addresses, generator)
        self._lines: dict[MemberAddress, Line] = {}

    async def ask(self, request: Request) -> Told:
        return await request.native(self._ask)

    async def _ask(self, *words: str | int | bytes, follows: bool = False) -> Any:
        async def try_once(node: MemberAddress, name: str | None) -> Any:
            line = self._lines.get(node)
            if line is None:
                line = self._lines[node] = await Line.open(node)
            named = () if name is None else ("VAULT.IDEMPOTENT", name)
            try:
                reply = await line.ask(*named, *words)
            except Unknown:
                self._lines.pop(node).close()
                raise
            if isinstance(reply, VaultError):
                raise reply
            return reply

        return await self.carry(try_once, is_write=words[0] not in _READING, follows=follows)

    def errors_in(self, reply: Any) -> Sequence[VaultError]:
        return [one for one in reply if isinstance(one, VaultError)] if isinstance(reply, list) else []

    async def close(self) -> None:
        for line in self._lines.values():
            line.close()


_READING = {"VAULT.GET", "VAULT.VALUES", "VAULT.SCAN", "VAULT.NEXT"}
_NOTHING = object()


def _error(text: str) -> VaultError:
    """Parses an error line: a sentence, a tab, and JSON for programs."""
    sentence, _, rest = text.partition("\t")
    return fault({"detail": sentence, **json.loads(rest)}) if rest else Rejected(sentence)


@dataclass
class Line:
    """A connection to the native port."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    replies: Any = field(default_factory=lambda: hiredis.Reader(replyError=_error, notEnoughData=_NOTHING))

    @classmethod
    async def open(cls, node: MemberAddress) -> Line:
        """Connects to a node. Raises Unavailable."""
        try:
            async with asyncio.timeout(CONNECT_S):
                line = cls(*await asyncio.open_connection(node.host, node.native))
        except OSError as error:  # a TimeoutError too
            raise Unavailable(f"{node.host}:{node.native} cannot be reached: {error!r}") from error
        try:
            greeting = await line.ask("HELLO", 3)
        except Unknown as error:
            line.close()
            raise Unavailable(str(error)) from error
        if isinstance(greeting, VaultError):
            line.close()
            raise Unavailable(f"{node.host}:{node.native} refuses: {greeting}")
        return line

    async def ask(self, *words: str | int | bytes) -> Any:
        """Sends a command and returns the reply, which may be a VaultError. Raises Unknown if no reply comes."""
        self.writer.write(hiredis.pack_command(words))  # type: ignore[arg-type]
        try:
            async with asyncio.timeout(TRY_S):
                return await self.next()
        except TimeoutError as error:
            raise Unknown("the node does not answer") from error

    async def next(self) -> Any:
        """Returns the next reply or push message. Raises Unknown if the connection has ended."""
        while (reply := self.replies.gets()) is _NOTHING:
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
