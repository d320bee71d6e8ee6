"""Extensions of the Flask application, including the manual's examples, and the rights that views declare."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
from collections.abc import Callable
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

from tests.api.auth.test_access import ROOT
from tests.api.http.served_node import ServedNode
from tests.documentation.pages import blocks
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb.api.http.access import PUBLIC, audited, current_node, requires
from vaultdb.api.http.app import create_app
from vaultdb.api.http.blueprints import keys
from vaultdb.api.model.token_requests import TokenSpec
from vaultdb.config import LoggingSettings
from vaultdb.errors import ConfigInvalid
from vaultdb.net import tokens
from vaultdb.runtime import logs

ROUTES_EXAMPLE, TRACING_EXAMPLE = (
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
    with pytest.MonkeyPatch.context() as patches:
        patches.setitem(sys.modules, "desk", SimpleNamespace(init_app=init_app))
        return ServedNode(create_app(["desk:init_app"]), has_tokens=True)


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
