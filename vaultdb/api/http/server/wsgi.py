"""Runs a WSGI application on the event loop. Each request has a task and a greenlet (greenlets.py), but no thread.

The application is called as soon as the head of a request has arrived. The body is only received when the application
reads it, so a request can be refused before its body is sent.
"""

from __future__ import annotations

import asyncio
import contextvars
import io
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar
from urllib.parse import unquote_to_bytes
from wsgiref.types import WSGIApplication, WSGIEnvironment

from vaultdb import limits
from vaultdb.api.http.protocol import checks, responses
from vaultdb.api.http.protocol.responses import HeaderList, HttpResponse
from vaultdb.api.http.server import greenlets
from vaultdb.api.http.server.request import HttpAnswer, HttpRequest
from vaultdb.errors import VaultError
from vaultdb.runtime import loop_slices
from vaultdb.runtime.logs import logger

T = TypeVar("T")

ENVIRON_KEY = "vaultdb.call"
THREADS_MAX = 16
"""The maximum number of blocking views that run at the same time. Further ones wait."""
_DRAIN_TIMEOUT_S = 1.0
_CONNECTION_HEADERS = (b"connection", b"date", b"transfer-encoding")
"""The response headers that only the connection may set."""


@dataclass(slots=True)
class AsyncBody:
    """A response body that the server iterates asynchronously. Middleware can iterate it like any other."""

    chunks: AsyncIterator[bytes]
    close: Callable[[], object]

    def __iter__(self) -> Iterator[bytes]:
        while (chunk := greenlets.wait_for(anext(self.chunks, None))) is not None:
            yield chunk


