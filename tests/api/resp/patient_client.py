"""A client of an in-memory node that waits for its replies, however long they take."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from tests.api.load.ports import Ports
from tests.api.resp.node import Connection
from tests.api.resp.wire import Request, encoded, replies_of
from tests.processes import PATIENCE_S
from vaultdb.api.resp.session import RedisSession


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(0)


class PatientClient(Connection):
    @classmethod
    async def logged_in(cls, ports: Ports, token: str) -> PatientClient:
        client = cls(ports, (await ports.redis()).connections)
        assert await client.ask(("AUTH", ports.secrets[token])) == [b"OK"]
        return client

    @property
    def session(self) -> RedisSession:
        return self.protocol.dispatcher.session

    def send(self, *requests: Request) -> None:
        self.client.received = b""
        self.protocol.data_received(b"".join(encoded(*request) for request in requests))

    async def replies(self) -> list[Any]:
        await until(lambda: not self.protocol.dispatcher.is_busy and not self.protocol._unparsed)
        return replies_of(self.client.received)

    async def ask(self, *requests: Request) -> list[Any]:
        self.send(*requests)
        return await self.replies()
