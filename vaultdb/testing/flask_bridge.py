"""Connects Flask's test client to an in-memory node. The test's thread takes the place of a plain view's thread."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, cast
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from werkzeug.wsgi import ClosingIterator, get_input_stream

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.server.request import HttpRequest, Responder
from vaultdb.api.http.server.wsgi import ENVIRON_KEY, WsgiCall
from vaultdb.errors import Unavailable


def bridged(
    app: WSGIApplication,
    handler_of: Callable[[HttpRequest], HttpHandler],
    call_in_loop: Callable[[Callable[[], Any]], Any],
) -> WSGIApplication:
    """Wrap an application, so that its requests have what the node's own server would put into their environment."""

    def serve(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        connection = cast(Responder, SimpleNamespace(load=ApiCounters().load.clients.connect("")))
        headers = {b"authorization": environ.get("HTTP_AUTHORIZATION", "").encode("latin-1")}
        request = HttpRequest(connection, environ["REQUEST_METHOD"], b"", b"", headers)
        request.body, request.is_complete = get_input_stream(environ).read(), True
        call = call_in_loop(lambda: WsgiCall(request, handler_of(request)))
        environ |= {"wsgi.input": io.BytesIO(request.body), ENVIRON_KEY: call, **call.handler.extra_environ}

        def close() -> None:
            with suppress(Unavailable):  # The response may outlive the node.
                call_in_loop(call.cleanup.close)

        return ClosingIterator(app(environ, start_response), close)

    return serve
