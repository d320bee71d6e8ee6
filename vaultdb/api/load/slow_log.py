"""Logs and lists the requests that take long, over HTTP and the Redis protocol alike.

The log never has keys or values. The list has the first key of each request, for the callers who may read it.
Transactions, batches and scans are listed without a key, and streams are not timed.

A Redis command is logged with its name as the `route`, and its time is not split into stages. Pipelined commands that
are executed together are logged once, under the name of the first.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.runtime.clock import NS_PER_MS, wall_ms
from vaultdb.runtime.logs import logger

LINES_MAX = 10
"""The number of requests that are logged within PERIOD_S. Any more are only counted."""
PERIOD_S = 10.0
HTTP, REDIS = "http", "redis"


class SlowRequest(NamedTuple):
    id: int
    time_ms: int
    """The wall-clock time at which the request ended."""
    duration_ns: int
    protocol: str
    request: str
    """The method and the pattern of the route, or the name of the command."""
    key: bytes
    """The first key, or b"" if the request names none."""
    status: int
    """The HTTP status, or its equivalent for a Redis reply."""
    token: str | None
    address: str
    name: str | None


class SlowLog:
    def __init__(self, slow_ms: int) -> None:
        """A request is slow if it takes at least `slow_ms`. 0 disables the log."""
        self.is_enabled = slow_ms > 0
        self.threshold_ns = slow_ms * NS_PER_MS if slow_ms else 1 << 63
        self.requests: deque[SlowRequest] = deque(maxlen=limits.SLOW_REQUESTS_MAX)
        """The latest slow requests, newest first."""
        self.total = 0
        self._logged = 0
        self._suppressed = 0

    def add(
        self,
        connection: ConnectionLoad,
        protocol: str,
        request: str,
        key: bytes,
        status: int,
        duration_ns: int,
        **details: object,
    ) -> None:
        """Record a request that took at least `threshold_ns`. `details` are added to its line in the log."""
        client = (connection.token, connection.address, connection.name or None)
        key = key[: limits.KEY_BYTES_MAX]
        self.requests.appendleft(
            SlowRequest(self.total, wall_ms(), duration_ns, protocol, request, key, status, *client)
        )
        self.total += 1
        if self._logged == 0:
            asyncio.get_running_loop().call_later(PERIOD_S, self._end_period)
        if self._logged >= LINES_MAX:
            self._suppressed += 1
            return
        self._logged += 1
        logger(f"api.{protocol}").warning(
            "a request was slow",
            route=request,
            status=status,
            ms=duration_ns // NS_PER_MS,
            **details,
            identity=connection.token,
            address=connection.address,
        )

    def _end_period(self) -> None:
        if self._suppressed:
            logger("api").warning("more requests were slow", left_out=self._suppressed)
        self._logged = self._suppressed = 0