class WsgiHandler:
    """Answers the requests of HTTP connections with a WSGI application."""

    def __init__(self, app: WSGIApplication) -> None:
        self._app = app
        self._extra_environ: WSGIEnvironment = {}
        self._threads = ThreadPoolExecutor(THREADS_MAX, "view")
        self._tasks: set[asyncio.Task[None]] = set()

    def handle(self, request: HttpRequest) -> HttpAnswer | None:
        """Start a request, or resume one whose body has arrived. The response is sent later."""
        if request.body_waiter is None:
            self.start_task(request, self._call_app(request))
        elif not request.body_waiter.done():
            request.body_waiter.set_result(None)
            if request.stages is not None:  # A slow upload does not make a request slow.
                request.stages.restart()
        return None

    async def drain(self) -> None:
        """Wait briefly for the tasks of requests whose clients have disconnected."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_DRAIN_TIMEOUT_S)

    def start_task(self, request: HttpRequest, coroutine: Coroutine[Any, Any, HttpResponse | None]) -> None:
        """Run a coroutine in a task, and send the response that it returns, if any."""
        task = asyncio.get_running_loop().create_task(self._reply_when_done(request, coroutine))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def reply(self, request: HttpRequest, answer: HttpAnswer) -> None:
        request.connection.reply(request, answer)

    async def _reply_when_done(self, request: HttpRequest, coroutine: Coroutine[Any, Any, HttpResponse | None]) -> None:
        try:
            answer = await coroutine
        except Exception as error:  # noqa: BLE001  a bug in one request must not end the others
            answer = error_response(error, request.path, request.id)
        if answer is not None:
            self.reply(request, answer)

    async def _call_app(self, request: HttpRequest) -> HttpResponse | None:
        call = WsgiCall(request, self._threads)
        with call.cleanup:
            body = await greenlets.run(call.start, self._app, call.environ() | self._extra_environ)
            if isinstance(body, bytes):
                return HttpResponse(call.status, call.headers, body)
            call.cancel_on_disconnect()
            await self._send_stream(call, body)
            return None

    async def _send_stream(self, call: WsgiCall, chunks: AsyncIterator[bytes]) -> None:
        try:
            await call.request.connection.send(call.request, call.headers, chunks, call.status)
        except Exception as error:  # noqa: BLE001  it is too late for an error response
            is_bug = not isinstance(error, OSError | VaultError)
            logger("api.http").error("response aborted", error=str(error), exc_info=is_bug)


def error_response(error: Exception, path: bytes, request_id: bytes) -> HttpResponse:
    """Return the response for an exception. An unexpected one is logged, and its details are not revealed."""
    if isinstance(error, VaultError):
        # The traceback may be part of a reference cycle, which would keep the request's body in memory.
        return responses.problem(error.with_traceback(None))
    shown_path, shown_id = path.decode(errors="replace"), request_id.decode() or None
    logger("api.http").error("request failed", path=shown_path, request_id=shown_id, exc_info=error)
    return responses.internal_error()


class WsgiCall:
    """One call of the application, which finds this object in its environment under ENVIRON_KEY."""

    def __init__(self, request: HttpRequest, threads: ThreadPoolExecutor) -> None:
        self.request = request
        self.status = 0
        self.headers: HeaderList = []
        self.cleanup = ExitStack()
        """The callbacks to run when the response has been sent or abandoned."""
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._threads = threads
        self._thread_context: contextvars.Context | None = None
        """The context of the view if it runs in a thread. The body that it returns is then iterated there too."""
        self._written: list[bytes] = []

    @property
    def is_on_loop(self) -> bool:
        """Whether the caller runs in the thread of the event loop."""
        return threading.get_ident() == self._loop_thread

    def environ(self) -> WSGIEnvironment:
        request, transport = self.request, self.request.connection.transport
        host, port, *_ = transport.get_extra_info("sockname") or ("localhost", 80)
        environ = {
            "REQUEST_METHOD": request.method,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(request.path).decode("latin-1"),
            "QUERY_STRING": request.query.decode("latin-1"),
            "REMOTE_ADDR": request.connection.address,
            "SERVER_NAME": host,
            "SERVER_PORT": str(port),
            "SERVER_PROTOCOL": f"HTTP/{request.version}",
            "wsgi.version": (1, 0),
            "wsgi.url_scheme": "https" if transport.get_extra_info("ssl_object") else "http",
            "wsgi.input": _LazyInput(partial(self.read_body, limits.HTTP_BODY_BYTES_MAX)),
            "wsgi.input_terminated": True,
            "wsgi.errors": sys.stderr,
            "wsgi.multithread": True,
            "wsgi.multiprocess": False,
            "wsgi.run_once": False,
            ENVIRON_KEY: self,
        }
        for name, value in request.headers.items():
            if b"_" not in name:  # WSGI could not distinguish it from the same name with a hyphen.
                prefix = "" if name in (b"content-length", b"content-type") else "HTTP_"
                environ[prefix + name.decode("latin-1").upper().replace("-", "_")] = value.decode("latin-1")
        return environ

    def start(self, app: WSGIApplication, environ: WSGIEnvironment) -> bytes | AsyncIterator[bytes]:
        """Call the application, and return its complete body or an iterator over it. This runs in a greenlet."""
        body = app(environ, self._start_response)
        self.cleanup.callback(self._close, body)
        if isinstance(body, AsyncBody):
            return body.chunks
        chunks = iter(body)
        if not self.status or b"content-length" in dict(self.headers):
            self._written.append(greenlets.wait_for(self._next(chunks)) or b"")
        first = b"".join(self._written)
        if self.request.method == "HEAD" or self.status in (204, 304):
            return b""
        return first if (b"content-length", b"%d" % len(first)) in self.headers else self._iterate(first, chunks)

    def read_body(self, bytes_max: int) -> bytes:
        """Wait for the request's body. Raises Rejected if it is too large. If the body never arrives, the request is
        cancelled, so that the application cannot act on a part of it.
        """
        checks.check_announced_body(bytes_max, self.request.headers)
        if not self.request.is_complete:
            self.wait_for(self._receive(bytes_max))
        checks.check_received_bytes(bytes_max, len(self.request.body))
        return self.request.body

    def cancel_on_disconnect(self) -> None:
        self._raise_if_cancelled()
        self.request.task = asyncio.current_task()

    def _raise_if_cancelled(self) -> None:
        if self.request.is_cancelled:
            raise asyncio.CancelledError

    def wait_for(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the event loop and return its result. Call this from the request's greenlet or thread."""
        if greenlets.is_active():
            return greenlets.wait_for(coroutine)

        async def in_greenlet() -> T:
            return await greenlets.run(greenlets.wait_for, coroutine)

        future = asyncio.run_coroutine_threadsafe(in_greenlet(), self._loop)
        try:
            return future.result()
        finally:
            if future.cancelled():  # Unlike the future's own exception, this one passes Flask's error handlers.
                raise asyncio.CancelledError

    async def in_thread(self, function: Callable[[], T]) -> T:
        """Call a function that may block, unless the client disconnects before a thread is free. A thread cannot be
        interrupted, so a cancellation waits for it.
        """

        def call() -> T:
            self._raise_if_cancelled()
            return function()

        if self._thread_context is None:
            self._thread_context = contextvars.copy_context()
        future = self._loop.run_in_executor(self._threads, self._thread_context.run, call)
        try:
            return await asyncio.shield(future)
        finally:
            if not future.done():
                await asyncio.wait((future,))

    async def _receive(self, bytes_max: int) -> None:
        if not self.request.is_complete:
            self.request.body_waiter = self._loop.create_future()
            self.request.connection.receive(self.request, bytes_max)
            await self.request.body_waiter

    def _start_response(
        self, status: str, headers: list[tuple[str, str]], _error: object = None, /
    ) -> Callable[[bytes], object]:
        self.status = int(status[:3])
        encoded = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        self.headers = [(name, value) for name, value in encoded if name not in _CONNECTION_HEADERS]
        return self._written.append

    async def _next(self, chunks: Iterator[bytes]) -> bytes | None:
        def advance() -> bytes | None:
            return next(chunks, None)

        if self._thread_context is not None:
            return await self.in_thread(advance)
        return advance() if greenlets.is_active() else await greenlets.run(advance)

    async def _iterate(self, first: bytes, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
        yield first
        while (chunk := await self._next(chunks)) is not None:
            yield chunk
            await loop_slices.checkpoint("HTTP response")

    def _close(self, body: Iterable[bytes]) -> None:
        close = getattr(body, "close", lambda: None)
        if self._thread_context is None:
            close()
        else:
            self._thread_context.run(close)


class _LazyInput(io.RawIOBase):
    """The stream `wsgi.input`. It receives the whole body when it is first read."""

    def __init__(self, read_body: Callable[[], bytes]) -> None:
        self._read_body = read_body
        self._body: io.BytesIO | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if self._body is None:
            self._body = io.BytesIO(self._read_body())
        return self._body.readinto(buffer)
