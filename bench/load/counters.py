"""Steady loads that increment and read counters, which reveal lost writes, repeated writes and stale reads."""

from __future__ import annotations

import asyncio
import json
from abc import abstractmethod
from contextlib import AsyncExitStack

from bench.load.steady import Reader, SteadyLoad, Writer
from vaultdb import AsyncClient
from vaultdb.client.http import Connection, Response
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import monotonic_ns

TOTAL = "total"
"""The key of the counter that all requests of a TotalIncrementer share."""
_CLIENTS = 5
_CALL_TIMEOUT_S = 10.0


class Incrementer(Writer):
    """Increments a new counter with each request, and retries with an idempotency key. Each counter must end at 1, so
    `lost_writes` also finds the writes that were executed twice.
    """

    wrong_replies = 0

    def _prepare(self, number: int) -> tuple[str, str, str]:
        return "POST", f"counter/{number}", "1"

    async def _send(self, connection: Connection, method: str, key: str, value: str) -> Response:
        body = f'{{"by": {value}}}'.encode()
        response = await connection.request(method, f"/key/{key}/increment", body, (("Idempotency-Key", key),))
        if response.status == 200:
            self.wrong_replies += str(json.loads(response.body).get("value")) != value
        else:
            self.wrong_replies += response.status not in (429, 503, 504, 507)
        return response


class TotalIncrementer(Writer):
    """Increments the counter TOTAL with every request, so that its value keeps changing.

    `acknowledged` has the sum that each idempotency key returned, and `latest` the highest sum.
    """

    def _prepare(self, number: int) -> tuple[str, str, str]:
        return "POST", f"{TOTAL}/{number}", '{"by": 1}'

    async def _send(self, connection: Connection, method: str, key: str, value: str) -> Response:
        return await connection.request(method, f"/key/{TOTAL}/increment", value.encode(), (("Idempotency-Key", key),))

    def _on_success(self, prepared: tuple[str, str, str], response: Response) -> None:
        self.acknowledged[prepared[1]] = str(json.loads(response.body)["value"])
        self.latest = TOTAL, max(self.acknowledged.values(), key=int)


class TotalReader(Reader):
    """Reads the counter of a TotalIncrementer. It must have reached every sum that was acknowledged before the read."""

    def _on_success(self, prepared: tuple[str, str, str], response: Response) -> None:
        self.stale += int(response.body or 0) < int(prepared[2] or 0)


class _ClientLoad(SteadyLoad):
    """Sends each request as one call of the Python client, which alone chooses nodes and retries.

    The calls rotate over several clients, because each one reads from a single node, which it chooses at random.
    """

    async def run(self, until: asyncio.Event) -> None:
        addresses = [self._cluster.connection(node, 0).address for node in self.nodes]
        async with AsyncExitStack() as stack:
            self._clients: list[AsyncClient[bytes]] = [
                await stack.enter_async_context(AsyncClient(addresses, timeout_s=_CALL_TIMEOUT_S))
                for _ in range(_CLIENTS)
            ]
            await super().run(until)

    async def _request(self, number: int) -> None:
        begun_ns, prepared = monotonic_ns(), self._prepare(number)
        try:
            body = await self._call(self._clients[number % _CLIENTS], prepared[1])
        except VaultError:
            self.given_up += 1
        else:
            self.times.append((begun_ns, monotonic_ns()))
            self._on_success(prepared, Response(200, {}, body))

    @abstractmethod
    async def _call(self, client: AsyncClient[bytes], key: str) -> bytes:
        """Make the call, and return the key's value."""


class ClientIncrementer(_ClientLoad, Incrementer):
    """An Incrementer that uses the Python client."""

    async def _call(self, client: AsyncClient[bytes], key: str) -> bytes:
        value = await client.increment(key)
        self.wrong_replies += value != 1
        return b"%d" % value


class ClientReader(_ClientLoad, Reader):
    """A Reader that uses the Python client."""

    async def _call(self, client: AsyncClient[bytes], key: str) -> bytes:
        return await client.get(key) or b""
