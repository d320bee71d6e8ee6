"""Extensions of the Flask application, including the manual's examples, and the rights that views declare."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import wraps
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import flask
import pytest
from flask.views import MethodView
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from structlog.testing import capture_logs
from werkzeug.routing import BaseConverter

from tests.api.conversation import MemoryConnection, SlowTransport, encode_request
from tests.api.served_node import ROOT, ServedNode
from tests.api.server import ApiServer
from tests.documentation.pages import blocks
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb import Client
from vaultdb.api.extensions import own_routes_only
from vaultdb.api.http.access import PUBLIC, audited, current_node, requires
from vaultdb.api.http.app import create_app
from vaultdb.api.http.blueprints import keys
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.server import wsgi
from vaultdb.api.model.token_requests import TokenSpec
from vaultdb.cluster.view import probe_node
from vaultdb.config import LoggingSettings
from vaultdb.errors import ConfigInvalid, Conflict, Rejected, Unavailable
from vaultdb.health.status_client import StatusClient
from vaultdb.net import tokens
from vaultdb.runtime import logs
from vaultdb.testing import MemoryNode

ROUTES_EXAMPLE, TEST_EXAMPLE, LIMITER_EXAMPLE, TRACING_EXAMPLE = (
    block.text for block in blocks("docs/developing/extensions.md") if block.language == "python"
)
MARKING_HOOK = """

def mark(app):
    @app.after_request
    def add_header(response):
        response.headers["X-Hook"] = "seen"
        return response
