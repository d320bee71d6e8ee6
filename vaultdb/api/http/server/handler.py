"""Answers the requests of a node's HTTP connections.

Reads and writes with one command are answered in callbacks of the event loop, the pages about the API by Flask, and
everything else by a task.
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from werkzeug.test import Client

from vaultdb.api.auth import admin_audit
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.gateway.backup import Backup
from vaultdb.api.gateway.concurrency import ConcurrencyLimit
from vaultdb.api.gateway.writes import WriteOutcome
from vaultdb.api.http.endpoints.cluster import BACKUP, AdminPlan
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.scans import HistorySpec, ScanSpec, WatchSpec
from vaultdb.api.http.endpoints.writes import HttpWritePlan
from vaultdb.api.http.protocol import checks, request_id, responses
from vaultdb.api.http.protocol import head as http_head
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import BlockingStream
from vaultdb.api.http.routing import dispatch, routes
from vaultdb.api.http.routing.route import InfoPlan, Plan
from vaultdb.api.http.server import request_cache
from vaultdb.api.http.server.request import HttpAnswer, HttpRequest
from vaultdb.api.http.server.request_cache import CachedPlan, RequestCache
from vaultdb.api.http.server.slow_log import SlowRequestLog
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ApiCounters, ReadValues, WriteResult
from vaultdb.errors import VaultError
from vaultdb.runtime.logs import logger

INFO_REQUESTS_MAX = 64
"""The number of inquiries under way for one path that describes the node. Each is a question to other processes."""
_DRAIN_TIMEOUT_S = 1.0
_PAGES = frozenset((b"/", b"/docs", b"/openapi.json"))
"""Public, and made only once."""


class _PlannedRequest(NamedTuple):
    """A request as far as it is known without its body."""

    node: Node
    """The node as this client may use it."""
    plan: Plan
    path: bytes
    principal: Principal | None


class HttpHandler:
    """`flask_app` is a WSGI application that serves the pages about the API. With `authenticator`, the node requires a
    token.
    """

    def __init__(
        self,
        node: Node,
        flask_app: Callable[..., Iterable[bytes]],
        counters: ApiCounters,
        authenticator: Authenticator | None = None,
        slow_ms: int = 0,
    ) -> None:
        """`slow_ms`: see SlowRequestLog."""
        self._node = node
        self._flask = Client(flask_app, use_cookies=False)
        self._counters = counters
        self._authenticator = authenticator
        self.request_cache = RequestCache()
        self._slow_log = SlowRequestLog(slow_ms)
        self._info_limits: dict[bytes, ConcurrencyLimit] = {}
        """The inquiries under way, by path."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._log = logger("api.http")

    async def drain(self) -> None:
        """Wait a moment for requests whose clients are gone."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_DRAIN_TIMEOUT_S)

    def handle(self, request: HttpRequest) -> HttpAnswer | None:
        try:
            if request.cached is not None and self._authenticator is None:
                answer = self._execute_cached(request, self._node, *request.cached)
            elif request.planned is None:
                answer = self._begin(request)
            else:
                checks.check_received_bytes(request.planned.plan, len(request.body))
                answer = self._execute(request, request.planned)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
            answer = self._error_response(request, error)
        return None if answer is None else self._counted(answer)

    def _begin(self, request: HttpRequest) -> HttpAnswer | None:
        path = unquote_to_bytes(request.path) if b"%" in request.path else request.path
        if path in _PAGES:
            return self._page(request, path)
        if self._authenticator is None or routes.is_public(request.method, path):
            return self._plan(request, path, None)
        principal = self._authenticator.cached_principal(request.headers)
        if principal is None:
            self._start_task(request, self._authenticate(request, path, self._authenticator))
            return None
        return self._plan(request, path, principal)

    async def _authenticate(self, request: HttpRequest, path: bytes, authenticator: Authenticator) -> HttpAnswer | None:
        return self._plan(
            request,
            path,
            await authenticator.refresh_and_authenticate(request.headers, request.connection.address, path),
        )

    def _plan(self, request: HttpRequest, path: bytes, principal: Principal | None) -> HttpAnswer | None:
        """Plan a request, and carry it out if its body is there."""
        node, headers = self._node, request.headers
        if principal is not None:
            node, headers = principal.node, principal.scope_headers(headers)
        if request.cached is not None:
            return self._execute_cached(request, node, *request.cached)
        plan = routes.plan(request.method, path, request.query, headers)
        planned = _PlannedRequest(node, plan, path, principal)
        if request.method != "OPTIONS" and (b"content-length" in headers or b"transfer-encoding" in headers):
            checks.check_body_bytes(plan, headers)
            if b"transfer-encoding" in headers:
                http_head.check_coding(headers[b"transfer-encoding"])
            if not request.is_complete:
                request.planned = planned
                request.connection.receive(request, plan)
                return None
            checks.check_received_bytes(plan, len(request.body))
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
            is_backup = isinstance(plan, AdminPlan) and plan.operation == BACKUP
            cancel_on_disconnect = is_backup or isinstance(plan, ScanSpec | WatchSpec | HistorySpec)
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
        request.body = request.data = b""  # the command has the value
        idempotency_keys = None if plan.idempotency_key is None else (plan.idempotency_key,)
        self._slow_log.start(request)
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
            return request_cache.read_response(key, cached_plan, values, with_lease=node.reveals_leases)
        self._slow_log.start(request)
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
            answer = request_cache.read_response(key, cached_plan, values, with_lease=node.reveals_leases)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            answer = self._error_response(request, fault)
        self._reply(request, answer)

    def _on_write_done(
        self, request: HttpRequest, answer: Callable[[WriteResult], HttpResponse], outcomes: list[WriteOutcome]
    ) -> None:
        (outcome,) = outcomes
        try:
            # An error is not raised: it would refer to this frame, and keep the request in memory.
            response = responses.problem(outcome) if isinstance(outcome, VaultError) else answer(outcome)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            response = self._error_response(request, fault)
        self._reply(request, response)

    def _reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        """Answer a request that had to wait."""
        if request.stages is not None:
            self._slow_log.finish(request, request.stages, 200 if isinstance(answer, bytes) else answer.status)
        request.connection.reply(request, self._counted(answer))

    def _counted(self, answer: HttpAnswer) -> HttpAnswer:
        self._counters.count(200 if isinstance(answer, bytes) else answer.status)
        return answer

    def _error_response(self, request: HttpRequest, error: Exception) -> HttpResponse:
        if isinstance(error, VaultError):
            return responses.problem(error)
        path, name = request.path.decode(errors="replace"), request.id.decode() or None
        self._log.error("request failed", path=path, request_id=name, exc_info=error)
        return responses.internal_error()

    def _page(self, request: HttpRequest, path: bytes) -> HttpResponse:
        """Have Flask answer, but for the request's id, which the connection adds."""
        length = request.headers.get(b"content-length")
        answer = self._flask.open(
            path.decode(),
            method=request.method,
            query_string=request.query.decode("latin-1"),
            headers=[
                (name.decode("latin-1"), value.decode("latin-1"))
                for name, value in request.headers.items()
                if name != request_id.HEADER
            ],
            # The client would make a body for some types, and tell its length. The pages refuse any without reading it.
            input_stream=io.BytesIO(),
            environ_overrides=None if length is None else {"CONTENT_LENGTH": length.decode("latin-1")},
        )
        headers = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in answer.headers]
        return HttpResponse(answer.status_code, headers, answer.data)

    # Requests that have to wait in a coroutine.

    def _start_task(
        self,
        request: HttpRequest,
        answering: Coroutine[Any, Any, HttpAnswer | None],
        *,
        cancel_on_disconnect: bool = False,
    ) -> None:
        """Begin to answer with what the coroutine returns. None: the answer comes from elsewhere, or was sent."""
        self._slow_log.start(request)
        task = asyncio.get_running_loop().create_task(self._reply_when_done(request, answering))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if cancel_on_disconnect:
            request.task = task

    async def _reply_when_done(self, request: HttpRequest, answering: Coroutine[Any, Any, HttpAnswer | None]) -> None:
        try:
            answer = await answering
        except Exception as error:  # noqa: BLE001  as in `handle`
            answer = self._error_response(request, error)
        if answer is not None:
            self._reply(request, answer)

    async def _execute_audited(self, request: HttpRequest, planned: _PlannedRequest) -> HttpResponse | None:
        _, plan, path, principal = planned
        if not admin_audit.is_audited(plan):
            return await self._send_if_stream(request, await self._execute_limited(request, planned))
        name = request.id or request_id.new()
        arguments = request.body or request.query
        with admin_audit.AdminAudit(plan, path, arguments, name, principal, request.connection.address) as entry:
            try:
                answer = await self._execute_limited(request, planned)
            except Exception as error:  # noqa: BLE001  as in `handle`
                answer = self._error_response(request, error)
            entry.status = answer.status if isinstance(answer, HttpResponse) else 200
            return await self._send_if_stream(request, answer)

    async def _execute_limited(self, request: HttpRequest, planned: _PlannedRequest) -> dispatch.DispatchResult:
        node, plan, path, _ = planned
        if not isinstance(plan, InfoPlan) or request.method == "OPTIONS":  # that asks nobody, and may have any path
            return await dispatch.execute(node, plan, request.body)
        with self._info_limits.setdefault(
            path, ConcurrencyLimit(INFO_REQUESTS_MAX, f"requests for {path.decode()} are under way")
        ):
            return await dispatch.execute(node, plan, request.body)

    async def _send_if_stream(self, request: HttpRequest, answer: dispatch.DispatchResult) -> HttpResponse | None:
        """Send an answer that comes in pieces. Any other is returned."""
        if isinstance(answer, HttpResponse):
            return answer
        assert not isinstance(answer, BlockingStream), "a node of this process does not block"
        self._counters.count(200)
        try:
            chunks = answer.chunks_from_thread() if isinstance(answer, Backup) else answer.chunks()
            await request.connection.send(request, answer.headers, chunks)
        except (OSError, VaultError) as error:
            self._log.error("an answer was broken off", error=str(error))
        finally:
            answer.close()
        return None
