"""The HTTP transport (docs/developing/http.md)."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Mapping, Sequence

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.base import (
    ATTEMPT_TIMEOUT_S,
    CONNECT_TIMEOUT_S,
    DirectTransport,
    HttpOpReply,
    OpResult,
    SendableOp,
    parse_error,
)
from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable, Unknown, VaultError


class HttpOpTransport(DirectTransport):
    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        super().__init__(addresses, rng)
        self._connections: dict[MachineAddress, Connection] = {}

    async def execute(self, request: SendableOp) -> OpResult:
        return await request.via_http(self._send)

    def connection(self, node: MachineAddress) -> Connection:
        if node not in self._connections:
            self._connections[node] = _ConnectTimeoutConnection(
                node.host, node.http, timeout_s=ATTEMPT_TIMEOUT_S, token=node.token
            )
        return self._connections[node]

    async def _send(
        self,
        method: str,
        path: str,
        body: object = b"",
        headers: Mapping[str, str] | None = None,
        *,
        same_node: bool = False,
    ) -> HttpOpReply:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()

        async def attempt(node: MachineAddress, idempotency_key: str | None) -> HttpOpReply:
            key_header = {} if idempotency_key is None else {"Idempotency-Key": idempotency_key}
            connection = self.connection(node)
            reply = await connection.request(method, path, data, tuple({**(headers or {}), **key_header}.items()))
            if 200 <= reply.status < 300:
                return HttpOpReply(reply.headers, reply.body)
            try:
                error = parse_error(json.loads(reply.body))
            except ValueError:
                raise Unknown(f"{reply.status} {reply.body[:200]!r}") from None
            error.revision = int(reply.headers.get("vaultdb-revision", 0)) or None
            raise error

        reply: HttpOpReply = await self.send_with_retries(attempt, is_write=method != "GET", same_node=same_node)
        return reply

    def batch_errors(self, reply: HttpOpReply) -> Sequence[VaultError]:
        """Returns the errors among the results of a batch. A transaction's reply also has results, but they have no
        status and count as successful.
        """
        return [parse_error(result) for result in reply.json.get("results", []) if result.get("status", 200) != 200]

    async def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


class _ConnectTimeoutConnection(Connection):
    """An HTTP connection with a connect timeout. A host without power does not refuse a connection; it never
    replies.
    """

    async def _connect(self) -> None:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await super()._connect()
        except TimeoutError as error:
            raise Unavailable(f"{self.address} cannot be reached within {CONNECT_TIMEOUT_S} s") from error
