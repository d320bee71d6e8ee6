"""The HTTP API as a Flask application: every route, under any WSGI server and Flask's test client.

Paths are used unchanged: slashes are not merged, nothing is redirected, and everything after /key/ is the key.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Protocol, cast

import flask
from werkzeug.exceptions import HTTPException
from werkzeug.routing import BaseConverter

from vaultdb import limits
from vaultdb.api.http.endpoints import batches, cluster
from vaultdb.api.http.endpoints.auth import TokenPlan
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.endpoints.history import HistoryPlan
from vaultdb.api.http.endpoints.scans import ScanPlan
from vaultdb.api.http.endpoints.watches import WatchPlan
from vaultdb.api.http.endpoints.writes import BatchPlan
from vaultdb.api.http.protocol import checks, request_id, responses
from vaultdb.api.http.protocol import head as http_head
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import BlockingStream
from vaultdb.api.http.routing import dispatch, routes
from vaultdb.api.http.routing.route import Plan, RangePlan
from vaultdb.api.model import admin
from vaultdb.api.model.admin import AdminRequest
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.chunks import OpenBackup
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import Digest, ReadResult, WriteResult
from vaultdb.errors import BadRequest, TooLarge, VaultError
from vaultdb.kv.commands import Command
from vaultdb.runtime.logs import logger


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


class _RestOfPath(BaseConverter):
    """Matches the rest of the path, including slashes, or nothing."""

    regex = r"[\s\S]*"
    part_isolating = False


class _UntypedResponse(flask.Response):
    default_mimetype = None
    """None, so that a response without a body gets no Content-Type."""


def create_app(service: Service | None, enter: Authenticate | None = None) -> flask.Flask:
    """Create the Flask application for `service`.

    If `service` is None, only the documentation pages work. If `enter` is given, it authenticates each request and
    supplies the service for it, and `service` is used for public routes only. The application keeps no state.
    """
    app = flask.Flask("vaultdb.api", static_folder=None)
    app.response_class = _UntypedResponse
    app.config["MAX_CONTENT_LENGTH"] = limits.HTTP_BODY_BYTES_MAX
    app.url_map.merge_slashes = False
    app.url_map.strict_slashes = True
    app.url_map.converters["everything"] = _RestOfPath
    log = logger("api.flask")

    def answer(**_parts: str) -> flask.Response:
        """Handle a request for any route. Flask's URL variables are ignored, because `routes.plan` parses the path
        itself.
        """
        method, path, headers = flask.request.method, _path(), _headers()
        admitted = service
        if enter is not None and not routes.is_public(method, path):
            admitted, headers = enter(headers, flask.request.remote_addr or "")
        plan = routes.plan(method, path, flask.request.query_string, headers)
        body = b"" if method == "OPTIONS" else _body(plan, headers)
        return _to_flask_response(_execute_blocking(cast(Service, admitted), plan, body))

    @app.after_request
    def add_request_id(response: flask.Response) -> flask.Response:
        if name := request_id.of(_headers()):
            response.headers["X-Request-Id"] = name.decode()
        return response

    for route in routes.ROUTES:
        # the rule for keys also matches paths that end in /increment
        rule = route.path.removesuffix("/increment").replace("<key>", "<everything:key>")
        methods = route.methods.split(", ")
        app.add_url_rule(rule, route.path, answer, methods=methods, provide_automatic_options=False)

    @app.errorhandler(VaultError)
    def on_vault_error(error: VaultError) -> flask.Response:
        return _to_flask_response(responses.problem(error))

    @app.errorhandler(HTTPException)
    def on_http_exception(error: HTTPException) -> flask.Response:
        """Convert Werkzeug's own errors to this API's error format."""
        try:
            if error.code in (404, 405):
                return answer()
            if error.code == 500:
                return _to_flask_response(responses.internal_error())
            if error.code == 413:
                raise TooLarge(f"the body is over the limit of {limits.HTTP_BODY_BYTES_MAX} bytes")
            raise BadRequest(error.description or "the request is malformed")
        except VaultError as api_error:
            return on_vault_error(api_error)

    @app.errorhandler(Exception)
    def on_unexpected_error(error: Exception) -> flask.Response:
        log.error("request failed", path=flask.request.path, exc_info=error)
        return _to_flask_response(responses.internal_error())

    return app


class _AsyncService:
    """Wraps a blocking `Service` in coroutines that never suspend, so that `dispatch.execute` can use it as a node."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def write(self, command: Command, *, queued: bool, idempotency_key: IdempotencyKey | None) -> WriteResult:
        return self._service.write(command, queued=queued, once=idempotency_key)

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = getattr(self._service, name)

        async def call(*arguments: Any, **options: Any) -> Any:
            return method(*arguments, **options)

        return call


def _execute_blocking(service: Service, plan: Plan, body: bytes) -> HttpResponse | BlockingStream:
    """Execute a parsed request on a blocking service, and return its response. Most requests are passed to
    `dispatch.execute`, with the service wrapped to look like a `Node`. Batches, scans, watches, history reads, token
    requests and backups are handled here, because `Service` has different methods for them.
    """
    match plan:
        case BatchPlan():
            items = batches.parse_items(body, plan.idempotency_key)
            return batches.response(service.batch(items, plan.idempotency_key))
        case ScanPlan() | WatchPlan() | HistoryPlan():
            return service.open(plan)
        case TokenPlan():
            status, document = service.tokens(plan, body)
            return responses.document(document, status)
        case AdminPlan(operation=admin.BACKUP):
            backup = service.backup(is_stale=plan.is_stale)
            return BlockingStream(cluster.backup_headers(backup), backup.chunks(), backup.close)
    try:
        dispatch.execute(cast(Node, _AsyncService(service)), plan, body).send(None)
    except StopIteration as end:
        response: HttpResponse = end.value
        return response
    raise AssertionError("the coroutines of a blocking service never suspend")


def _path() -> bytes:
    """The percent-decoded path as bytes. WSGI passes it as if it were Latin-1 (PEP 3333)."""
    path: str = flask.request.environ["PATH_INFO"]
    return path.encode("latin-1")


def _headers() -> Headers:
    return {name.lower().encode("latin-1"): value.encode("latin-1") for name, value in flask.request.headers.items()}


def _body(plan: Plan, headers: Headers) -> bytes:
    """Read the whole body. Raises BadRequest if it is truncated, so that a partial value is never written."""
    checks.check_announced_body(plan.body_bytes_max, headers)
    announced = flask.request.content_length
    environ = flask.request.environ
    coding = environ.get("HTTP_TRANSFER_ENCODING")
    if coding is not None:
        http_head.check_coding(coding.encode("latin-1"))
    if announced is None and coding is not None and not environ.get("wsgi.input_terminated"):
        raise BadRequest("a chunked body needs a server that can tell its end; send Content-Length")
    body = flask.request.get_data(cache=False)
    if announced is not None and len(body) != announced:
        raise BadRequest(f"the body has {len(body)} bytes; Content-Length announced {announced}")
    checks.check_received_bytes(plan.body_bytes_max, len(body))
    return body


def _to_flask_response(answer: HttpResponse | BlockingStream) -> flask.Response:
    headers = [(name.decode("latin-1").title(), value.decode("latin-1")) for name, value in answer.headers]
    if isinstance(answer, HttpResponse):
        return _UntypedResponse(answer.body, answer.status, headers)
    response = _UntypedResponse(answer.chunks, 200, headers)
    response.call_on_close(answer.close)
    return response
