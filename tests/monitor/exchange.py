"""Sends requests to the monitor's application through the real connection code, in memory."""

from __future__ import annotations

import asyncio
import json

import h11

from tests.api.conversation import MemoryConnection, SlowTransport
from tests.processes import PATIENCE_S
from vaultdb.api.http.server.wsgi import WsgiHandler


class Exchange:
    """One request on a connection of its own. Underscores in the names of headers stand for hyphens."""

    def __init__(self, app, method, target, body=b"", *, address="127.0.0.1", **headers):
        self._link = MemoryConnection(WsgiHandler(app).handle, client=SlowTransport())
        self._link.connection.address = address
        self._parser = h11.Connection(h11.CLIENT)
        headers = {"host": "localhost", "content_length": str(len(body))} | headers
        fields = [(name.replace("_", "-"), value.strip().encode()) for name, value in headers.items()]
        self._link.send(self._parser.send(h11.Request(method=method, target=target, headers=fields)) + body)

    def leave(self):
        self._link.__exit__()

    async def head(self):
        head = await self._next()
        return head.status_code, {name.decode(): value.decode() for name, value in head.headers}

    async def body(self):
        body = b""
        while isinstance(part := await self._next(), h11.Data):
            body += part.data
        return body

    async def answer(self):
        """Return the status, headers and body."""
        with self._link:
            return *await self.head(), await self.body()

    async def event(self):
        """Return the id and data of the next event in the stream."""
        head, _, data = (await self._next()).data.decode().partition("\n")
        return head.removeprefix("id: "), json.loads(data.removeprefix("data: "))

    async def _next(self):
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            self._parser.receive_data(await asyncio.wait_for(self._link.client.take(), PATIENCE_S))
        return event
