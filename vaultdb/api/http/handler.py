"""Passes a node's HTTP requests to the Flask application. It counts and throttles them, and logs the slow ones."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any
from wsgiref.types import WSGIApplication

from vaultdb import limits
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.stages import API, CONSENSUS, CURRENT_TIMER, STORAGE, StageTimer
from vaultdb.api.http.access import BACKEND_KEY, Backend
from vaultdb.api.http.operations import batches
from vaultdb.api.http.protocol.responses import HeaderList, HttpAnswer, HttpResponse
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.http.server.wsgi import WsgiHandler
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.load.slow_log import HTTP
from vaultdb.api.model.node import Node
from vaultdb.config import ApiSettings
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns


class HttpHandler(WsgiHandler):
    def __init__(
        self, node: Node, app: WSGIApplication, counters: ApiCounters, authenticator: Authenticator | None = None
    ) -> None:
        """With `authenticator`, requests need a token."""
        super().__init__(app)
        self.extra_environ[BACKEND_KEY] = Backend(node, authenticator)
        self._node = node
        self._authenticator = authenticator
        self._counters = counters
        self._outcomes = counters.http
        self._slow_log = counters.load.slow

    def connections(self, settings: ApiSettings) -> HttpConnections:
        """Return a new set of connections whose requests this handler answers."""
        return HttpConnections(self.handle, settings, self._counters, self._authenticator)

    def start_task(self, request: HttpRequest, coroutine: Coroutine[Any, Any, HttpResponse | None]) -> None:
        self._start_timer(request)
        super().start_task(request, coroutine)

    def reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        """Send the response to a request that could not be answered immediately."""
        stages = request.stages
        if stages is not None and monotonic_ns() - stages.started_ns >= self._slow_log.threshold_ns:
            stages.enter(API, monotonic_ns())
            if sum(stages.spent_ns) >= self._slow_log.threshold_ns:  # Waiting for the body does not count.
                self._log_slow(request, stages.spent_ns, 200 if isinstance(answer, bytes) else answer.status)
        if self._complete(request, answer) is not None:
            request.connection.reply(request, answer)

    def _complete(self, request: HttpRequest, answer: HttpAnswer) -> HttpAnswer | None:
        """Add a response to the request counters and return it. If the client must be throttled, return None and send
        the response after a delay.

        Throttling delays this response instead of the next request, because a proxy may reuse the connection for
        another client. Of pipelined requests only the last is delayed, so that a lease keepalive does not wait once for
        every refused request ahead of it.
        """
        load = request.connection.load
        self._counted(load, answer, request.path)
        if not load.must_throttle:
            return answer
        load.must_throttle = False
        if request.connection.is_pipelining:
            return answer
        asyncio.get_running_loop().call_later(limits.THROTTLE_MS / 1000, request.connection.reply, request, answer)
        return None

    def _counted(self, load: ConnectionLoad, answer: HttpAnswer, path: bytes = b"") -> HttpAnswer:
        load.requests += 1
        if isinstance(answer, bytes):
            self._outcomes.done += 1
            return answer
        status = batches.first_status(answer) if path == b"/batch" else answer.status
        self._outcomes.count(status)
        if status >= 400:
            load.count_failure(status)
        return answer

    def _start_timer(self, request: HttpRequest) -> None:
        """Start timing a request that has to wait. Call this in the context in which the request is executed."""
        if self._slow_log.is_enabled and request.stages is None:
            request.stages = StageTimer()
            CURRENT_TIMER.set(request.stages)

    def _log_slow(self, request: HttpRequest, spent_ns: list[int], status: int) -> None:
        self._slow_log.add(
            request.connection.load,
            HTTP,
            f"{request.method} {request.route}",
            request.key,
            status,
            sum(spent_ns),
            request_id=request.id.decode() or None,
            api_ms=spent_ns[API] // NS_PER_MS,
            consensus_ms=spent_ns[CONSENSUS] // NS_PER_MS,
            storage_ms=spent_ns[STORAGE] // NS_PER_MS,
        )

    def begin_stream(self, request: HttpRequest, status: int, headers: HeaderList) -> None:
        self._counted(request.connection.load, HttpResponse(status, headers, b""))
        super().begin_stream(request, status, headers)
