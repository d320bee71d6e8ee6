"""Handles the requests of a node's HTTP connections.

Reads of one key and writes of one command are answered in event loop callbacks, the documentation pages by Flask, and
everything else by an asyncio task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from vaultdb import limits
from vaultdb.api.auth import admin_audit
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.auth.rate_limits import limit_error
from vaultdb.api.gateway.concurrency import ConcurrencyLimit
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.stages import API, CONSENSUS, CURRENT_TIMER, STORAGE, StageTimer
from vaultdb.api.http.endpoints import batches
from vaultdb.api.http.endpoints.auth import TokenPlan
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.writes import BatchPlan, HttpWritePlan, MultiMatchPlan
from vaultdb.api.http.protocol import checks, request_id, responses
from vaultdb.api.http.protocol import head as http_head
from vaultdb.api.http.protocol.checks import Headers, RequestKind
from vaultdb.api.http.protocol.idempotency_headers import KEY_HEADER
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.http.routing import dispatch, routes
from vaultdb.api.http.routing.route import InfoPlan, Plan, RangePlan
from vaultdb.api.http.server import pages, request_cache
from vaultdb.api.http.server.request import HttpAnswer, HttpRequest
from vaultdb.api.http.server.request_cache import CachedPlan, RequestCache
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.load.slow_log import HTTP
from vaultdb.api.model.admin import ARCHIVER_OPERATIONS, BACKUP
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues, WriteOutcome, WriteResult
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.logs import logger

INFO_REQUESTS_MAX = 64
"""The maximum number of concurrent requests for each path that describes the node, such as /status. Each queries other
processes.
"""
_DRAIN_TIMEOUT_S = 1.0
_PAGES = frozenset((b"/", b"/docs", b"/openapi.json"))
"""The paths of the documentation pages, which Flask serves. They need no token."""
_EXEMPT_PATHS = (b"/lease/", b"/session/")
_KEY_PATH = b"/key/"


class _PlannedRequest(NamedTuple):
    """A request that has been authenticated and parsed, but whose body may not have arrived yet."""

    node: Node
    """The node, restricted to this client's rights."""
    plan: Plan
    path: bytes
    principal: Principal | None


