"""Client connections with a short time limit for reaching a host that is down."""

from __future__ import annotations

import asyncio

from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable

_CONNECT_TIMEOUT_S = 0.2


class TimedConnection(Connection):
    """Limits the time to connect, since a host without power does not refuse a connection but never answers."""

    async def _connect(self) -> None:
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await super()._connect()
        except TimeoutError as error:
            raise Unavailable(f"{self.address} cannot be reached within {_CONNECT_TIMEOUT_S} s") from error
