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

from vaultdb.api import answering
from vaultdb.api.access import audit
from vaultdb.api.access.door import Door
from vaultdb.api.access.guard import Visitor
from vaultdb.api.backup import Backup
from vaultdb.api.http import head as http_head
from vaultdb.api.http import known
from vaultdb.api.http.known import KnownRequests, Terms
from vaultdb.api.http.request import Answer, Request
from vaultdb.api.http.slow import SlowRequests
from vaultdb.api.node.node import Node
from vaultdb.api.node.writes import Outcome
from vaultdb.api.requests import checks, request_id, responses, routes
from vaultdb.api.requests.actions import Action
from vaultdb.api.requests.cluster_requests import BACKUP, AdminPlan
from vaultdb.api.requests.operations import KeyPlan
from vaultdb.api.requests.range_requests import PastPlan, ScanPlan, WatchPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import Counters, Values, WriteResult
from vaultdb.api.requests.route import InquiryPlan, Plan
from vaultdb.api.room import Room
from vaultdb.api.streams import BlockingStream
from vaultdb.errors import VaultError
from vaultdb.logs import logger

INQUIRIES_MAX = 64
"""The number of inquiries under way for one path that describes the node. Each is a question to other processes."""
_PATIENCE_S = 1.0
_PAGES = frozenset((b"/", b"/docs", b"/openapi.json"))
"""Public, and made only once."""


class _Planned(NamedTuple):
    """A request as far as it is known without its body."""

    node: Node
    """The node as this client may use it."""
    plan: Plan
    path: bytes
    visitor: Visitor | None


