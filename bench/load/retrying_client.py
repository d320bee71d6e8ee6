"""A client that retries a request on one node after another until it gets a final reply."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from vaultdb.client.http import Connection, Response
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, ms_until

_TRY_TIMEOUT_S = 4.0
_GIVE_UP_MS = 60_000
_BETWEEN_TRIES_S = 0.01

HeaderList = tuple[tuple[str, str], ...]


class RetryingClient:
    """An HTTP client that sends one request at a time, and retries it. Every request must be safe to repeat."""

    def __init__(self, targets: Sequence[int], *, connect: Callable[[int, float], Connection]) -> None:
        """`targets` are the nodes, and `connect` takes one of them and a timeout."""
        self._targets = targets
        self._connect = connect
        self._cursor = 0
        self._connections: dict[int, Connection] = {}

    async def request(self, method: str, path: str, body: bytes = b"", headers: HeaderList = ()) -> Response:
        """Return the first answer that is neither 429 nor 5xx. Raises Unavailable if there is none."""
        deadline_ns = deadline_after_ms(_GIVE_UP_MS)
        last = "nothing was tried"
        while ms_until(deadline_ns) > 0:
            try:
                response = await self._connection().request(method, path, body, headers)
            except (Unavailable, Unknown) as error:
                last = str(error)
            else:
                if response.status != 429 and response.status < 500:
                    return response
                last = f"{response.status} {response.body[:200].decode(errors='replace')}"
            self._cursor += 1
            await asyncio.sleep(_BETWEEN_TRIES_S)
        raise Unavailable(f"{method} {path} was not answered within {_GIVE_UP_MS} ms: {last}")

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def _connection(self) -> Connection:
        target = self._targets[self._cursor % len(self._targets)]
        if target not in self._connections:
            self._connections[target] = self._connect(target, _TRY_TIMEOUT_S)
        return self._connections[target]
