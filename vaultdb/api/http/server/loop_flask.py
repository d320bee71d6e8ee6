"""The Flask classes for an application that runs on the event loop (wsgi.py)."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import ExitStack
from functools import cached_property
from typing import Any
from wsgiref.types import WSGIEnvironment

import flask
from werkzeug.exceptions import BadHost, HTTPException
from werkzeug.routing import BaseConverter, Map, MapAdapter
from werkzeug.wsgi import get_path_info

from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.server.wsgi import ENVIRON_KEY, AsyncBody, WsgiCall


def current_call() -> WsgiCall | None:
    """Return the server's side of the current request, or None under another WSGI server."""
    return flask.request.environ.get(ENVIRON_KEY)


def raw_headers() -> Headers:
    return {
        name.removeprefix("HTTP_").replace("_", "-").lower().encode("latin-1"): value.encode("latin-1")
        for name, value in flask.request.environ.items()  # This is faster than `request.headers`.
        if name.startswith("HTTP_") or (name in ("CONTENT_TYPE", "CONTENT_LENGTH") and value)
    }


def cancel_on_disconnect() -> None:
    """Cancel the current view if its client disconnects. By default, a view that has started runs to its end."""
    if (call := current_call()) is not None:
        call.cancel_on_disconnect()


class LoopFlask(flask.Flask):
    """Serves the requests for `async def` views on the event loop, and those for plain `def` views in threads."""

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

    def may_block(self, environ: WSGIEnvironment) -> bool:
        """Return whether a request needs a thread. Middleware may pass one that matches no route to a plain view."""
        path = "/" + get_path_info(environ).lstrip("/")
        if not path.startswith(self._plain_prefixes) and "wsgi_app" not in vars(self):
            return False
        try:
            return self.is_plain(self._matcher.match(path, environ["REQUEST_METHOD"])[0])
        except HTTPException:
            return True

    def is_plain(self, endpoint: str) -> bool:
        return not inspect.iscoroutinefunction(self.view_functions.get(endpoint))

    @cached_property
    def _plain_prefixes(self) -> tuple[str, ...]:
        rules = [rule.rule for rule in self.url_map.iter_rules() if self.is_plain(rule.endpoint)]
        return tuple(rule.partition("<")[0].rstrip("/") for rule in rules)

    @cached_property
    def _matcher(self) -> MapAdapter:
        """A copy of the routes that does not convert their variables, because a custom converter may block."""
        unconverted = {"to_python": BaseConverter.to_python}
        converters = {name: type(name, (kind,), unconverted) for name, kind in self.url_map.converters.items()}
        return Map([rule.empty() for rule in self.url_map.iter_rules()], converters=converters).bind("")


class StreamResponse(flask.Response):
    """A response whose body comes from an asynchronous iterator, no faster than the client reads it.

    The iterator runs after the request context has ended, and is cancelled if the client disconnects.
    """

    def __init__(
        self, chunks: AsyncIterator[bytes], close: Callable[[], object] = lambda: None, **options: Any
    ) -> None:
        """`close` is called exactly once, even if the body is never sent. `options` are those of `flask.Response`."""
        call, cleanup = current_call(), ExitStack()
        (cleanup if call is None else call.cleanup).callback(close)  # A hook may fail, or replace this response.
        super().__init__(AsyncBody(chunks, cleanup.close, call), **options)
        self.headers.setdefault("Cache-Control", "no-store")
        # A hook that calls `get_data` must fail, instead of collecting an endless stream in memory.
        self.implicit_sequence_conversion = self.mimetype != "text/event-stream"

    def get_app_iter(self, environ: WSGIEnvironment) -> Iterable[bytes]:
        if (call := environ.get(ENVIRON_KEY)) is not None:
            call.sends_head_early = True
        if isinstance(self.response, AsyncBody) and environ["REQUEST_METHOD"] != "HEAD":
            return AsyncBody(self.response.chunks, self.close, call)
        return super().get_app_iter(environ)
