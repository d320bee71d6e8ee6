"""Any Flask application runs on the event loop: its views, request bodies and streams."""

from __future__ import annotations

import asyncio
import gc
import socket
import threading
import weakref
from collections.abc import AsyncIterator, Iterator
from typing import Any

import flask
import pytest
from werkzeug.wsgi import ClosingIterator

from tests.api.conversation import MemoryConnection, SlowTransport, turns
from tests.processes import PATIENCE_S
from vaultdb.api.http.server.loop_flask import LoopFlask, StreamResponse, cancel_on_disconnect
from vaultdb.api.http.server.standalone import serving
from vaultdb.api.http.server.wsgi import WsgiHandler
from vaultdb.config import ApiSettings


def head(line: str, *headers: str) -> bytes:
    return "\r\n".join((f"{line} HTTP/1.1", "Host: x", "Connection: close", *headers, "\r\n")).encode()


class Site:
    def __init__(self) -> None:
        self.app = app = LoopFlask(__name__)
        self.handler = WsgiHandler(app)
        self.events: list[object] = []
        self.ended = asyncio.Event()
        app.teardown_request(lambda _: self.ended.set())

        @app.post("/thread")
        def echo() -> bytes:
            self.events.append((flask.request.get_data(), threading.current_thread() is threading.main_thread()))
            return flask.request.get_data()

        @app.post("/loop")
        async def echo_on_the_loop() -> bytes:
            await asyncio.sleep(0)
            return echo()

        @app.get("/stream")
        async def stream() -> StreamResponse:
            async def chunks() -> AsyncIterator[bytes]:
                for number in range(100):
                    self.events.append(number)
                    await asyncio.sleep(0)
                    yield b"x"

            return StreamResponse(chunks(), lambda: self.events.append("closed"))

        @app.get("/generator")
        def generator() -> tuple[Iterator[str], int]:
            return (threading.current_thread().name[:4] for _ in range(2)), 299


@pytest.mark.parametrize("path", ["/loop", "/thread"])
@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_view_gets_the_whole_body_or_is_cancelled(path: str, is_truncated: bool) -> None:
    async def scenario() -> None:
        site, client = Site(), SlowTransport()
        with MemoryConnection(site.handler.handle, client=client) as conversation:
            conversation.send(head(f"POST {path}", "Content-Length: 2", "Expect: 100-continue"))
            assert (await client.take()).startswith(b"HTTP/1.1 100 ")
            conversation.send(b"a")
            if not is_truncated:
                conversation.send(b"b")
                assert (await client.take()).endswith(b"\r\n\r\nab")
        await site.ended.wait()
        assert site.events == ([] if is_truncated else [(b"ab", path == "/loop")])

    asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))


@pytest.mark.parametrize("has_middleware", [False, True])
def test_a_stream_waits_for_its_client_without_a_thread(has_middleware: bool) -> None:
    async def scenario() -> None:
        site, threads = Site(), set(threading.enumerate())
        app: Any = (lambda *call: ClosingIterator(site.app(*call))) if has_middleware else site.app
        client = SlowTransport()
        with MemoryConnection(WsgiHandler(app).handle, client=client) as conversation:
            conversation.send(head("GET /stream"))
            await client.take()
            assert await client.take() == b"1\r\nx\r\n"
            await turns()
            assert site.events == [0]
            assert set(threading.enumerate()) <= threads
        await turns()
        assert site.events == [0, "closed"]

    asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))


@pytest.mark.parametrize("method", ["HEAD", "GET"])
def test_a_stream_that_is_not_sent_is_closed(method: str) -> None:
    async def scenario() -> None:
        site = Site()
        if method == "GET":
            site.app.after_request(lambda _: flask.Response("replaced"))
        with MemoryConnection(site.handler.handle) as conversation:
            conversation.send(head(f"{method} /stream"))
            await turns()
            assert (conversation.client.statuses, site.events) == ([200], ["closed"])

    asyncio.run(scenario())


def test_a_server_on_a_socket_runs_the_generator_of_a_blocking_view_in_a_thread() -> None:
    async def scenario() -> bytes:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            async with serving(Site().handler, [listener], ApiSettings(body_timeout_ms=600_000)):
                reader, writer = await asyncio.open_connection(*listener.getsockname())
                writer.write(head("GET /generator"))
                received = await reader.read()
                writer.close()
                return received

    received = asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))
    assert received.startswith(b"HTTP/1.1 299 ")
    assert received.endswith(b"\r\n\r\n4\r\nview\r\n4\r\nview\r\n0\r\n\r\n")


@pytest.mark.parametrize("line", ["POST /thread", "GET /cancellable"])
def test_a_view_does_no_work_for_a_client_that_has_already_left(line: str) -> None:
    async def scenario() -> None:
        site = Site()

        @site.app.get("/cancellable")
        async def cancellable() -> str:
            cancel_on_disconnect()
            site.events.append("worked")
            return ""

        with MemoryConnection(site.handler.handle) as conversation:
            conversation.send(head(line))
        await asyncio.wait(site.handler._tasks)
        assert site.events == []

    asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))


def test_an_abandoned_stream_is_freed_without_the_garbage_collector() -> None:
    async def scenario() -> None:
        site, client = Site(), SlowTransport()
        tasks: weakref.WeakSet[Any] = weakref.WeakSet()
        site.app.before_request(lambda: tasks.add(asyncio.current_task()))
        with MemoryConnection(site.handler.handle, client=client) as conversation:
            conversation.send(head("GET /stream"))
            await client.take()
            assert len(tasks) == 1
        await turns()
        assert not tasks

    gc.disable()
    try:
        asyncio.run(scenario())
    finally:
        gc.enable()