class HttpHandler:
    """Authenticates, parses and executes HTTP requests."""

    def __init__(
        self,
        node: Node,
        flask_app: pages.WsgiApp,
        counters: ApiCounters,
        authenticator: Authenticator | None = None,
    ) -> None:
        """`flask_app` is the WSGI application that serves the documentation pages. With `authenticator`, requests need
        a token.
        """
        self._node = node
        self._flask_app = flask_app
        self._outcomes = counters.http
        self._authenticator = authenticator
        self.request_cache = RequestCache()
        self._slow_log = counters.load.slow
        self._info_limits: dict[bytes, ConcurrencyLimit] = {}
        """A limit on concurrent requests for each informational path, such as /status."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._log = logger("api.http")

    async def drain(self) -> None:
        """Wait briefly for the tasks of requests whose clients have disconnected."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_DRAIN_TIMEOUT_S)

    def read_cached(self, load: ConnectionLoad, key: bytes, cached_plan: CachedPlan) -> HttpAnswer | None:
        """Answer a read of one key entirely from caches. The parsed request, `cached_plan`, comes from the request
        cache. Return None if the key's value is not cached or the connection has not been authenticated yet; the
        request must then be passed to `handle`.
        """
        node, plan = self._node, cached_plan.plan
        assert isinstance(plan, HttpReadPlan), "only reads have a template"
        if self._authenticator is not None:
            principal = self._authenticator.cached_principal(cached_plan.headers)
            if principal is None or load.counted_token != principal.name:
                return None
            node = principal.node
        try:
            values = node.read_cached((key,), plan.level)
            if values is None:
                return None
            return self._counted(load, request_cache.read_response(key, cached_plan, values, node))
        except Exception:  # noqa: BLE001  `handle` reads again, and reports the error
            return None

    def handle(self, request: HttpRequest) -> HttpAnswer | None:
        """Return the response to a request, or None if it will be sent later or the body is still awaited."""
        try:
            if request.cached is not None and self._authenticator is None:
                answer = self._execute_cached(request, self._node, *request.cached)
            elif request.planned is None:
                answer = self._begin(request)
            else:
                checks.check_received_bytes(request.planned.plan.body_bytes_max, len(request.body))
                answer = self._execute(request, request.planned)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
            answer = self._error_response(request, error)
        return None if answer is None else self._complete(request, answer)

    def _begin(self, request: HttpRequest) -> HttpAnswer | None:
        path = unquote_to_bytes(request.path) if b"%" in request.path else request.path
        if path in _PAGES:
            return pages.call(self._flask_app, request, path)
        if self._authenticator is None or routes.is_public(request.method, path):
            return self._plan(request, path, None)
        principal = self._authenticator.cached_principal(request.headers)
        if principal is None:
            self._start_task(request, self._authenticate(request, path, self._authenticator))
            return None
        return self._plan(request, path, principal)

    async def _authenticate(self, request: HttpRequest, path: bytes, authenticator: Authenticator) -> HttpAnswer | None:
        principal = await authenticator.refresh_and_authenticate(request.headers, request.connection.address, path)
        return self._plan(request, path, principal)

    def _plan(self, request: HttpRequest, path: bytes, principal: Principal | None) -> HttpAnswer | None:
        """Route and parse a request, and execute it if its body has arrived. Return the response, or None if it will be
        sent later.
        """
        node, headers = self._node, request.headers
        if principal is not None:
            if request.connection.load.counted_token != principal.name:
                _log_in(request, path, principal)
            node, headers = principal.node, _scoped_headers(headers, principal)
        if request.cached is not None:
            return self._execute_cached(request, node, *request.cached)
        plan = routes.plan(request.method, path, request.query, headers)
        planned = _PlannedRequest(node, plan, path, principal)
        if request.method != "OPTIONS" and (b"content-length" in headers or b"transfer-encoding" in headers):
            checks.check_announced_body(plan.body_bytes_max, headers)
            if b"transfer-encoding" in headers:
                http_head.check_coding(headers[b"transfer-encoding"])
            if not request.is_complete:
                request.planned = planned
                request.connection.receive(request, plan.body_bytes_max)
                return None
            checks.check_received_bytes(plan.body_bytes_max, len(request.body))
        return self._execute(request, planned)

    def _execute_cached(
        self, request: HttpRequest, node: Node, key: bytes, cached_plan: CachedPlan
    ) -> HttpAnswer | None:
        if cached_plan.template:
            return self._read(request, node, key, cached_plan)
        assert isinstance(cached_plan.plan, HttpWritePlan), "reads have a template"
        self._write(request, node, cached_plan.plan._replace(key=key))
        return None

    def _execute(self, request: HttpRequest, planned: _PlannedRequest) -> HttpAnswer | None:
        node, plan = planned.node, planned.plan
        if not isinstance(plan, HttpReadPlan | HttpWritePlan):
            is_batch_write = isinstance(plan, BatchPlan) and not batches.begins_with_get(request.body)
            request.connection.load.write_requests += is_batch_write or isinstance(plan, MultiMatchPlan)
            is_backup = isinstance(plan, AdminPlan) and plan.operation == BACKUP
            cancel_on_disconnect = is_backup or isinstance(plan, RangePlan)
            self._start_task(
                request, self._execute_audited(request, planned), cancel_on_disconnect=cancel_on_disconnect
            )
            return None
        if request.data:
            cached_plan = CachedPlan(request.method, request.headers, plan, len(request.body), planned.path)
            self.request_cache.add(request.data, cached_plan)
        if isinstance(plan, HttpReadPlan):
            return self._read(request, node, plan.key, CachedPlan(request.method, request.headers, plan))
        self._write(request, node, plan)
        return None

    def _write(self, request: HttpRequest, node: Node, plan: HttpWritePlan) -> None:
        command = plan.make_command(plan.key, request.body)
        request.body = request.data = b""  # frees memory; the command now holds the value
        idempotency_keys = None if plan.idempotency_key is None else (plan.idempotency_key,)
        request.connection.load.write_requests += 1
        self._start_timer(request)
        node.propose(
            (command,),
            partial(self._on_write_done, request, partial(plan.make_response, command)),
            idempotency_keys,
            queued=plan.queued,
        )

    def _read(self, request: HttpRequest, node: Node, key: bytes, cached_plan: CachedPlan) -> HttpAnswer | None:
        assert isinstance(cached_plan.plan, HttpReadPlan), "only keys are read"
        level = cached_plan.plan.level
        values = node.read_cached((key,), level)
        if values is not None:
            return request_cache.read_response(key, cached_plan, values, node)
        self._start_timer(request)
        node.submit_read((key,), level, partial(self._on_read_done, request, node, key, cached_plan))
        return None

    def _on_read_done(
        self,
        request: HttpRequest,
        node: Node,
        key: bytes,
        cached_plan: CachedPlan,
        values: ReadValues | None,
        error: Exception | None,
    ) -> None:
        try:
            if values is None:
                raise error or AssertionError("a read ends with values or an error")
            answer = request_cache.read_response(key, cached_plan, values, node)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            answer = self._error_response(request, fault)
        self._reply(request, answer)

    def _on_write_done(
        self, request: HttpRequest, answer: Callable[[WriteResult], HttpResponse], outcomes: list[WriteOutcome]
    ) -> None:
        (outcome,) = outcomes
        try:
            # The error is not raised, because its traceback would keep the request in memory.
            response = responses.problem(outcome) if isinstance(outcome, VaultError) else answer(outcome)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            response = self._error_response(request, fault)
        self._reply(request, response)

    def _reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        """Send the response to a request that could not be answered immediately."""
        if (stages := request.stages) is not None:
            stages.enter(API, monotonic_ns())
            if sum(stages.spent_ns) >= self._slow_log.threshold_ns:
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
        if request.cached is not None:
            key, pattern = request.cached[0], routes.pattern_of(request.cached[1].path)
        else:
            path = unquote_to_bytes(request.path)
            key, pattern = path[len(_KEY_PATH) :] if path.startswith(_KEY_PATH) else b"", routes.pattern_of(path)
            key = key.removesuffix(b"/increment") if request.method == "POST" else key
        self._slow_log.add(
            request.connection.load,
            HTTP,
            f"{request.method} {pattern}",
            key,
            status,
            sum(spent_ns),
            request_id=request.id.decode() or None,
            api_ms=spent_ns[API] // NS_PER_MS,
            consensus_ms=spent_ns[CONSENSUS] // NS_PER_MS,
            storage_ms=spent_ns[STORAGE] // NS_PER_MS,
        )

    def _error_response(self, request: HttpRequest, error: Exception) -> HttpResponse:
        if isinstance(error, VaultError):
            return responses.problem(error)
        path, name = request.path.decode(errors="replace"), request.id.decode() or None
        self._log.error("request failed", path=path, request_id=name, exc_info=error)
        return responses.internal_error()

    # Requests that have to wait in a coroutine.

    def _start_task(
        self,
        request: HttpRequest,
        coroutine: Coroutine[Any, Any, HttpAnswer | None],
        *,
        cancel_on_disconnect: bool = False,
    ) -> None:
        """Run a coroutine in a task, and send the response that it returns. If it returns None, the response is sent
        elsewhere.
        """
        self._start_timer(request)
        task = asyncio.get_running_loop().create_task(self._reply_when_done(request, coroutine))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if cancel_on_disconnect:
            request.task = task

    async def _reply_when_done(self, request: HttpRequest, coroutine: Coroutine[Any, Any, HttpAnswer | None]) -> None:
        try:
            answer = await coroutine
        except Exception as error:  # noqa: BLE001  as in `handle`
            answer = self._error_response(request, error)
        if answer is not None:
            self._reply(request, answer)

    async def _execute_audited(self, request: HttpRequest, planned: _PlannedRequest) -> HttpResponse | None:
        _, plan, path, principal = planned
        if (
            not isinstance(plan, AdminPlan | TokenPlan)
            or plan.kind is RequestKind.READ
            or plan.operation in ARCHIVER_OPERATIONS  # these arrive every second
        ):
            return await self._send_if_stream(request, await self._execute_limited(request, planned))
        name = request.id or request_id.new()
        arguments = request.body or request.query
        address = request.connection.address
        with admin_audit.AdminAudit(plan.operation, path, arguments, name, principal, address) as entry:
            try:
                answer = await self._execute_limited(request, planned)
            except Exception as error:  # noqa: BLE001  as in `handle`
                answer = self._error_response(request, error)
            entry.status = answer.status if isinstance(answer, HttpResponse) else 200
            return await self._send_if_stream(request, answer)

    async def _execute_limited(self, request: HttpRequest, planned: _PlannedRequest) -> HttpResponse | ResponseStream:
        node, plan, path, _ = planned
        if not isinstance(plan, InfoPlan) or request.method == "OPTIONS":  # OPTIONS is cheap, and may have any path
            return await dispatch.execute(node, plan, request.body)
        limit = ConcurrencyLimit(INFO_REQUESTS_MAX, f"requests for {path.decode()} are in progress")
        with self._info_limits.setdefault(path, limit):
            return await dispatch.execute(node, plan, request.body)

    async def _send_if_stream(self, request: HttpRequest, answer: HttpResponse | ResponseStream) -> HttpResponse | None:
        """Send a streamed body and return None, or return a complete response unchanged."""
        if isinstance(answer, HttpResponse):
            return answer
        self._outcomes.done += 1
        request.connection.load.requests += 1
        try:
            await request.connection.send(request, answer.headers, answer.chunks())
        except (OSError, VaultError) as error:
            self._log.error("response aborted", error=str(error))
        finally:
            answer.close()
        return None


def _log_in(request: HttpRequest, path: bytes, principal: Principal) -> None:
    """Count the request's connection against the connection limit of the client's token. If the limit is exceeded, the
    connection is closed after this request, and Busy is raised unless the request renews or ends a lease or session.
    """
    limit = principal.token.limits.connections
    if not request.connection.load.log_in(principal.name, limit, len(request.body)):
        request.keep_alive = False
        if not path.startswith(_EXEMPT_PATHS):
            raise limit_error(principal.name, "connections", limit)


def _scoped_headers(headers: Headers, principal: Principal) -> Headers:
    """Return the headers, with the Idempotency-Key replaced by one that is private to this principal."""
    key = headers.get(KEY_HEADER)
    return headers if key is None else {**headers, KEY_HEADER: principal.scope_idempotency_key(key)}
