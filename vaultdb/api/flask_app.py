"""Keeps `create_app(service, enter)` of earlier releases working: the API's blueprints over a blocking `Service`, under
any WSGI server. The service enforces the callers' rights.

A node does not use this module. To add routes or hooks to a node, see docs/developing/extensions.md.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from enum import Enum
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any, NamedTuple, NoReturn, Protocol, cast

import flask
from flask import g, request

from vaultdb.api.http import app as api
from vaultdb.api.http.access import BACKEND_KEY, Backend, Caller
from vaultdb.api.http.models.headers import ReadHeaders, WriteHeaders
from vaultdb.api.http.operations import batches
from vaultdb.api.http.protocol import request_id, responses
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import HeaderList, HttpResponse
from vaultdb.api.http.server.loop_flask import raw_headers
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.chunks import OpenBackup
from vaultdb.api.model.history import HistorySpec
from vaultdb.api.model.holds import HoldingTxn
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import Digest, Fields, ReadResult, WriteResult
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.model.watches import WatchSpec
from vaultdb.errors import BadRequest
from vaultdb.kv.commands import Command, without_marks
from vaultdb.wire import ipc

ADMIN_OPERATIONS = {
    "change_members": "change",
    "set_log_level": "log_level",
    "retention_rules": "retention",
    "set_retention": "retain",
    "delete_retention": "forget",
    "claim_archiver": "archiver_claim",
    "release_archiver": "archiver_release",
    "report_archiver": "archiver_report",
} | {name: name for name in ("versions", "upgrade", "purge", "usage", "disk", "compaction", "read_log")}
"""The `AdminRequest.operation` for each method of a node."""
_TOKEN_OPERATIONS = {"list_tokens": "list", "own_token": "self", "create_token": "create", "revoke_token": "revoke"}
"""The `TokenPlan.operation` for a view. For the other views, it is their name with spaces."""


class AdminRequest(NamedTuple):
    operation: str
    argument: Any

    @property
    def is_mutation(self) -> bool:
        return self.operation in ("change", "transfer", "upgrade", "log_level", "retain", "forget", "purge", "compact")

    @property
    def needs_no_right(self) -> bool:
        return not self.is_mutation and self.operation not in ("retention", "compaction")

    @property
    def adds_one_member(self) -> bool:
        return self.operation == "change" and [change["change"] for change in self.argument] == ["add"]


class RequestKind(Enum):
    READ = "read"
    PUT = "put"
    DELETE = "delete"
    POST = "post"


class TokenPlan(NamedTuple):
    kind: RequestKind
    operation: str
    name: str = ""


class ScanPlan(NamedTuple):
    spec: ScanSpec
    counted: bool = False
    streamed: bool = False
    head: bool = False


class WatchPlan(NamedTuple):
    spec: WatchSpec
    is_over: bool = False
    """Whether the watch cannot be resumed, so that the response must have status 204."""
    head: bool = False


class HttpReadPlan(NamedTuple):
    key: bytes
    level: ConsistencyLevel
    raw: bool
    may_be_raw: bool
    if_match: tuple[int, ...]
    if_none_match: bytes | None


class HistoryPlan(NamedTuple):
    spec: HistorySpec
    read: HttpReadPlan | None = None
    """The format of the response, if an earlier value of one key is read."""
    is_csv: bool = False
    head: bool = False


RangePlan = ScanPlan | WatchPlan | HistoryPlan


class BlockingStream(NamedTuple):
    headers: HeaderList
    chunks: Iterator[bytes]
    close: Callable[[], object]


class Service(Protocol):
    """The backend that a program passes to `create_app`. Its methods block, raise VaultError, and may be called from
    many threads.
    """

    def write(self, command: Command, *, queued: bool, once: IdempotencyKey | None = None) -> WriteResult: ...

    def batch(self, items: BatchItems, once: IdempotencyKey | None) -> list[str]: ...

    def read(self, key: bytes, *, level: ConsistencyLevel) -> ReadResult: ...

    def open(self, plan: RangePlan) -> HttpResponse | BlockingStream: ...

    def status(self) -> dict[str, Any]: ...

    def load(self) -> dict[str, Any]: ...

    def health(self, token: str) -> dict[str, Any]: ...

    def digest(self) -> Digest: ...

    def ready(self) -> None: ...

    def admin(self, request: AdminRequest) -> dict[str, Any]: ...

    def backup(self, *, is_stale: bool) -> OpenBackup: ...

    def tokens(self, plan: TokenPlan, body: bytes) -> tuple[int, dict[str, Any]]: ...


Authenticate = Callable[[Headers, str], tuple[Service, Headers]]
"""A function that takes a request's headers and its client's address. It returns the service restricted to that
client's rights, and the headers to use for the request. Raises VaultError.
"""


def create_app(service: Service | None, enter: Authenticate | None = None) -> flask.Flask:
    """Create the Flask application for `service`.

    If `service` is None, only the documentation pages work. If `enter` is given, it authenticates each request and
    supplies the service for it, and `service` is used for public routes only. The application keeps no state.
    """
    app = api.create_app()
    app.extensions[BACKEND_KEY] = _ServiceBackend(cast(Service, service), enter)
    views: dict[str, Any] = app.view_functions
    for endpoint, view in views.items():
        if endpoint == "keys.batch":
            views[endpoint] = wraps(view)(partial(_batch))
        elif endpoint.startswith("tokens."):
            operation = _TOKEN_OPERATIONS.get(view.__name__, view.__name__.replace("_", " "))
            views[endpoint] = wraps(view)(partial(_tokens, operation))

    @app.before_request
    def refuse_searches() -> None:
        """A service builds the pages of a scan itself, so it would ignore a filter."""
        refused = {"match", "type", "backlog"}
        if not hasattr(service, "log_time_ms") or request.args.keys() & {"at", "at_revision"}:
            refused.add("elements")  # An export then asks again without it.
        if request.endpoint == "ranges.scan" and (given := request.args.keys() & refused):
            raise BadRequest(f"{min(given)}= is not supported by this application; send the request to a node")

    @app.after_request
    def add_request_id(response: flask.Response) -> flask.Response:
        if name := request_id.of(raw_headers()):
            response.headers["X-Request-Id"] = name.decode()
        return response

    return app


def _batch(headers: WriteHeaders, body: BatchItems) -> HttpResponse:
    if headers.idempotency_key is not None:
        headers.idempotency_key.nth(len(body) - 1)  # This checks the longest derived key.
    body = [(kind, key, revision, command and without_marks(command)) for kind, key, revision, command in body]
    return batches.response(g.caller.node.service.batch(body, headers.idempotency_key))


def _tokens(operation: str, name: str = "", body: bytes = b"") -> HttpResponse:
    kind = RequestKind.__members__.get(request.method, RequestKind.READ)
    status, document = g.caller.node.service.tokens(TokenPlan(kind, operation, name), body)
    return responses.document(document, status)


class _ServiceBackend(Backend):
    def __init__(self, service: Service, enter: Authenticate | None) -> None:
        super().__init__(cast(Node, _ServiceNode(service)))
        self._enter = enter

    async def authenticate(self, _path: bytes, headers: Headers) -> Caller:
        is_added_route = request.endpoint not in (None, *cast(api.ApiFlask, flask.current_app).routes)
        if self._enter is None or is_added_route:
            return Caller(self.node, headers)
        service, headers = self._enter(headers, request.remote_addr or "")
        return Caller(cast(Node, _ServiceNode(service)), headers)

    async def place(self) -> AbstractContextManager[object]:
        return nullcontext()


class _ServiceNode:
    """Presents a `Service` to the views as a node. Its coroutines never suspend, so they need no event loop."""

    def __init__(self, service: Service) -> None:
        self.service = service
        self.scans = self

    def __getattr__(self, name: str) -> Callable[..., Any]:
        async def call(*arguments: Any, **options: Any) -> Any:
            if name in ADMIN_OPERATIONS:
                return self.service.admin(AdminRequest(ADMIN_OPERATIONS[name], arguments[0] if arguments else None))
            return getattr(self.service, name)(*arguments, **options)

        return call

    def admin(self) -> _ServiceNode:
        return self

    async def write(self, command: Command, *, queued: bool, idempotency_key: IdempotencyKey | None) -> WriteResult:
        if type(command) is HoldingTxn:  # A service does not know its first comparison. The client then does without.
            raise BadRequest('the field "hold" is not supported by this application; send the request to a node')
        return self.service.write(without_marks(command), queued=queued, once=idempotency_key)

    async def members(self, *, is_stale: bool) -> Fields:
        return self.service.admin(AdminRequest("members_here" if is_stale else "members", None))

    async def compact(self) -> Fields:
        return self.service.admin(AdminRequest("compact", ()))

    async def transfer_leadership(self, member_id: int | None) -> Fields:
        return self.service.admin(AdminRequest("transfer", -1 if member_id is None else member_id))

    async def backup(self, *, is_stale: bool) -> SimpleNamespace:
        backup = self.service.backup(is_stale=is_stale)

        async def chunks() -> AsyncIterator[bytes]:
            for chunk in backup.chunks():
                yield chunk

        return SimpleNamespace(
            manifest=backup.manifest, size_bytes=backup.size_bytes, chunks_from_thread=chunks, close=backup.close
        )

    def count(self, spec: ScanSpec) -> NoReturn:
        self._open(ScanPlan(spec, counted=True))

    def page(self, spec: ScanSpec, _convert: object) -> NoReturn:
        self._open(ScanPlan(spec))

    def stream(self, spec: ScanSpec, _encoder: object) -> NoReturn:
        self._open(ScanPlan(spec, streamed=True))

    def check_watch(self, spec: WatchSpec) -> NoReturn:
        self._open(WatchPlan(spec, is_over=True))

    def watch(self, spec: WatchSpec, _encoder: object) -> NoReturn:
        self._open(WatchPlan(spec))

    def history(self, spec: HistorySpec) -> NoReturn:
        if spec.what != ipc.VALUE:
            self._open(HistoryPlan(spec, is_csv=request.args.get("format") == "csv"))
        wanted = ReadHeaders(g.caller.headers)
        read = HttpReadPlan(g.key, spec.level, wanted.prefers_raw, wanted.accepts_raw, (), wanted.if_none_match)
        self._open(HistoryPlan(spec, read))

    def _open(self, plan: RangePlan) -> NoReturn:
        """End the view with the service's response. For ranges and history, a service builds the response itself."""
        answer = self.service.open(plan._replace(head=request.method == "HEAD"))
        if isinstance(answer, HttpResponse):
            flask.abort(api.flask_response(*answer))
        response = api.flask_response(200, answer.headers, answer.chunks)
        response.call_on_close(answer.close)
        flask.abort(response)
