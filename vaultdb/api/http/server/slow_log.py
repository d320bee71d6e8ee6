"""Logs requests that take long, with the time of each stage, and without their keys and values."""

from __future__ import annotations

import asyncio

from vaultdb.api.gateway.stages import API, CONSENSUS, CURRENT_TIMER, STORAGE, StageTimer
from vaultdb.api.http.routing import routes
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.logs import logger

LINES_MAX = 10
"""The number of requests that are logged within PERIOD_S. Any more are only counted."""
PERIOD_S = 10.0


class SlowRequestLog:
    def __init__(self, slow_ms: int) -> None:
        """A request is logged if it takes at least `slow_ms`. 0 disables the log."""
        self._slow_ns = slow_ms * NS_PER_MS
        self._logged = 0
        self._suppressed = 0
        self._log = logger("api.http")

    def start(self, request: HttpRequest) -> None:
        """Start timing a request that has to wait. Call this in the context in which the request is executed."""
        if self._slow_ns and request.stages is None:
            request.stages = StageTimer()
            CURRENT_TIMER.set(request.stages)

    def finish(self, request: HttpRequest, stages: StageTimer, status: int) -> None:
        stages.enter(API, monotonic_ns())
        spent_ns = stages.spent_ns
        if sum(spent_ns) < self._slow_ns:
            return
        if self._logged == 0:
            asyncio.get_running_loop().call_later(PERIOD_S, self._end_period)
        if self._logged >= LINES_MAX:
            self._suppressed += 1
            return
        self._logged += 1
        self._log.warning(
            "a request was slow",
            route=f"{request.method} {routes.pattern_of(request.cached[1].path if request.cached else request.path)}",
            request_id=request.id.decode() or None,
            status=status,
            ms=sum(spent_ns) // NS_PER_MS,
            api_ms=spent_ns[API] // NS_PER_MS,
            consensus_ms=spent_ns[CONSENSUS] // NS_PER_MS,
            storage_ms=spent_ns[STORAGE] // NS_PER_MS,
        )

    def _end_period(self) -> None:
        if self._suppressed:
            self._log.warning("more requests were slow", left_out=self._suppressed)
        self._logged = self._suppressed = 0