"""
SITE = "https://desk.example.com"


def extended(init_app: Callable[[flask.Flask], object]) -> ServedNode:
    return ServedNode(create_app([init_app]), HttpHandler)


def test_a_view_of_the_api_must_declare_its_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(keys.get_key, "required_rights")
    with pytest.raises(TypeError, match="GET /key/<key> has no @requires"):
        create_app()


def test_a_route_needs_a_token_and_one_of_its_declared_rights() -> None:
    class Report(MethodView):
        @requires("backup")
        def get(self) -> str:
            return ""

    def init_app(app: flask.Flask) -> None:
        app.add_url_rule("/public", "public", requires(PUBLIC)(lambda: ""))
        app.add_url_rule("/undeclared", "undeclared", lambda: "")
        app.add_url_rule("/either", "either", requires("backup", "metrics")(lambda: ""))
        app.add_url_rule("/class", view_func=Report.as_view("report"))

    async def scenario() -> None:
        node = extended(init_app)
        scraper = (await node.root.create_token(TokenSpec(name="scraper", may=["metrics"])))["token"]
        callers = ("", await node.make(), scraper, ROOT)
        for path, expected in {
            "/public": [200, 200, 200, 200],
            "/undeclared": [401, 200, 200, 200],
            "/either": [401, 403, 200, 200],
            "/class": [401, 403, 403, 200],
        }.items():
            assert [(await node.ask(f"GET {path}", token)).status for token in callers] == expected, path

    asyncio.run(scenario())


@pytest.mark.parametrize("status", [401, 403, 404, 429, 503])
def test_a_hook_that_aborts_keeps_its_status_and_prevents_the_write(status: int) -> None:
    async def scenario() -> None:
        node = extended(lambda app: app.before_request(lambda: flask.abort(status, "the market is closed")))
        reply = await node.ask("PUT /key/a", ROOT, b"1")
        problem = json.loads(reply.body)
        assert (reply.status, problem["outcome"], problem["detail"]) == (status, "rejected", "the market is closed")
        assert node.backends.data == {}

    asyncio.run(scenario())


def test_a_plain_view_may_block_read_a_late_body_and_stream() -> None:
    entered, released = threading.Event(), threading.Event()

    def echo() -> flask.Response:
        body = flask.request.get_data()
        entered.set()
        assert released.wait(PATIENCE_S)
        return flask.Response(iter([body, b"!"]), mimetype="text/csv")

    async def scenario() -> None:
        node = extended(lambda app: app.post("/echo")(requires(PUBLIC)(echo)))
        head = b"POST /echo HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n"
        pending = asyncio.create_task(node.exchange(head, b"a", b"b"))
        assert await asyncio.to_thread(entered.wait, PATIENCE_S)
        assert (await node.ask("PUT /key/a", ROOT, b"1")).status == 200
        released.set()
        reply = await pending
        assert (reply.body, reply.headers["content-type"]) == (b"ab!", "text/csv; charset=utf-8")

    asyncio.run(scenario())


def test_a_failing_view_reveals_nothing_and_other_sites_cannot_post_to_it() -> None:
    def fail() -> str:
        raise RuntimeError("secret")

    async def scenario() -> None:
        node = extended(lambda app: app.post("/fail")(fail))
        reply = await node.ask("POST /fail", ROOT)
        assert (reply.status, b"secret" in reply.body) == (500, False)
        assert (await node.ask("POST /fail", ROOT, Origin=SITE)).status == 403

    asyncio.run(scenario())


def test_a_view_in_a_thread_cannot_touch_the_node() -> None:
    def in_thread() -> str:
        return str(current_node.commands_in_use)

    async def on_loop() -> str:
        return in_thread()

    async def scenario() -> None:
        node = extended(lambda app: (app.get("/thread")(in_thread), app.get("/loop")(on_loop)))
        assert [(await node.ask(f"GET {path}", ROOT)).status for path in ("/thread", "/loop")] == [500, 200]

    asyncio.run(scenario())


def test_the_view_of_an_extension_can_be_audited() -> None:
    async def scenario() -> None:
        node = extended(lambda app: app.post("/halt")(requires("members")(audited("halted")(lambda: ""))))
        for token in (ROOT, await node.make()):
            await node.ask("POST /halt", token)

    logs.configure(LoggingSettings(level="info"))
    with capture_logs() as lines:
        asyncio.run(scenario())
    assert [line["event"] for line in lines if line.get("path") == "/halt"] == ["halted", "order refused"]


def test_a_view_of_the_api_keeps_its_status_in_a_plain_decorator() -> None:
    def init_app(app: flask.Flask) -> None:
        view = app.view_functions["tokens.create_token"]
        app.view_functions["tokens.create_token"] = wraps(view)(lambda **given: app.ensure_sync(view)(**given))

    async def scenario() -> None:
        assert (await extended(init_app).ask("POST /auth/tokens", ROOT, b'{"name": "a", "read": [""]}')).status == 201

    asyncio.run(scenario())


def test_another_site_may_post_to_a_public_route_with_a_warning() -> None:
    """Single sign-on returns to an application in this way."""

    async def scenario() -> None:
        node = extended(lambda app: app.post("/login")(requires(PUBLIC)(lambda: "")))
        assert [(await node.ask("POST /login", Origin=SITE)).status for _ in range(2)] == [200, 200]

    with capture_logs() as lines:
        asyncio.run(scenario())
    assert [line["route"] for line in lines if "another site" in line["event"]] == ["/login"]


@pytest.mark.parametrize("error", [Conflict("the order has changed"), Unavailable("there is no leader")])
def test_teardown_functions_get_a_vault_error_that_ends_a_view(error) -> None:
    torn_down, reported = [], []

    def init_app(app: flask.Flask) -> None:
        app.teardown_request(torn_down.append)
        app.teardown_appcontext(torn_down.append)
        app.register_error_handler(500, lambda _: ("a crash", 500))
        flask.got_request_exception.connect(lambda _, exception: reported.append(exception), app, weak=False)

        @app.get("/book")
        def book() -> str:
            if "abort" in flask.request.args:
                flask.abort(409)
            raise error

    with MemoryNode() as node:
        http = node.create_app(init_app).test_client()
        statuses = [http.get(path).status_code for path in ("/book", "/book?abort", "/key/missing")]
    assert statuses == [error.http_status, 409, 404]
    assert torn_down == [error] * 2 + [None] * 4
    assert reported == [error] * (error.http_status >= 500)


def test_a_handler_for_all_exceptions_gets_the_vault_errors_of_the_extension_only() -> None:
    def init_app(app: flask.Flask) -> None:
        app.register_error_handler(Exception, lambda _: ("sorry", 418))

        @app.get("/book")
        def book() -> str:
            raise Conflict("the order has changed")

    with MemoryNode() as node:
        http = node.create_app(init_app).test_client()
        assert [http.get(path).status_code for path in ("/book", "/keys?limit=x")] == [418, 400]


def test_class_based_views_keep_the_promises_of_the_manual() -> None:
    class Halt(MethodView):
        @audited("halted")
        async def post(self) -> str:
            return ""

    async def scenario() -> None:
        node = extended(lambda app: app.add_url_rule("/halt", view_func=Halt.as_view("halt")))
        replies = [await node.ask("POST /halt", ROOT, **headers) for headers in ({}, {"Origin": SITE})]
        assert [reply.status for reply in replies] == [200, 403]

    logs.configure(LoggingSettings(level="info"))
    with capture_logs() as lines:
        asyncio.run(scenario())
    assert [line["event"] for line in lines if line.get("path") == "/halt"] == ["halted", "order refused"]


def test_a_task_of_a_view_can_read_a_late_body() -> None:
    async def read() -> bytes:
        return flask.request.get_data()

    async def view() -> bytes:
        return await asyncio.create_task(read())

    async def scenario() -> None:
        node = extended(lambda app: app.post("/echo")(requires(PUBLIC)(view)))
        assert (await node.exchange(encode_request("POST /echo", {"Content-Length": "1"}), b"a")).body == b"a"

    asyncio.run(scenario())


def test_streams_leave_room_for_views_until_the_threads_run_out(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"VIEWS_MAX": 1, "THREADS_MAX": 2, "THREAD_WAIT_S": 0}.items():
        monkeypatch.setattr(wsgi, name, value)
    app = create_app([lambda app: app.get("/stream")(requires(PUBLIC)(lambda: iter(lambda: "x", None)))])

    async def scenario() -> None:
        handler = wsgi.WsgiHandler(app)
        for _ in range(2):
            statuses = []
            with ExitStack() as clients:
                for path in ("/stream", "/stream", "/stream", "/"):
                    conversation = clients.enter_context(MemoryConnection(handler.handle, client=SlowTransport()))
                    conversation.send(encode_request(f"GET {path}"))
                    statuses.append(int((await conversation.client.take()).split()[1]))
            assert statuses == [200, 200, 503, 200]
            await asyncio.wait(handler._tasks)

    asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))


@pytest.mark.parametrize("path", ["/desk/a", "/unknown", "/health/live"])
def test_a_plain_view_gets_a_thread_wherever_middleware_routes_from(path: str) -> None:
    threads = {}

    class Lookup(BaseConverter):
        def to_python(self, _: str) -> None:
            threads.setdefault("converter", threading.get_ident())

    def init_app(app: flask.Flask) -> None:
        app.url_map.converters["lookup"], inner = Lookup, app.wsgi_app
        app.get("/desk/<lookup:_>")(lambda _: [threads.setdefault("view", threading.get_ident())])
        app.wsgi_app = lambda environ, start: inner(environ | {"PATH_INFO": "/desk/a"}, start)

    async def scenario() -> None:
        assert (await extended(init_app).ask(f"GET {path}", ROOT)).status == 200

    asyncio.run(scenario())
    assert threads["view"] != threading.get_ident()
    assert threads["converter"] == threads["view"] or path == "/health/live"


def test_requests_do_not_share_a_context_that_an_extension_has_pushed() -> None:
    def init_app(app: flask.Flask) -> None:
        app.app_context().push()
        app.get("/caller")(requires(PUBLIC)(lambda: str("caller" in flask.g)))

    async def scenario() -> None:
        node = extended(init_app)
        await node.ask("GET /key/a", ROOT)
        assert (await node.ask("GET /caller")).body == b"False"

    asyncio.run(scenario())


def test_a_hook_may_replace_the_body_and_extend_the_etag_of_a_built_in_route() -> None:
    def shorten(response: flask.Response) -> flask.Response:
        response.data = response.data[:2]
        return response

    with MemoryNode() as node:
        http = node.create_app(lambda app: app.after_request(shorten)).test_client()
        etag = f'"{http.put("/key/a").get_etag()[0]}:gzip"'
        for reply in (http.get("/key/a"), http.get("/keys", headers={"Accept": "application/x-ndjson"})):
            assert (reply.data, reply.content_length) == (b'{"', 2)
        assert http.get("/watch?prefix=a").status_code == 500, "an endless body cannot be collected"
        assert http.get("/key/a", headers={"If-None-Match": etag}).status_code == 304
        assert [http.put("/key/a", headers={"If-Match": etag}).status_code for _ in range(2)] == [200, 412]


def test_hooks_can_be_restricted_to_the_routes_of_extensions() -> None:
    seen = []

    def init_app(app: flask.Flask) -> None:
        app.before_request(lambda: seen.append("all"))
        with own_routes_only(app):
            app.before_request(lambda: seen.append("before"))
            app.after_request(lambda response: seen.append("after") or response)
            app.teardown_request(lambda _: seen.append("teardown"))
        app.get("/desk")(lambda: "")

    with MemoryNode() as node:
        http = node.create_app(init_app).test_client()
        assert http.put("/key/a").status_code == http.get("/desk").status_code == 200
    assert seen == ["all", "all", "before", "after", "teardown"]


def refuse_on_demand(app: flask.Flask) -> None:
    @app.before_request
    def refuse() -> Any:
        status = app.config["STATUS"] = flask.request.args.get("refuse", app.config.get("STATUS"), int)
        return status and (flask.redirect("/login") if status == 302 else flask.abort(status))


@pytest.mark.long
def test_the_refusal_of_a_hook_is_not_blamed_on_the_token() -> None:
    async def observe() -> Any:
        with closing(StatusClient(server.node.me, 1000 * PATIENCE_S, None)) as client:
            return await client.observe()

    with closing(ApiServer(extensions=f'["{__name__}:refuse_on_demand"]')) as server:
        server.wait_until_up()
        for status in (302, 400, 403, 429):
            server.request("GET", f"/?refuse={status}")
            for seen in (probe_node(server.node, PATIENCE_S).observation, asyncio.run(observe())):
                assert ("api.extensions" in seen.error, seen.refuses_status, seen.rejects_token) == (True, True, False)
            if status != 429:  # The client would retry.
                with Client(server.node.http_url) as client, pytest.raises(Rejected, match=f"an extension.*{status}"):
                    client.put("a", b"1")


def test_an_extension_is_tested_as_in_the_manual(monkeypatch: pytest.MonkeyPatch) -> None:
    example: dict[str, Any] = {}
    exec(f"{ROUTES_EXAMPLE}\n{TEST_EXAMPLE}", example)
    monkeypatch.setitem(sys.modules, "desk", SimpleNamespace(**example))
    with MemoryNode() as node, Client(node.address) as client:
        example["Client"] = lambda: client
        example["test_the_desk"](client, node)


def test_cors_and_tracing_work_as_in_the_manual() -> None:
    exporter = InMemorySpanExporter()
    example: dict[str, Any] = {}
    exec(TRACING_EXAMPLE, example)
    example["BatchSpanProcessor"] = mock.Mock(return_value=SimpleSpanProcessor(exporter))

    async def scenario() -> None:
        node = extended(example["init_app"])
        replies = await asyncio.gather(
            node.ask("OPTIONS /key/a", Origin=SITE, Access_Control_Request_Method="GET"),
            node.ask("GET /keys", ROOT, Origin=SITE),
            node.ask("GET /key/a", Origin=SITE),
            node.ask("PUT /key/a", ROOT, b"1", Origin=SITE),
        )
        assert [reply.status for reply in replies] == [204, 200, 401, 403]
        assert {reply.headers["access-control-allow-origin"] for reply in replies} == {SITE}

    asyncio.run(scenario())
    spans = exporter.get_finished_spans()
    assert [span.parent for span in spans] == [None] * 4, "concurrent requests do not share a context"
    assert "GET /keys" in [span.name for span in spans]


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("no_such_module:init_app", "No module named"),
        ("json:init_app", "has no attribute"),
        ("json:loads", "must be str"),
        ("sys:exit", "SystemExit"),
        ("asyncio:sleep", "must not be async"),
    ],
)
def test_a_broken_extension_is_named_with_the_reason(name: str, reason: str) -> None:
    with pytest.raises(ConfigInvalid, match=f"{name}.*{reason}"):
        create_app([name])


def cluster_with(api_settings: str) -> PatientCluster:
    cluster = PatientCluster(1)
    cluster.config_path.write_text(f"{cluster.config_path.read_text()}\n[api]\n{api_settings}\n")
    return cluster


@pytest.mark.long
@pytest.mark.system
@pytest.mark.usefixtures("cold_start")
@pytest.mark.parametrize("setting", ["", "fast_path = true"])
def test_a_node_serves_the_routes_of_the_manual(setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "desk.py").write_text(ROUTES_EXAMPLE + MARKING_HOOK)
    cluster = cluster_with(f'extensions = ["desk:init_app", "desk:mark"]\n{setting}')
    cluster.use_root_token(tokens.generate())
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("VAULTDB_NODES", f"127.0.0.1:{cluster.base_port}")
    monkeypatch.setenv("VAULTDB_TOKEN", cluster.token)
    with cluster:
        cluster.put(0, "prices/AAPL", "187.44")
        assert ("x-hook" in cluster.put(0, "orders/1", "buy").headers) == (not setting)
        assert cluster.request(0, "GET", "/desk/orders").json == {"open": 1}
        assert cluster.request(0, "GET", "/desk").headers["content-type"] == "text/html; charset=utf-8"
        reader = tokens.headers(cluster.launch("token", "create", "reader", "--read", "prices/A").stdout.strip())
        assert cluster.request(0, "GET", "/desk/price/AAPL", None, reader).json == {"price": "187.44"}
        assert cluster.request(0, "GET", "/desk/price/MSFT", None, reader).status == 403


@pytest.mark.long
@pytest.mark.system
def test_a_broken_extension_stops_the_start() -> None:
    cluster = cluster_with('extensions = ["no_such_module:init_app"]')
    try:
        result = cluster.launch("start", "--detach", is_checked=False)
    finally:
        cluster.close()
    assert result.returncode != 0
    assert 'cannot load "no_such_module:init_app"' in result.stderr
