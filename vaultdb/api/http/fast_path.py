"""Answers ordinary reads and writes of keys in event loop callbacks, without Flask.

A request is validated with the signature of its view, and executed with the functions that the view calls. Anything
unusual is left to Flask: an invalid head, a token that has to be looked up, a chunked body, a read of an earlier
revision, or several tags in If-Match. tests/api/http/test_fast_path.py checks that both ways respond alike.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes
from wsgiref.types import WSGIApplication

from pydantic_core import PydanticSerializationError

from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.stages import CURRENT_TIMER, RUN_STAGES, StageTimer
from vaultdb.api.http import access
from vaultdb.api.http.blueprints import keys
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.operations import batches, reads, writes
from vaultdb.api.http.protocol import checks, responses
from vaultdb.api.http.protocol.responses import HttpAnswer
from vaultdb.api.http.server import greenlets
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.http.server.request_cache import ParsedHead, RequestCache
from vaultdb.api.http.server.wsgi import error_response
from vaultdb.api.http.signature import Signature
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues, WriteOutcome, WriteResult
from vaultdb.config import ApiSettings
from vaultdb.errors import Rejected, VaultError
from vaultdb.kv.commands import KIND_FIELD, PUT, Command
from vaultdb.kv.encoding.pages import MARKER
from vaultdb.kv.store import PLAIN_FIELDS
from vaultdb.runtime.clock import monotonic_ns


class _Route(NamedTuple):
    path: str
    signature: Signature
    write: Callable[[bytes, ParsedHead, Any], writes.Write] | None = None
    """Builds the write from the key, the head and the validated body."""


_GET = _Route("/key/<key>", Signature(keys.get_key))
_KEY_ROUTES = {
    "GET": _GET,
    "PUT": _Route(
        "/key/<key>",
        Signature(keys.put_key),
        lambda key, head, body: writes.put(key, head.query, body, head.headers.alternatives[0]),
    ),
    "DELETE": _Route(
        "/key/<key>",
        Signature(keys.delete_key),
        lambda key, head, _: writes.delete(key, head.query, head.headers.alternatives[0]),
    ),
    "POST": _Route("/key/<key>/increment", Signature(keys.increment), lambda key, _, body: writes.increment(key, body)),
}
_POST_ROUTES = {
    b"/key": _Route("/key", Signature(keys.put_keys), lambda _, head, body: writes.put_many(head.query, body)),
    b"/append": _Route("/append", Signature(keys.append), lambda _, head, body: writes.append(head.query, body)),
    b"/txn": _Route("/txn", Signature(keys.transaction), lambda _key, _head, body: writes.transaction(body)),
    b"/batch": _Route("/batch", Signature(keys.batch)),
}
_UNIQUE_HEADERS = frozenset((b"x-request-id", b"idempotency-key", b"vaultdb-session", b"if-match", b"if-none-match"))
"""A request with one of these headers is not cached."""


class FastPathHandler(HttpHandler):
    def __init__(
        self, node: Node, app: WSGIApplication, counters: ApiCounters, authenticator: Authenticator | None = None
    ) -> None:
        super().__init__(node, app, counters, authenticator)
        self.request_cache = RequestCache()

    def connections(self, settings: ApiSettings) -> HttpConnections:
        return HttpConnections(
            self.handle, settings, self._counters, self._authenticator, self.request_cache, self.read_cached
        )

    def read_cached(self, load: ConnectionLoad, key: bytes, head: ParsedHead) -> HttpAnswer | None:
        """Answer a read whose head, token and value are all cached. Otherwise return None; the request must then be
        passed to `handle`.
        """
        node = self._node
        if self._authenticator is not None:
            principal = self._authenticator.known_principal(head.raw_headers)
            if principal is None or load.counted_token != principal.name:
                return None
            node = principal.node
        try:
            values = node.read_cached((key,), head.level)
            return None if values is None else self._counted(load, _read_response(key, head, values, node))
        except Exception:  # noqa: BLE001  `handle` reads again, and reports the error
            return None

    def handle(self, request: HttpRequest) -> HttpAnswer | None:
        """Return the response to a request, or None if it will be sent later or the body is still awaited."""
        if request.body_waiter is not None:
            return super().handle(request)
        node, principal = self._node, None
        if self._authenticator is not None:
            if (principal := self._authenticator.cached_principal(request.headers)) is None:
                return self._leave_to_flask(request)
            node = principal.node
        try:
            if (head := request.parsed or self._parse(request, principal)) is None:
                return self._leave_to_flask(request)
            if principal is not None:
                access.log_in(request, request.path, principal)
            if head.is_plain_put and request.is_complete and not request.body.startswith(MARKER):
                # The key and the size of the value were checked with the head.
                request.route, request.data = head.route.path, b""
                self._put(request, node, (PUT, [request.key, request.body]), head.queued)
                return None
            answer = self._execute(request, head, node)
        except Exception as error:  # noqa: BLE001  a bug in one request must not end the others
            answer = error_response(error, request.path, request.id)
        return None if answer is None else self._complete(request, answer)

    def _leave_to_flask(self, request: HttpRequest) -> HttpAnswer | None:
        if (head := request.parsed) is not None and not request.path:
            request.path, request.query = head.route.path.encode().replace(b"<key>", request.key), head.query_string
        return super().handle(request)

    def _parse(self, request: HttpRequest, principal: Principal | None) -> ParsedHead | None:
        """Validate the head of a request, and cache it. Return None if the request is not for the fast path."""
        method, headers = request.method, request.headers
        route, key = _match(method, unquote_to_bytes(request.path) if b"%" in request.path else request.path)
        if route is None or b"transfer-encoding" in headers:
            return None
        scoped = headers if principal is None else access.scoped_headers(headers, principal)
        try:
            request.key = b"" if key is None else checks.checked_key(key)
            query, parsed_headers = route.signature.parse_head(method, request.query, scoped)
            level = query.level if route is _GET else LINEARIZABLE
            if b"content-length" in headers:
                checks.check_announced_body(route.signature.body.bytes_max, headers)
        except Rejected:
            return None
        if query.is_historical if route is _GET else method != "POST" and len(parsed_headers.alternatives) > 1:
            return None
        head = request.parsed = ParsedHead(method, request.query, headers, route, query, parsed_headers, level)
        if method == "PUT" and not (query.ttl_ms or query.lease or parsed_headers.alternatives[0]):
            head.is_plain_put, head.queued = parsed_headers.idempotency_key is None, query.ack == "queued"
        if request.data and _UNIQUE_HEADERS.isdisjoint(headers):
            head.body_bytes = len(request.body)
            head.template = reads.read_template(level, parsed_headers) if route is _GET else b""
            self.request_cache.add(request.data, request.key, head)
        return head

    def _execute(self, request: HttpRequest, head: ParsedHead, node: Node) -> HttpAnswer | None:
        route: _Route = head.route
        request.route = route.path
        if not request.is_complete:
            request.connection.receive(request, route.signature.body.bytes_max)
            return None
        if route is _GET:
            wanted, level = (request.key,), head.level
            if (values := node.read_cached(wanted, level)) is not None:
                return _read_response(request.key, head, values, node)
            self._start_timer(request)
            node.submit_read(wanted, level, partial(self._on_read_done, request, head, node))
            return None
        if len(request.body) > greenlets.SMALL_BODY_BYTES and route.signature.body.model is not bytes:
            self.start_task(request, self._submit_in_slices(request, head, node))
        else:
            self._submit(request, head, node)
        return None

    async def _submit_in_slices(self, request: HttpRequest, head: ParsedHead, node: Node) -> None:
        def submit() -> None:
            with greenlets.time_sliced(len(request.body)):
                self._submit(request, head, node)

        await greenlets.run(submit)

    def _submit(self, request: HttpRequest, head: ParsedHead, node: Node) -> None:
        """Parse the body of a write or a batch, and pass it to the node."""
        route: _Route = head.route
        body, idempotency_key = route.signature.parse_body(request.body), head.headers.idempotency_key
        request.body = request.data = b""  # This frees memory while the write is in flight.
        if route.write is None:
            request.connection.load.write_requests += batches.counts_as_write(body)
            self.start_task(request, batches.execute(node, body, idempotency_key))
            return
        command, queued, respond = route.write(request.key, head, body)
        if command[KIND_FIELD] == PUT and idempotency_key is None and request.stages is None:
            self._put(request, node, command, queued)
            return
        request.connection.load.write_requests += 1
        self._start_timer(request)
        idempotency_keys = None if idempotency_key is None else (idempotency_key,)
        node.propose((command,), partial(self._on_write_done, request, respond), idempotency_keys, queued=queued)

    def _put(self, request: HttpRequest, node: Node, command: Command, queued: bool) -> None:
        request.connection.load.write_requests += 1
        CURRENT_TIMER.set(None)  # A pipelined put may start in a context that still has the timer of another request.
        node.propose((command,), partial(self._on_put_done, request, command, queued, monotonic_ns()), queued=queued)

    def _on_put_done(
        self, request: HttpRequest, command: Command, queued: bool, started_ns: int, outcomes: list[WriteOutcome]
    ) -> None:
        """Answer a put. Unless it has failed, was slow or must be throttled, this skips the steps of `reply`."""
        outcome, load = outcomes[0], request.connection.load
        if monotonic_ns() - started_ns >= self._slow_log.threshold_ns:
            request.stages = stages = StageTimer(started_ns)
            for stage, began_ns in RUN_STAGES.get():
                stages.enter(stage, began_ns)
        elif type(outcome) is WriteResult and not load.must_throttle:
            load.requests += 1
            self._outcomes.done += 1
            request.connection.reply(request, responses.written(False, queued, command, outcome))
            return
        self._on_write_done(request, partial(responses.written, False, queued, command), outcomes)

    def _on_read_done(
        self, request: HttpRequest, head: ParsedHead, node: Node, values: ReadValues | None, error: Exception | None
    ) -> None:
        try:
            if values is None:
                raise error or AssertionError("internal error: a read finished without a result")
            answer = _read_response(request.key, head, values, node)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            answer = error_response(fault, request.path, request.id)
        self.reply(request, answer)

    def _on_write_done(
        self, request: HttpRequest, respond: Callable[[WriteResult], HttpAnswer], outcomes: list[WriteOutcome]
    ) -> None:
        (outcome,) = outcomes
        try:
            response = responses.problem(outcome) if isinstance(outcome, VaultError) else respond(outcome)
        except Exception as fault:  # noqa: BLE001  as in `handle`
            response = error_response(fault, request.path, request.id)
        self.reply(request, response)


def _match(method: str, path: bytes) -> tuple[_Route | None, bytes | None]:
    """Return the route of a request if it is on the fast path, and the key in its path if it has one."""
    if not path.startswith(b"/key/"):
        return _POST_ROUTES.get(path) if method == "POST" else None, None
    rest, suffix = path.removeprefix(b"/key/"), b"/increment" if method == "POST" else b""
    return _KEY_ROUTES.get(method) if rest.endswith(suffix) else None, rest.removesuffix(suffix)


def _read_response(key: bytes, head: ParsedHead, values: ReadValues, node: Node) -> HttpAnswer:
    """Return the response to a read, from the template of its head if that applies."""
    template, found, staleness_ms = head.template, values.found[0], values.staleness_ms
    if template and found is not None and len(found) == PLAIN_FIELDS:
        body, value_revision = found
        try:
            if not head.headers.prefers_raw:
                body = reads.as_json(key, body)
            staleness = b"" if staleness_ms is None else b"vaultdb-staleness-ms: %d\r\n" % staleness_ms
            return template % (values.revision, values.applied_index, staleness, value_revision, len(body), body)
        except PydanticSerializationError:
            pass  # JSON cannot hold the value
    return reads.read_response(key, head.level, head.headers, values.result(with_lease=node.reveals_leases))
