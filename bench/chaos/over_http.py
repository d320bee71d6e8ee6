"""Reaches the cluster over HTTP (docs/http.md)."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Mapping, Sequence

from bench.chaos.asking import CONNECT_S, TRY_S, Direct, HttpReply, Request, Told, fault
from bench.chaos.site import MemberAddress
from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable, Unknown, VaultError


class Http(Direct):
    def __init__(self, addresses: Sequence[MemberAddress], generator: random.Random) -> None:
        super().__init__(addresses, generator)
        self._connections: dict[MemberAddress, Connection] = {}

    async def ask(self, request: Request) -> Told:
        return await request.http(self._ask)

    async def _ask(
        self,
        method: str,
        path: str,
        body: object = b"",
        headers: Mapping[str, str] | None = None,
        *,
        follows: bool = False,
    ) -> HttpReply:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()

        async def try_once(node: MemberAddress, name: str | None) -> HttpReply:
            named = {} if name is None else {"Idempotency-Key": name}
            connection = self._connections.get(node)
            if connection is None:
                connection = self._connections[node] = _Connection(node.host, node.http, timeout_s=TRY_S)
            reply = await connection.request(method, path, data, tuple({**(headers or {}), **named}.items()))
            if 200 <= reply.status < 300:
                return HttpReply(reply.headers, reply.body)
            try:
                error = fault(json.loads(reply.body))
            except ValueError:
                raise Unknown(f"{reply.status} {reply.body[:200]!r}") from None
            error.revision = int(reply.headers.get("vaultdb-revision", 0)) or None
            raise error

        reply: HttpReply = await self.carry(try_once, is_write=method != "GET", follows=follows)
        return reply

    def errors_in(self, reply: HttpReply) -> Sequence[VaultError]:
        """Only the results of a batch have a status."""
        return [fault(one) for one in reply.json.get("results", []) if one.get("status", 200) != 200]

    async def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


class _Connection(Connection):
    """Limits the time to connect, since a host without power does not refuse a connection but never answers."""

    async def _connect(self) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                await super()._connect()
        except TimeoutError as error:
            raise Unavailable(f"{self.address} cannot be reached within {CONNECT_S} s") from error
