"""The HTTP transport (docs/developing/http.md)."""

from __future__ import annotations

import asyncio
import functools
import itertools
import json
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Any

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.base import (
    ATTEMPT_TIMEOUT_S,
    CONNECT_TIMEOUT_S,
    DirectTransport,
    HttpOpReply,
    OpResult,
    SendableOp,
    may_retry,
    parse_error,
)
from bench.harness.cluster import TIMEOUT_MS
from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable, Unknown, VaultError

_RETRY_DELAY_S = 0.01
_SESSION_TTL_MS = 600_000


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


class PatientHttpTransport(HttpOpTransport):
    """Retries each write until it has a final reply. Raises TimeoutError if the cluster hangs."""

    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random, *, has_keys: bool = True) -> None:
        super().__init__(addresses, rng)
        self._has_keys = has_keys
        self.replayed = 0
        """The number of retries that got a stored reply."""

    async def send_with_retries(
        self, attempt: Callable[[MachineAddress, str | None], Awaitable[Any]], **_: bool
    ) -> Any:
        idempotency_key = next(self._idempotency_keys) if self._has_keys else None
        async with asyncio.timeout(TIMEOUT_MS / 1000):
            while True:
                try:
                    reply = await attempt(self.rng.choice(self.addresses), idempotency_key)
                    self._check_retried_batch(reply)
                    self.replayed += reply.headers.get("idempotent-replayed") == "true"
                    return reply
                except VaultError as error:
                    if not may_retry(error):
                        raise
                await asyncio.sleep(_RETRY_DELAY_S)


class SessionTransport(PatientHttpTransport):
    """Identifies each write by a sequence number in a session, which several transports share."""

    _session: str
    _sequences: Iterator[int]
    _in_flight: set[int]

    @classmethod
    async def open(cls, addresses: Sequence[MachineAddress], rng: random.Random, count: int) -> list[SessionTransport]:
        """Returns `count` transports that use one new session."""
        reply = await PatientHttpTransport(addresses, rng)._send("POST", "/session", {"ttl_ms": _SESSION_TTL_MS})
        shared = reply.json["session"], itertools.count(1), set[int]()
        transports = [cls(addresses, rng, has_keys=False) for _ in range(count)]
        for transport in transports:
            transport._session, transport._sequences, transport._in_flight = shared
        return transports

    async def execute(self, request: SendableOp) -> OpResult:
        self._in_flight.add(sequence := next(self._sequences))
        headers = {"Vaultdb-Session": f"{self._session}; seq={sequence}; lowest={min(self._in_flight)}"}
        try:
            return await request.via_http(functools.partial(self._send, headers=headers))
        finally:
            self._in_flight.remove(sequence)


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
