"""Creates the Flask application of the HTTP API. It keeps no state, so several nodes can share one."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import cache
from pathlib import Path
from typing import Any, get_args

import flask
import msgspec
from flask import current_app, g, request
from flask.typing import ResponseReturnValue
from werkzeug import exceptions
from werkzeug.routing import BaseConverter

from vaultdb import errors, limits
from vaultdb.api.auth.admin_audit import AdminAudit
from vaultdb.api.extensions.loading import Extension, load_extensions
from vaultdb.api.extensions.views import warn_of_cross_site_write
from vaultdb.api.http import openapi
from vaultdb.api.http.access import ANY_TOKEN, PUBLIC, current_backend, marker_of, rights_of
from vaultdb.api.http.blueprints import archiver, cluster, docs, elements, history, keys, leases, node, ranges, tokens
from vaultdb.api.http.models.queries import FormatQuery
from vaultdb.api.http.protocol import checks, head, request_id, responses
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server import greenlets, wsgi
from vaultdb.api.http.server.loop_flask import LoopFlask, current_call, raw_headers
from vaultdb.api.http.signature import Signature
from vaultdb.api.model.concurrency import serving
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER

BLUEPRINTS = [
    module.blueprint for module in (docs, keys, ranges, elements, history, leases, node, cluster, archiver, tokens)
]
_ERROR_CODES = {
    kind.http_status: kind.code
    for kind in (errors.BodyTimeout, errors.TooLarge, errors.UnsupportedMedia, errors.Busy, errors.Unavailable)
}
"""The API's error codes for the statuses of `abort`, where they differ from the name of the status."""


def create_app(extensions: Sequence[Extension] = (), instance_dir: Path | None = None) -> ApiFlask:
    """Create the application, and pass it to each function in `extensions`. Raises ConfigInvalid if one fails."""
    app = ApiFlask("vaultdb.api", static_folder=None, instance_path=str(instance_dir) if instance_dir else None)
    logging.getLogger(app.name).addHandler(_LOG_HANDLER)
    app.config["MAX_CONTENT_LENGTH"] = limits.HTTP_BODY_BYTES_MAX
    app.url_map.merge_slashes = False
    app.url_map.converters["key"] = _KeyConverter
    for blueprint in BLUEPRINTS:
        app.register_blueprint(blueprint)
    app.routes = app.extensions[openapi.ROUTES_KEY] = openapi.routes_of(app)
    for route in app.routes.values():
        if not route.rights:
            raise TypeError(f"the view function for {route.method} {route.path} has no @requires decorator")
    app.after_request(_finish_response)
    app.register_error_handler(exceptions.HTTPException, _on_http_exception)
    app.register_error_handler(errors.VaultError, _on_exception)
    if extensions:  # An application context that one of them pushes must not be shared by all requests.
        copy_context().run(load_extensions, app, extensions)
    return app


@cache
def default_app() -> ApiFlask:
    """Return a shared application without extensions."""
    return create_app()


