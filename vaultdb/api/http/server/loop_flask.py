"""The Flask classes for an application that runs on the event loop (wsgi.py)."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any
from wsgiref.types import WSGIEnvironment

import flask
from flask.typing import ResponseReturnValue
from werkzeug.exceptions import BadHost
from werkzeug.routing import MapAdapter

from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.server import greenlets
from vaultdb.api.http.server.wsgi import ENVIRON_KEY, AsyncBody, WsgiCall


def current_call() -> WsgiCall | None:
    """Return the server's side of the current request, or None under another WSGI server."""
    return flask.request.environ.get(ENVIRON_KEY)


def raw_headers() -> Headers:
    return {name.lower().encode("latin-1"): value.encode("latin-1") for name, value in flask.request.headers}


def cancel_on_disconnect() -> None:
    """Cancel the current view if its client disconnects. By default, a view that has started runs to its end."""
    if (call := current_call()) is not None:
        call.cancel_on_disconnect()


class LoopFlask(flask.Flask):
    """Runs `async def` views and all hooks on the event loop, and plain `def` views in threads."""

    def async_to_sync(self, func: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Any]:
        call = current_call() if flask.has_request_context() else None
        if call is None:
            return super().async_to_sync(func)
        return lambda *arguments, **options: call.wait_for(func(*arguments, **options))

    def create_url_adapter(self, request: flask.Request | None) -> MapAdapter | None:
        """Accept every Host header that the connection has accepted. Werkzeug refuses names that are invalid in DNS."""
        try:
            return super().create_url_adapter(request)
        except BadHost:
            if request is None:
                raise
            return self.url_map.bind("", default_method=request.method, path_info=request.path)

    def dispatch_request(self) -> ResponseReturnValue:
        request = flask.request
        if request.routing_exception is not None:
            self.raise_routing_exception(request)
        if request.method == "OPTIONS" and getattr(request.url_rule, "provide_automatic_options", False):
            return self.make_default_options_response()
        return self.call_view(self.view_functions[request.endpoint or ""], request.view_args or {})

    def call_view(self, view: Callable[..., Any], arguments: Mapping[str, Any]) -> ResponseReturnValue:
        call = current_call()
        run: Callable[[], ResponseReturnValue] = partial(self.ensure_sync(view), **arguments)
        return run() if call is None or inspect.iscoroutinefunction(view) else greenlets.wait_for(call.in_thread(run))


class StreamResponse(flask.Response):
    """A response whose body comes from an asynchronous iterator, no faster than the client reads it.

    The iterator runs after the request context has ended, and is cancelled if the client disconnects.
    """

    def __init__(
        self, chunks: AsyncIterator[bytes], close: Callable[[], object] = lambda: None, **options: Any
    ) -> None:
        """`close` is called exactly once, even if the body is never sent. `options` are those of `flask.Response`."""
        cleanup = ExitStack()
        cleanup.callback(close)
        super().__init__(AsyncBody(chunks, cleanup.close), **options)
        if (call := current_call()) is not None:  # A hook may fail, or replace this response.
            call.cleanup.push(cleanup)

    def get_app_iter(self, environ: WSGIEnvironment) -> Iterable[bytes]:
        if isinstance(self.response, AsyncBody) and environ["REQUEST_METHOD"] != "HEAD":
            return AsyncBody(self.response.chunks, self.close)
        return super().get_app_iter(environ)
