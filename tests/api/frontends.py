"""The HTTP API over an in-memory node: with the fast path, through Flask alone, and over a blocking `Service`."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Mapping
from typing import Any, NoReturn, Protocol
from unittest import mock
from urllib.parse import unquote_to_bytes
from wsgiref.util import setup_testing_defaults

from werkzeug.routing import Rule

from tests.api.backends import Backends
from tests.api.conversation import HttpClient, MemoryConnection, Reply, encode_request, turns
from tests.api.node import LoopNode
from vaultdb.api.flask_app import ADMIN_OPERATIONS, AdminRequest, RangePlan, TokenPlan, create_app
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.operations import batches
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.results import WriteResult
from vaultdb.config import ApiSettings
from vaultdb.errors import Unavailable
from vaultdb.kv.commands import Command

_READ_BYTES = 200_000
"""The approximate number of bytes that a connection receives at once."""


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
        target = self._node if hasattr(self._node, name) else self._node.admin()
        return lambda *arguments, **options: asyncio.run(getattr(target, name)(*arguments, **options))


def handler_of(node: Any, counters: ApiCounters | None = None, *, fast_path: bool = True) -> HttpHandler:
    """Return the HTTP handler for `node`, set up as in an api process."""
    return (FastPathHandler if fast_path else HttpHandler)(node, default_app(), counters or ApiCounters())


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
        path, _, query = target.partition("?")
        full: dict[str, Any] = {
            "REQUEST_METHOD": method,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(path).decode("latin-1"),
            "QUERY_STRING": query,
            "SERVER_PROTOCOL": "HTTP/1.1",
            "wsgi.input": io.BytesIO(body),
            **({"CONTENT_LENGTH": str(len(body))} if body else {}),
        }
        setup_testing_defaults(full)
        for name, value in (headers or {}).items():
            prefix = "" if name.lower() in ("content-length", "content-type") else "HTTP_"
            full[prefix + name.upper().replace("-", "_")] = value
        started: list[Any] = []
        content = b"".join(self.app(full | {**(environ or {})}, lambda *arguments: started.append(arguments)))
        status, fields, *_ = started[-1]
        return Reply(int(status.split()[0]), {name.lower(): value for name, value in fields}, content)


class HttpFrontend:
    """The node's own HTTP server, from request parsing to the handler, without a socket."""

    fast_path = True

    def __init__(self) -> None:
        node = LoopNode()
        self.backends = node.backends
        self.counters = ApiCounters()
        self.handler = handler_of(node, self.counters, fast_path=self.fast_path)

    def request(self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> Reply:
        data = encode_request(f"{method} {target}", {"Host": "127.0.0.1", **(headers or {})}, body)
        parts = [data[begin : begin + _READ_BYTES] for begin in range(0, len(data), _READ_BYTES)]

        async def exchange() -> Reply:
            with HttpClient(self.handler.connections(ApiSettings())) as client:
                return await client.exchange(*parts)

        return asyncio.run(exchange())

    def send_part(self, request: bytes) -> bytes:
        """Send an incomplete request, disconnect, and return what the server has sent."""

        async def send() -> bytes:
            with MemoryConnection(self.handler.handle, self.counters) as conversation:
                conversation.send(request)
                await turns()
                return conversation.client.received

        return asyncio.run(send())


class FlaskFrontend(HttpFrontend):
    fast_path = False