class _LogHandler(logging.Handler):
    """Writes the records of `app.logger`, where Flask reports unhandled exceptions, to the node's log."""

    def emit(self, record: logging.LogRecord) -> None:
        event, fields = record.getMessage(), {}
        if flask.has_request_context():
            fields = {"path": request.path, "request_id": request_id.of(raw_headers()).decode() or None}
            event = "request failed" if record.funcName == "log_exception" else event
        level = min(max(record.levelno // 10 * 10, logging.DEBUG), logging.ERROR)
        logger("api.http").log(level, event, exc_info=record.exc_info, **fields)


_LOG_HANDLER = _LogHandler()


class _KeyConverter(BaseConverter):
    """Matches any text, even if it is empty or has slashes or line breaks."""

    regex = r"[\s\S]*"
    part_isolating = False


class ApiFlask(LoopFlask):
    """Checks the caller's rights for all views, and validates the arguments of the API's own."""

    routes: Mapping[str, openapi.Route]
    """The API's own routes, by Flask endpoint."""

    def dispatch_request(self) -> ResponseReturnValue:
        """Authenticate after all `before_request` hooks, so that they see refused requests too."""
        g.reached_dispatch = True
        method, rule, call = request.method, request.url_rule, current_call()
        if method == "OPTIONS" and _raw_path() == b"*":
            return _options_response(head.METHODS)
        wait_for = greenlets.wait_for if call is None else call.wait_for
        is_preflight = method == "OPTIONS" and getattr(rule, "provide_automatic_options", True)
        if _needs_token() and not is_preflight:
            g.caller = wait_for(current_backend().authenticate(_raw_path(), raw_headers()))
        if rule is None or is_preflight or request.routing_exception is not None:
            return super().dispatch_request()
        if is_on_loop := call is None or call.is_on_loop:
            LOOP_TIMER.enter(f"HTTP route {rule}")  # This is the pattern, which contains no key.
        view: Any = self.view_functions[rule.endpoint]
        awaits_body = call is not None and not call.request.is_complete

        def admit(*, has_waited: bool) -> None:
            if has_waited and "caller" in g:  # The token may have been revoked while the body was arriving.
                g.caller = wait_for(current_backend().authenticate(_raw_path(), raw_headers()))
            if PUBLIC not in rights:
                g.caller.check(rights or (ANY_TOKEN,))

        if (route := self.routes.get(rule.endpoint)) is None:
            _begin_audit(marker_of(view, method, "audit_event"))
        else:
            arguments = _validated_arguments(view, route.signature, request.view_args or {})
        rights = rights_of(view, method)
        admit(has_waited=awaits_body)
        if call is not None and is_on_loop and "caller" in g:
            call.cleanup.enter_context(serving(g.caller.requester(call.request, rights or (ANY_TOKEN,))))
        if route is not None:
            result = view(**arguments) if self.is_plain(rule.endpoint) else wait_for(view(**arguments))
            status = route.signature.reply.status
            return self.make_response(responses.document(result, status) if isinstance(result, dict) else result)
        if call is not None:
            try:
                if method not in ("GET", "HEAD", "OPTIONS"):
                    checks.reject_cross_site(raw_headers())
            except errors.Forbidden:
                if PUBLIC not in rights:
                    raise
                warn_of_cross_site_write()
            call.read_body(limits.HTTP_BODY_BYTES_MAX)  # A task that the view starts could not wait for it.
            admit(has_waited=awaits_body)
        dispatch, g.reached_extension_view = super().dispatch_request, True
        if call is not None and is_on_loop and self.is_plain(rule.endpoint):  # Middleware has changed the route.
            return wait_for(call.handler.in_thread(lambda _: dispatch()))
        return dispatch()

    def make_response(self, rv: ResponseReturnValue | HttpResponse) -> flask.Response:
        return flask_response(*rv) if isinstance(rv, HttpResponse) else super().make_response(rv)

    def make_default_options_response(self) -> flask.Response:
        return _options_response(", ".join(sorted(super().make_default_options_response().allow)))


class _UntypedResponse(flask.Response):
    default_mimetype = None
    automatically_set_content_length = False

    def set_data(self, value: bytes | str) -> None:
        super().set_data(value)
        self.content_length = len(self.get_data())

    data = property(flask.Response.get_data, set_data)


def flask_response(status: int, headers: responses.HeaderList, body: bytes | Iterable[bytes]) -> flask.Response:
    """Return a response with exactly these headers."""
    return _UntypedResponse([body] if isinstance(body, bytes) else body, status, responses.text_headers(headers))


def _options_response(methods: str) -> flask.Response:
    return _UntypedResponse(status=204, headers={"Allow": methods})


def _raw_path() -> bytes:
    """Return the percent-decoded path. Unlike `request.path`, it keeps leading slashes and bytes that are not UTF-8."""
    path: str = request.environ["PATH_INFO"]
    return path.encode("latin-1")


def _needs_token() -> bool:
    path, endpoint = _raw_path(), request.endpoint
    if path.startswith(b"//"):
        request.routing_exception, endpoint = exceptions.NotFound(), None
    elif isinstance(request.routing_exception, exceptions.MethodNotAllowed):  # A public path says so without a token.
        with suppress(exceptions.HTTPException):
            endpoint, _ = current_app.url_map.bind("").match(request.path, "GET")
    return PUBLIC not in rights_of(current_app.view_functions.get(endpoint or ""), request.method)


def _validated_arguments(view: object, signature: Signature, variables: Mapping[str, str]) -> dict[str, Any]:
    """Validate the request. Its body is only read if everything else is valid."""
    found: dict[str, Any] = {}
    for variable, text in variables.items():
        _, parse = get_args(signature.annotations[variable]) or (str, str)
        found[variable] = parse(text)
    headers = caller.headers if (caller := g.get("caller")) else raw_headers()
    if "key" in signature.annotations:
        before, _, after = str(request.url_rule).encode().partition(b"<key:key>")
        found["key"] = g.key = checks.checked_key(_raw_path().removeprefix(before).removesuffix(after))
    if b"pretty" in (query := request.query_string) and signature.reply.model is not None:
        g.wants_pretty_json, query = FormatQuery.split(query)
    found["query"], found["headers"] = signature.parse_head(request.method, query, headers)
    body = _read_body(signature.body.bytes_max, headers)
    _begin_audit(getattr(view, "audit_event", None), body)
    with greenlets.time_sliced(len(body)):
        found["body"] = signature.parse_body(body)
    return {name: value for name, value in found.items() if name in signature.annotations}


def _begin_audit(event: str | None, body: bytes = b"") -> None:
    """If the view is `audited`, log its event when the request ends."""
    if event and (call := current_call()):
        name, address = call.request.id or request_id.new(), request.remote_addr or ""
        principal = g.caller.principal if "caller" in g else None
        entry = AdminAudit(event, _raw_path(), body or request.query_string, name, principal, address)
        g.audit_entry = call.cleanup.enter_context(entry)


def _read_body(bytes_max: int, headers: Headers) -> bytes:
    """Read the whole body. Raises Rejected if it is too large or truncated."""
    if (call := current_call()) is not None:
        return call.read_body(bytes_max)
    checks.check_announced_body(bytes_max, headers)
    announced = request.content_length
    if b"transfer-encoding" in headers and announced is None and not request.environ.get("wsgi.input_terminated"):
        raise errors.BadRequest(
            "this WSGI server does not support chunked requests; send the body with a Content-Length header"
        )
    body = request.get_data()
    if announced is not None and len(body) != announced:
        raise errors.BadRequest(f"the body is {len(body)} bytes long, but Content-Length is {announced}")
    checks.check_received_bytes(bytes_max, len(body))
    return body


def _finish_response(response: flask.Response) -> flask.Response:
    """Mark the response as a node's, and record what the audit log and the slow request log need."""
    response.headers.setdefault("Vaultdb-Api", "1")
    noted, rule = vars(g), request.url_rule  # Each use of one of Flask's proxies is slow.
    if noted.get("wants_pretty_json"):
        response = _indented(response)
    if "reached_dispatch" not in noted:
        response.headers["Vaultdb-Extension"] = "1"
    if "audit_entry" in noted:
        g.audit_entry.status = response.status_code
    if (call := current_call()) is not None and rule is not None:
        key = noted.get("key")  # An extension may use that name for something else.
        call.request.route, call.request.key = openapi.path_of(rule), key if isinstance(key, bytes) else b""
    return response


def _indented(response: flask.Response) -> flask.Response:
    """Indent a JSON response without changing its numbers and strings. Only reads can have another media type."""
    if response.status_code == 200 and not response.is_json:
        response.close()
        response = _on_exception(errors.BadRequest(f"pretty applies only to JSON, not to {response.mimetype}"))
    if response.is_json:
        with suppress(msgspec.DecodeError):  # An error may quote a lone surrogate, or an extension compress the body.
            response.set_data(msgspec.json.format(response.get_data()) + b"\n")
    return response


def _on_http_exception(exception: exceptions.HTTPException) -> ResponseReturnValue:
    """Convert routing errors and `abort` to the API's error format, keeping their status and headers."""
    status = exception.code or 500
    if exception.response is not None or status < 400:
        return exception.get_response()
    if status == 500:
        return flask_response(*responses.internal_error())
    if exception is request.routing_exception:
        if isinstance(exception, exceptions.MethodNotAllowed):
            allowed = ", ".join(sorted(exception.valid_methods or ()))
            return _on_exception(errors.MethodNotAllowed(request.method, allowed))
        if status == 404:
            return _on_exception(errors.NotFound("there is no such route"))
    error = (errors.Rejected if status < 500 or status in (501, 503) else errors.Unknown)(exception.description)
    error.http_status, error.code = status, _ERROR_CODES.get(status, exception.name.lower().replace(" ", "_"))
    response = _on_exception(error)
    response.headers.extend([header for header in exception.get_headers() if header[0] != "Content-Type"])
    return response


def _on_exception(error: errors.VaultError) -> flask.Response:
    return flask_response(*wsgi.error_response(error, b"", b""))
