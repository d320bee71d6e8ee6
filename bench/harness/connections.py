"""Client connections with a short time limit for reaching a host that is down."""

from __future__ import annotations

import asyncio

from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable

_CONNECT_TIMEOUT_S = 0.2


class TimedConnection(Connection):
    """A connection with a short connect timeout. A host without power never answers, instead of refusing to connect."""

    async def _connect(self) -> None:
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await super()._connect()
        except TimeoutError as error:
            raise Unavailable(f"{self.address} cannot be reached within {_CONNECT_TIMEOUT_S} s") from error
