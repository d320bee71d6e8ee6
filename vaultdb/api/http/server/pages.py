"""Runs a WSGI application for a request of the node's own HTTP server. The documentation pages are served this way."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Iterable
from wsgiref.handlers import SimpleHandler
from wsgiref.headers import Headers

from vaultdb.api.http.protocol import request_id
from vaultdb.api.http.protocol.responses import HeaderList, HttpResponse
from vaultdb.api.http.server.request import HttpRequest

WsgiApp = Callable[..., Iterable[bytes]]


def call(app: WsgiApp, request: HttpRequest, path: bytes) -> HttpResponse:
    """Run `app` in this thread, and return its complete response. `path` is percent-decoded.

    The application gets no request body, and must not block. It does not get the request id either, because the
    connection adds that to the response.
    """
    environ = {
        "REQUEST_METHOD": request.method,
        "SCRIPT_NAME": "",
        "PATH_INFO": path.decode("latin-1"),
        "QUERY_STRING": request.query.decode("latin-1"),
        "SERVER_NAME": "localhost",
        "SERVER_PORT": "80",
        "SERVER_PROTOCOL": f"HTTP/{request.version}",
    }
    for name, value in request.headers.items():
        if name != request_id.HEADER:
            prefix = "" if name in (b"content-length", b"content-type") else "HTTP_"
            environ[prefix + name.decode("latin-1").upper().replace("-", "_")] = value.decode("latin-1")
    body = io.BytesIO()
    handler = _BufferingHandler(io.BytesIO(), body, sys.stderr, environ, multithread=False)
    handler.run(app)
    return HttpResponse(handler.status_code, handler.header_list, body.getvalue())


class _BufferingHandler(SimpleHandler):
    """The standard library's WSGI gateway, changed to record the status and headers instead of writing them."""

    os_environ = {}  # noqa: RUF012
    """Empty, so that the application does not see the environment variables of the process."""
    status: str
    headers: Headers
    status_code: int
    header_list: HeaderList

    def send_headers(self) -> None:
        self.headers_sent = True
        self.status_code = int(self.status[:3])
        self.header_list = [
            (name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in self.headers.items()
        ]

    def finish_content(self) -> None:
        """Record the headers of a response without a body. The base class would add a Content-Length to them."""
        self.send_headers()

    def handle_error(self) -> None:
        """Let the exception reach the caller, which logs it and responds in this API's error format."""
        raise  # `run` calls this in its except clause
