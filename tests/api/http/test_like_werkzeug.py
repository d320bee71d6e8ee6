"""The same application responds alike, and runs its hooks and signals in the same order, on Werkzeug's server and on
ours. Ours runs under `wsgiref.validate`.
"""

from __future__ import annotations

import asyncio
import http.client
import io
import socket
import threading
from contextlib import closing
from wsgiref.validate import validator

import flask
import pytest
from werkzeug.serving import make_server
from werkzeug.wsgi import ClosingIterator

from tests.processes import PATIENCE_S
from vaultdb.api.http.access import PUBLIC, requires
from vaultdb.api.http.app import create_app
from vaultdb.api.http.server.standalone import serving
from vaultdb.api.http.server.wsgi import WsgiHandler
from vaultdb.config import ApiSettings

SIGNALS = ("appcontext_pushed", "request_started", "got_request_exception", "request_finished", "request_tearing_down",
           "appcontext_tearing_down", "appcontext_popped")  # fmt: skip


def chunks(note, *parts):
    try:
        for part in parts:
            note("chunk")
            yield part.upper()
    finally:
        note("generator ended")


VIEWS = {
    "text": lambda _: ("é", 201, [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]),
    "echo": lambda _: {"body": flask.request.get_data(as_text=True), "url": flask.request.url},
    "empty": lambda _: ("", 304),
    "redirect": lambda _: flask.redirect("/elsewhere"),
    "file": lambda _: flask.send_file(io.BytesIO(b"x" * 20_000), "text/plain"),
    "abort": lambda _: flask.abort(418),
    "handled": lambda _: {}["missing"],
    "crash": lambda _: 1 / 0,
    "nothing": lambda _: None,
    "failing_before": lambda _: "",
    "failing_after": lambda _: "",
    "stream": lambda note: chunks(note, "a", "", "b"),
    "stream_with_context": lambda note: flask.stream_with_context(chunks(note, "a", "b")),
    "sized_stream": lambda note: (chunks(note, "a", "b"), {"Content-Length": "2"}),
    "failing_stream": lambda note: chunks(note, "a", None),
    "stream_failing_at_once": lambda note: chunks(note, None),
}


class Site:
    def __init__(self, app, *, is_async=False):
        self.app, self.events, self.threads, self.closed = app, [], set(), threading.Event()
        note = self.note

        def hook(name, response=None):
            note(name)
            if flask.request.path.endswith(f"failing_{name}"):
                raise ValueError(name)
            if response is not None:
                response.call_on_close(lambda: note("close"))
            return response

        def view(name):
            note("view")
            return VIEWS[name](note)

        async def async_view(name):
            await asyncio.sleep(0)
            return view(name)

        app.route("/site/<name>", methods=["GET", "POST"])(requires(PUBLIC)(async_view if is_async else view))
        app.before_request(lambda: hook("before"))
        app.after_request(lambda response: hook("after", response))
        app.teardown_request(lambda error: note(f"teardown {type(error)}"))
        app.teardown_appcontext(lambda error: note(f"app teardown {type(error)}"))
        for kind in (KeyError, 418, 500):
            app.register_error_handler(kind, lambda error: (type(error).__name__, getattr(error, "code", 400)))
        self.receivers = [getattr(flask, one).connect(lambda _, one=one, **__: note(one), app) for one in SIGNALS]
        self.inner, app.wsgi_app = app.wsgi_app, self.middleware

    def middleware(self, environ, start_response):
        return ClosingIterator(self.inner(environ, start_response), self.closed.set)

    def note(self, event):
        self.events.append(event)
        self.threads.add(threading.current_thread())

    def visit(self, port, method, name):
        self.events, self.threads, self.closed = [], set(), threading.Event()
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
            connection.request(method, f"/site/{name}?a=%C3%A9", b"x" if name == "echo" else None, {"Host": "desk"})
            response = connection.getresponse()
            try:
                body = response.read()
            except http.client.IncompleteRead as error:
                body = ("incomplete", error.partial)
            assert self.closed.wait(PATIENCE_S)
        assert len(self.threads) == 1
        if name == "stream_failing_at_once":  # Each server has its own error page.
            return response.status, self.events
        headers = [(field.lower(), value) for field, value in response.getheaders()]
        own = ("server", "date", "connection", "vaultdb-")
        return response.status, self.events, body, sorted(one for one in headers if not one[0].startswith(own))

    def visit_all(self, port):
        return {(method, name): self.visit(port, method, name) for name in VIEWS for method in ("GET", "HEAD", "POST")}


@pytest.mark.parametrize("is_async", [False, True])
def test_responses_hooks_and_signals_agree(is_async: bool) -> None:
    theirs, ours = Site(flask.Flask(__name__)), Site(create_app(), is_async=is_async)
    ours.app.wsgi_app = validator(ours.app.wsgi_app)
    server = make_server("127.0.0.1", 0, theirs.app, threaded=True)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        expected = theirs.visit_all(server.port)
    finally:
        server.shutdown()

    async def visit_ours():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            async with serving(WsgiHandler(ours.app), [listener], ApiSettings(body_timeout_ms=600_000)):
                return await asyncio.to_thread(ours.visit_all, listener.getsockname()[1])

    for case, found in asyncio.run(visit_ours()).items():
        assert found == expected[case], case
    assert (ours.threads == {threading.current_thread()}) == is_async
    assert {"got_request_exception", "close"} <= set(expected["GET", "crash"][1])
