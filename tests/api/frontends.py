"""Both front ends of the HTTP API, Flask and the node's own server, over one fake service."""

from __future__ import annotations

import asyncio
import http.client
import io
import json
import shutil
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, NoReturn, Protocol, cast
from urllib.parse import unquote_to_bytes

from tests.api.conversation import READ_BYTES, MemoryConnection, MemoryTransport, turns
from tests.api.keys import StoreKeys
from tests.api.siblings import MachineStore
from tests.processes import PATIENCE_S
from vaultdb.api.flask_app import create_app
from vaultdb.api.gateway.backup import Backup
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.endpoints import batches
from vaultdb.api.http.endpoints.auth import TokenPlan
from vaultdb.api.http.routing.route import RangePlan
from vaultdb.api.http.server.handler import HttpHandler
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model.admin import AdminRequest
from vaultdb.api.model.awaitable_keys import AwaitableKeys
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node, write
from vaultdb.api.model.results import Digest, ReadResult, WriteResult
from vaultdb.api.model.token_requests import TokenRequest
from vaultdb.errors import Conflict, Unavailable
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
    store: MachineStore

    def request(
        self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Reply: ...


class FakeService:
    """A minimal implementation of `flask_app.Service`."""

    def __init__(self, store: MachineStore) -> None:
        self.store = store

    def write(self, command: Command, *, queued: bool, once: IdempotencyKey | None = None) -> WriteResult:
        async def written() -> WriteResult:
            return await write(StoreKeys(self.store), command, once, queued=queued)

        return asyncio.run(written())

    def batch(self, items: BatchItems, once: IdempotencyKey | None) -> list[str]:
        return asyncio.run(batches.execute_as_json(StoreKeys(self.store), items, once))

    def read(self, key: bytes, *, level: ConsistencyLevel) -> ReadResult:
        if level.needs_consensus:
            self._fail()
        return StoreKeys(self.store).values([key], level).result()

    def open(self, plan: RangePlan) -> NoReturn:  # noqa: ARG002
        """Ranges have their own front ends, in tests/api/ranges.py."""
        raise Unavailable("no ranges here")

    def status(self) -> dict[str, Any]:
        return {"node": "node0"}

    def load(self) -> dict[str, Any]:
        return {"node": "node0"} | NodeLoad().report(bool)

    def health(self, token: str) -> dict[str, Any]:
        return {"serves": True, "findings": [], "token": token}

    def digest(self) -> Digest:
        return self.store.digest()

    def ready(self) -> None:
        if self.store.failure is not None:
            raise Unavailable(str(self.store.failure))

    def admin(self, request: AdminRequest) -> dict[str, Any]:
        self._fail()
        return self.store.administer(*request)

    def backup(self, *, is_stale: bool) -> Backup:
        if not is_stale:
            self._fail()
        directory = Path(tempfile.mkdtemp(prefix="vdb"))
        manifest = self.store.make_checkpoint(directory / "made")
        return Backup(directory / "made", manifest, partial(shutil.rmtree, directory))

    def tokens(self, plan: TokenPlan, body: bytes) -> tuple[int, dict[str, Any]]:  # noqa: ARG002
        raise Conflict("no tokens here")

    def _fail(self) -> None:
        if self.store.failure is not None:
            raise self.store.failure


class FakeLoopService(AwaitableKeys, StoreKeys):
    """The parts of `Node` that HTTP needs, implemented over a `FakeService`."""

    def __init__(self, service: FakeService) -> None:
        super().__init__(service.store)
        self.service = service

    @property
    def scans(self) -> NoReturn:
        raise Unavailable("no ranges here")

    async def watch(self, *_: object) -> NoReturn:
        raise Unavailable("no ranges here")

    history = watch

    async def status(self) -> dict[str, Any]:
        return self.service.status()

    async def load(self) -> dict[str, Any]:
        return self.service.load()

    async def health(self, token: str) -> dict[str, Any]:
        return self.service.health(token)

    async def ready(self) -> None:
        self.service.ready()

    async def backup(self, *, is_stale: bool) -> Backup:
        return self.service.backup(is_stale=is_stale)

    async def admin(self, request: AdminRequest) -> dict[str, Any]:
        return self.service.admin(request)

    async def digest(self) -> Digest:
        return self.service.digest()

    async def tokens(self, _request: TokenRequest) -> NoReturn:
        raise Conflict("no tokens here")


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


class FlaskFrontend:
    def __init__(self) -> None:
        self.store = MachineStore()
        self.app = create_app(FakeService(self.store))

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

    def __init__(self) -> None:
        self.store = MachineStore()
        service = FakeService(self.store)
        self.counters = ApiCounters()
        self.handler = HttpHandler(cast(Node, FakeLoopService(service)), create_app(service), self.counters)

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
                conversation.say(request)
                await turns()
                return conversation.client.got

        return asyncio.run(send())

    async def _exchange(self, client: MemoryTransport) -> None:
        with MemoryConnection(self.handler.handle, self.counters, client) as conversation:
            for begin in range(0, len(client.socket.sent), READ_BYTES):
                if not client.is_closed:
                    conversation.say(client.socket.sent[begin : begin + READ_BYTES])
            await asyncio.wait_for(client.ended.wait(), PATIENCE_S)
