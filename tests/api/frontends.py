"""The HTTP API over an in-memory node: with the fast path, through Flask alone, and over a blocking `Service`."""

from __future__ import annotations

import asyncio
import http.client
import io
import json
from collections.abc import Mapping
from typing import Any, NamedTuple, NoReturn, Protocol
from unittest import mock
from urllib.parse import unquote_to_bytes

from werkzeug.routing import Rule

from tests.api.backends import Backends
from tests.api.conversation import READ_BYTES, MemoryConnection, MemoryTransport, turns
from tests.api.node import LoopNode
from tests.processes import PATIENCE_S
from vaultdb.api.flask_app import ADMIN_OPERATIONS, AdminRequest, RangePlan, TokenPlan, create_app
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.operations import batches
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import Unavailable
from vaultdb.kv.commands import Command


class Reply(NamedTuple):
    """An HTTP response, with header names in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def stable_headers(self) -> dict[str, str]:
        """The headers, except those that depend on the server or the connection."""
        return {n: v for n, v in self.headers.items() if n not in ("date", "connection", "transfer-encoding")}


class Frontend(Protocol):
    backends: Backends

    def request(
        self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Reply: ...


class BlockingService:
    """Implements `flask_app.Service` by running each call of a node in a new event loop."""

    def __init__(self, node: LoopNode) -> None:
        self._node = node

    def write(self, command: Command, *, queued: bool, once: IdempotencyKey | None = None) -> WriteResult:
        return asyncio.run(self._node.write(command, queued=queued, idempotency_key=once))

    def batch(self, items: BatchItems, once: IdempotencyKey | None) -> list[str]:
        return asyncio.run(batches.execute_as_json(self._node, items, once))

    def open(self, _plan: RangePlan) -> NoReturn:
        """A stream would need a loop that outlives the call."""
        raise Unavailable("no ranges here")

    def tokens(self, _plan: TokenPlan, _body: bytes) -> NoReturn:
        self._node.token_admin()

    def admin(self, request: AdminRequest) -> Any:
        operation, argument = request
        for method, name in ADMIN_OPERATIONS.items():
            if name == operation:
                return getattr(self, method)(*([] if argument is None else [argument]))
        return self.ask_consensus(operation, argument)

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments, **options: asyncio.run(getattr(self._node, name)(*arguments, **options))


def handler_of(node: Any, counters: ApiCounters | None = None, *, fast_path: bool = True) -> HttpHandler:
    """Return the HTTP handler for `node`, set up as in an api process."""
    return (FastPathHandler if fast_path else HttpHandler)(node, default_app(), counters or ApiCounters())


def call_wsgi(
    app: Any,
    method: str,
    target: str,
    headers: Mapping[str, str] | None,
    body: bytes = b"",
    environ: Mapping[str, Any] | None = None,
) -> tuple[int, dict[str, str], Any]:
    """Call `app` as a WSGI server would, and return the status, the headers and the unread body."""
    path, _, query = target.partition("?")
    full: dict[str, Any] = {
        "REQUEST_METHOD": method,
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote_to_bytes(path).decode("latin-1"),
        "QUERY_STRING": query,
        "SERVER_NAME": "127.0.0.1",
        "SERVER_PORT": "80",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": "http",
        "wsgi.input": io.BytesIO(body),
        "wsgi.errors": io.StringIO(),
        "wsgi.multithread": True,
        "wsgi.multiprocess": False,
        "wsgi.run_once": False,
    }
    if body:
        full["CONTENT_LENGTH"] = str(len(body))
    for name, value in (headers or {}).items():
        if name.lower() in ("content-length", "content-type"):
            full[name.upper().replace("-", "_")] = value
        else:
            full["HTTP_" + name.upper().replace("-", "_")] = value
    full.update(environ or {})
    started: list[Any] = []

    def start_response(status: str, fields: list[tuple[str, str]], _exc_info: Any = None) -> Any:
        started[:] = [int(status.split()[0]), {name.lower(): value for name, value in fields}]
        return None

    chunks = app(full, start_response)
    return started[0], started[1], chunks


class ServiceFrontend:
    """`flask_app.create_app`, called as by another WSGI server."""

    def __init__(self) -> None:
        node = LoopNode()
        self.backends = node.backends
        with mock.patch.object(Rule, "_compile_builder", return_value=lambda: None):  # `url_for` is slow to compile.
            self.app = create_app(BlockingService(node))

    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        environ: Mapping[str, Any] | None = None,
    ) -> Reply:
        status, fields, chunks = call_wsgi(self.app, method, target, headers, body, environ)
        return Reply(status, fields, b"".join(chunks))


class HttpFrontend:
    """The node's own HTTP server, from request parsing to the handler, without a socket."""

    fast_path = True

    def __init__(self) -> None:
        node = LoopNode()
        self.backends = node.backends
        self.counters = ApiCounters()
        self.handler = handler_of(node, self.counters, fast_path=self.fast_path)

    def request(self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> Reply:
        client = MemoryTransport()
        sender = http.client.HTTPConnection("127.0.0.1")
        sender.sock = client.socket
        sender.request(method, target, body or None, {**(headers or {}), "Connection": "close"})
        asyncio.run(self._exchange(client))
        response = sender.getresponse()
        fields = {name.lower(): value for name, value in response.getheaders()}
        return Reply(response.status, fields, response.read())

    def send_part(self, request: bytes) -> bytes:
        """Send an incomplete request, disconnect, and return what the server has sent."""

        async def send() -> bytes:
            with MemoryConnection(self.handler.handle, self.counters) as conversation:
                conversation.send(request)
                await turns()
                return conversation.client.received

        return asyncio.run(send())

    async def _exchange(self, client: MemoryTransport) -> None:
        with MemoryConnection(self.handler.handle, self.counters, client) as conversation:
            for begin in range(0, len(client.socket.sent), READ_BYTES):
                if not client.is_closed:
                    conversation.send(client.socket.sent[begin : begin + READ_BYTES])
            await asyncio.wait_for(client.ended.wait(), PATIENCE_S)


class FlaskFrontend(HttpFrontend):
    fast_path = False