class Handler:
    """`flask_app` is a WSGI application that serves the pages about the API. With `door`, the node requires a token."""

    def __init__(
        self,
        node: Node,
        flask_app: Callable[..., Iterable[bytes]],
        counters: Counters,
        door: Door | None = None,
        slow_ms: int = 0,
    ) -> None:
        """`slow_ms`: see SlowRequests."""
        self._node = node
        self._flask = Client(flask_app, use_cookies=False)
        self._counters = counters
        self._door = door
        self.known_requests = KnownRequests()
        self._slow = SlowRequests(slow_ms)
        self._inquiries: dict[bytes, Room] = {}
        """The inquiries under way, by path."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._log = logger("api.http")

    async def ended(self) -> None:
        """Wait a moment for requests whose clients are gone."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_PATIENCE_S)

    def handle(self, request: Request) -> Answer | None:
        try:
            if request.known is not None and self._door is None:
                answer = self._repeat(request, self._node, *request.known)
            elif request.planned is None:
                answer = self._begin(request)
            else:
                checks.check_received_bytes(request.planned.plan, len(request.body))
                answer = self._carry_out(request, request.planned)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
            answer = self._failure(request, error)
        return None if answer is None else self._counted(answer)

    def _begin(self, request: Request) -> Answer | None:
        path = unquote_to_bytes(request.path) if b"%" in request.path else request.path
        if path in _PAGES:
            return self._page(request, path)
        if self._door is None or routes.is_public(request.method, path):
            return self._plan(request, path, None)
        visitor = self._door.at_once(request.headers)
        if visitor is None:
            self._in_task(request, self._enter(request, path, self._door))
            return None
        return self._plan(request, path, visitor)

    async def _enter(self, request: Request, path: bytes, door: Door) -> Answer | None:
        return self._plan(request, path, await door.enter(request.headers, request.connection.address, path))

    def _plan(self, request: Request, path: bytes, visitor: Visitor | None) -> Answer | None:
        """Plan a request, and carry it out if its body is there."""
        node, headers = self._node, request.headers
        if visitor is not None:
            node, headers = visitor.node, visitor.own(headers)
        if request.known is not None:
            return self._repeat(request, node, *request.known)
        plan = routes.plan(request.method, path, request.query, headers)
        planned = _Planned(node, plan, path, visitor)
        if request.method != "OPTIONS" and (b"content-length" in headers or b"transfer-encoding" in headers):
            checks.check_body_bytes(plan, headers)
            if b"transfer-encoding" in headers:
                http_head.check_coding(headers[b"transfer-encoding"])
            if not request.is_whole:
                request.planned = planned
                request.connection.receive(request, plan)
                return None
            checks.check_received_bytes(plan, len(request.body))
        return self._carry_out(request, planned)

    def _repeat(self, request: Request, node: Node, key: bytes, terms: Terms) -> Answer | None:
        if terms.template:
            return self._read(request, node, key, terms)
        assert isinstance(terms.plan, Action), "reads have a template"
        self._write(request, node, terms.plan._replace(key=key))
        return None

    def _carry_out(self, request: Request, planned: _Planned) -> Answer | None:
        node, plan = planned.node, planned.plan
        if not isinstance(plan, KeyPlan | Action):
            is_backup = isinstance(plan, AdminPlan) and plan.operation == BACKUP
            ends_with_client = is_backup or isinstance(plan, ScanPlan | WatchPlan | PastPlan)
            self._in_task(request, self._answer(request, planned), ends_with_client=ends_with_client)
            return None
        if request.data:
            terms = Terms(request.method, request.headers, plan, len(request.body), planned.path)
            self.known_requests.remember(request.data, terms)
        if isinstance(plan, KeyPlan):
            return self._read(request, node, plan.key, Terms(request.method, request.headers, plan))
        self._write(request, node, plan)
        return None

    def _write(self, request: Request, node: Node, plan: Action) -> None:
        command = plan.command_of(plan.key, request.body)
        request.body = request.data = b""  # the command has the value
        names = None if plan.once is None else (plan.once,)
        self._slow.began(request)
        node.propose(
            (command,), partial(self._end_write, request, partial(plan.answer, command)), names, queued=plan.queued
        )

    def _read(self, request: Request, node: Node, key: bytes, terms: Terms) -> Answer | None:
        assert isinstance(terms.plan, KeyPlan), "only keys are read"
        level = terms.plan.level
        values = node.look((key,), level)
        if values is not None:
            return known.answer(key, terms, values, tells_lease=node.tells_leases)
        self._slow.began(request)
        node.ask((key,), level, partial(self._end_read, request, node, key, terms))
        return None

    def _end_read(
        self, request: Request, node: Node, key: bytes, terms: Terms, values: Values | None, error: Exception | None
    ) -> None:
        try:
            if values is None:
                raise error or AssertionError("a read ends with values or an error")
            answer = known.answer(key, terms, values, tells_lease=node.tells_leases)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            answer = self._failure(request, fault)
        self._reply(request, answer)

    def _end_write(self, request: Request, answer: Callable[[WriteResult], Response], outcomes: list[Outcome]) -> None:
        (outcome,) = outcomes
        try:
            # An error is not raised: it would refer to this frame, and keep the request in memory.
            response = responses.problem(outcome) if isinstance(outcome, VaultError) else answer(outcome)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            response = self._failure(request, fault)
        self._reply(request, response)

    def _reply(self, request: Request, answer: Answer) -> None:
        """Answer a request that had to wait."""
        if request.stages is not None:
            self._slow.ended(request, request.stages, 200 if isinstance(answer, bytes) else answer.status)
        request.connection.reply(request, self._counted(answer))

    def _counted(self, answer: Answer) -> Answer:
        self._counters.count(200 if isinstance(answer, bytes) else answer.status)
        return answer

    def _failure(self, request: Request, error: Exception) -> Response:
        if isinstance(error, VaultError):
            return responses.problem(error)
        path, name = request.path.decode(errors="replace"), request.id.decode() or None
        self._log.error("request failed", path=path, request_id=name, exc_info=error)
        return responses.internal_error()

    def _page(self, request: Request, path: bytes) -> Response:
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
        return Response(answer.status_code, headers, answer.data)

    # Requests that have to wait in a coroutine.

    def _in_task(
        self, request: Request, answering: Coroutine[Any, Any, Answer | None], *, ends_with_client: bool = False
    ) -> None:
        """Begin to answer with what the coroutine returns. None: the answer comes from elsewhere, or was sent."""
        self._slow.began(request)
        task = asyncio.get_running_loop().create_task(self._wait_for(request, answering))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if ends_with_client:
            request.task = task

    async def _wait_for(self, request: Request, answering: Coroutine[Any, Any, Answer | None]) -> None:
        try:
            answer = await answering
        except Exception as error:  # noqa: BLE001  as in `handle`
            answer = self._failure(request, error)
        if answer is not None:
            self._reply(request, answer)

    async def _answer(self, request: Request, planned: _Planned) -> Response | None:
        _, plan, path, visitor = planned
        if not audit.is_order(plan):
            return await self._sent(request, await self._answer_of(request, planned))
        name = request.id or request_id.new()
        asked = request.body or request.query
        with audit.Order(plan, path, asked, name, visitor, request.connection.address) as order:
            try:
                answer = await self._answer_of(request, planned)
            except Exception as error:  # noqa: BLE001  as in `handle`
                answer = self._failure(request, error)
            order.status = answer.status if isinstance(answer, Response) else 200
            return await self._sent(request, answer)

    async def _answer_of(self, request: Request, planned: _Planned) -> answering.Answer:
        node, plan, path, _ = planned
        if not isinstance(plan, InquiryPlan) or request.method == "OPTIONS":  # that asks nobody, and may have any path
            return await answering.answer(node, plan, request.body)
        with self._inquiries.setdefault(path, Room(INQUIRIES_MAX, f"requests for {path.decode()} are under way")):
            return await answering.answer(node, plan, request.body)

    async def _sent(self, request: Request, answer: answering.Answer) -> Response | None:
        """Send an answer that comes in pieces. Any other is returned."""
        if isinstance(answer, Response):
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
