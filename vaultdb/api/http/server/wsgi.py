"""Runs a WSGI application (PEP 3333). Each request has a task. The call of the application, the iteration of its body
and `close` all run in one place: a greenlet on the event loop (greenlets.py) or, if the request may block, a thread.

The application is called as soon as the head of a request has arrived. The body is only received when the application
reads it, so a request can be refused before its body is sent.
"""

from __future__ import annotations

import asyncio
import contextvars
import io
import re
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, TypeVar
from urllib.parse import unquote_to_bytes
from wsgiref.types import WSGIApplication, WSGIEnvironment

from vaultdb import limits
from vaultdb.api.http.protocol import checks, responses
from vaultdb.api.http.protocol.responses import HeaderList, HttpAnswer, HttpResponse
from vaultdb.api.http.server import greenlets
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime import loop_slices
from vaultdb.runtime.logs import logger

T = TypeVar("T")

ENVIRON_KEY = "vaultdb.call"
VIEWS_MAX = 16
"""The maximum number of blocking views that run at the same time. They compete with the event loop for the GIL."""
THREADS_MAX = 256
"""The maximum number of threads, including those that are streaming the response of a view that has returned."""
THREAD_WAIT_S = 5.0
_DRAIN_TIMEOUT_S = 1.0
_CONNECTION_HEADERS = (b"connection", b"date", b"transfer-encoding")
"""The response headers that only the connection may set."""
_STATUS = re.compile(r"[2-9][0-9][0-9](?: |$)")
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL_CHARACTER = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


@dataclass(slots=True)
class AsyncBody:
    """A response body that the server iterates asynchronously. Middleware can iterate it like any other."""

    chunks: AsyncIterator[bytes]
    close: Callable[[], object]
    call: WsgiCall | None

    def __iter__(self) -> Iterator[bytes]:
        wait_for = greenlets.wait_for if self.call is None else self.call.wait_for
        while (chunk := wait_for(self._next())) is not None:
            yield chunk

    async def _next(self) -> bytes | None:
        if self.call is not None:
            self.call.cancel_on_disconnect()
        return await anext(self.chunks, None)


class WsgiHandler:
    """Answers the requests of HTTP connections with a WSGI application."""

    def __init__(self, app: WSGIApplication) -> None:
        """If `app` has a method `may_block(environ)`, that selects the requests that get a thread."""
        self._app = app
        self._may_block = getattr(app, "may_block", lambda _environ: False)
        self.extra_environ: WSGIEnvironment = {}
        self._threads = ThreadPoolExecutor(THREADS_MAX, "view")
        self._free_threads, self._free_views = asyncio.Semaphore(THREADS_MAX), asyncio.Semaphore(VIEWS_MAX)
        self._context = contextvars.copy_context()
        """Each request starts with a copy of this. In the context of the previous one, it could inherit Flask's `g`."""
        self._tasks: set[asyncio.Task[None]] = set()

    def handle(self, request: HttpRequest) -> HttpAnswer | None:
        """Start a request, or resume one whose body has arrived. The response is sent later."""
        if request.body_waiter is None:
            self._context.copy().run(self.start_task, request, self._call_app(request))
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

    def begin_stream(self, request: HttpRequest, status: int, headers: HeaderList) -> None:
        request.connection.begin_stream(request, status, headers)

    async def in_thread(self, function: Callable[[Callable[[], object]], T]) -> T:
        """Call a function that may block. It gets a callback, with which it can report that its view has returned.
        Raises Unavailable if no thread becomes free in time.
        """
        loop = asyncio.get_running_loop()
        with ExitStack() as thread, ExitStack() as view:
            try:
                async with asyncio.timeout(THREAD_WAIT_S):
                    for held, free in ((thread, self._free_threads), (view, self._free_views)):
                        await free.acquire()
                        held.callback(free.release)
            except TimeoutError:
                raise Unavailable("all threads for plain `def` views are busy; try again later") from None
            run = partial(_call_safely, function, partial(loop.call_soon_threadsafe, view.close))
            return await loop.run_in_executor(self._threads, contextvars.copy_context().run, run)

    async def _reply_when_done(self, request: HttpRequest, coroutine: Coroutine[Any, Any, HttpResponse | None]) -> None:
        try:
            answer = await coroutine
        except Exception as error:  # noqa: BLE001  a bug in one request must not end the others
            answer = error_response(error, request.path, request.id)
        if answer is not None:
            self.reply(request, answer)

    async def _call_app(self, request: HttpRequest) -> None:
        call = WsgiCall(request, self)
        environ = call.environ() | self.extra_environ
        try:
            with call.cleanup:
                run = self.in_thread if self._may_block(environ) else greenlets.run
                if (chunks := await run(partial(call.run, self._app, environ))) is not None:
                    await call.send_all(chunks)
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001  not even `sys.exit` in a view may end the process
            call.fail(error)


def _call_safely(function: Callable[..., T], *arguments: Any) -> T:
    """Call a function, and convert the exceptions that a future cannot carry or that would stop the event loop."""
    try:
        return function(*arguments)
    except (StopIteration, GeneratorExit, SystemExit, KeyboardInterrupt) as error:
        raise RuntimeError(f"the application raised {error!r}") from error


@lru_cache(maxsize=256)
def _header_name(name: str) -> bytes:
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid name for a response header")
    return name.lower().encode()


def error_response(error: BaseException, path: bytes, request_id: bytes) -> HttpResponse:
    """Return the response for an exception. An unexpected one is logged, and its details are not revealed."""
    if isinstance(error, VaultError):
        # The traceback may be part of a reference cycle, which would keep the request's body in memory.
        return responses.problem(error.with_traceback(None))
    shown_path, shown_id = path.decode(errors="replace"), request_id.decode() or None
    logger("api.http").error("request failed", path=shown_path, request_id=shown_id, exc_info=error)
    return responses.internal_error()


class WsgiCall:
    """One call of the application, which finds this object in its environment under ENVIRON_KEY."""

    def __init__(self, request: HttpRequest, handler: WsgiHandler) -> None:
        self.request = request
        self.handler = handler
        self.sends_head_early = False
        """Whether the head is sent without waiting for the first bytes of the body."""
        self.cleanup = ExitStack()
        """The callbacks to run on the event loop when the response is complete or abandoned."""
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._status = 0
        self._headers: HeaderList = []
        self._has_body = True
        self._missing_bytes: int | None = None
        """The part of the Content-Length that is still to be sent, or None if the length is unknown."""
        self._has_begun = self._has_ended = False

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

    def run(
        self, app: WSGIApplication, environ: WSGIEnvironment, on_returned: Callable[[], object] = lambda: None
    ) -> AsyncIterator[bytes] | None:
        """Call the application, send its body and close it. An asynchronous body needs neither a greenlet nor a thread,
        so it is returned instead, for `send_all`.
        """
        if not self.is_on_loop:
            self._raise_if_cancelled()
        body = app(environ, self._start_response)
        if isinstance(body, AsyncBody) and self._has_body:
            self.cleanup.callback(body.close)
            return body.chunks
        try:
            on_returned()
            if self.sends_head_early and self._status:
                self._write(b"")
            for chunk in body:
                if chunk != b"":
                    self._write(chunk)
                elif not self._has_ended:
                    self.wait_for(self._pause())
                if self._has_ended and not self._has_body:
                    break
            if not self._has_ended:
                self.wait_for(self._finish())
        finally:
            if hasattr(body, "close"):
                body.close()
        return None

    async def send_all(self, chunks: AsyncIterator[bytes]) -> None:
        self.cancel_on_disconnect()
        self._send(b"")
        async for chunk in chunks:
            if (writable := self._send(chunk)) is not None:
                await writable
        await self._finish()

    def fail(self, error: BaseException) -> None:
        """Send an error response or, if it is too late for that, end the response as incomplete."""
        request, task = self.request, asyncio.current_task()
        if self._has_begun and not self._has_ended:
            request.connection.end_stream(request, is_complete=False)
        if isinstance(error, asyncio.CancelledError) and (request.is_cancelled or (task and task.cancelling())):
            return
        if self._has_begun:
            event = "request failed after its response" if self._has_ended else "response aborted"
            logger("api.http").error(event, error=str(error), exc_info=not isinstance(error, OSError | VaultError))
        else:
            self.handler.reply(request, error_response(error, request.path, request.id))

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
        if self.is_on_loop:
            return greenlets.wait_for(coroutine)

        async def in_greenlet() -> T:
            return await greenlets.run(_call_safely, greenlets.wait_for, coroutine)

        future = asyncio.run_coroutine_threadsafe(in_greenlet(), self._loop)
        try:
            return future.result()
        finally:
            if future.cancelled():  # Unlike the future's own exception, this one passes Flask's error handlers.
                raise asyncio.CancelledError

    async def _receive(self, bytes_max: int) -> None:
        if not self.request.is_complete:
            self.request.body_waiter = self._loop.create_future()
            self.request.connection.receive(self.request, bytes_max)
            await self.request.body_waiter

    def _start_response(
        self, status: str, headers: list[tuple[str, str]], exc_info: Any = None
    ) -> Callable[[bytes], object]:
        if exc_info and self._has_begun:
            raise exc_info[1].with_traceback(exc_info[2])
        if self._status and not exc_info:
            raise RuntimeError("the application called start_response twice")
        if not _STATUS.match(status):
            raise ValueError(f"{status!r} is not a valid status for a response")
        encoded, length = [], None
        for text_name, text in headers:
            name, value = _header_name(text_name), text.encode("latin-1")
            if not text.isprintable() and _CONTROL_CHARACTER.search(value):
                raise ValueError(f"the response header {text_name} contains a control character")
            if name == b"content-length":
                if length is not None or not value.strip().isdigit():
                    raise ValueError("the Content-Length of a response must be a single number")
                length = int(value)
            if name not in _CONNECTION_HEADERS:
                encoded.append((name, value))
        self._status, self._headers = int(status[:3]), encoded
        self._has_body = self.request.method != "HEAD" and self._status not in (204, 304)
        self._missing_bytes = length if self._has_body else 0
        return self._write

    def _write(self, chunk: bytes) -> None:
        if not isinstance(chunk, (bytes, bytearray, memoryview)):
            raise TypeError(f"the body of a response must consist of bytes, not {type(chunk).__name__}")
        self.wait_for(self._send_and_pause(bytes(chunk) if self._has_body else b""))

    async def _send_and_pause(self, chunk: bytes) -> None:
        writable = self._send(chunk)
        if not self._has_ended:
            await self._pause(writable)

    async def _pause(self, writable: asyncio.Future[None] | None = None) -> None:
        self.cancel_on_disconnect()
        await (writable or loop_slices.checkpoint("HTTP response"))

    def _send(self, chunk: bytes) -> asyncio.Future[None] | None:
        """Send the head if necessary, and a part of the body. Returns what `Responder.write_chunk` does."""
        request, part, writable = self.request, chunk, None
        if not self._status:
            raise RuntimeError("the application did not call start_response")
        if self._missing_bytes is not None:
            part = chunk[: self._missing_bytes]
            self._missing_bytes -= len(part)
        if self._missing_bytes == 0 and not self._has_begun:
            self.cleanup.close()  # The audit log is written before the response.
            self._has_begun = self._has_ended = True
            self.handler.reply(request, HttpResponse(self._status, self._headers, part))
        elif not self._has_ended:
            self._raise_if_cancelled()
            if not self._has_begun:
                self._has_begun = True
                self.handler.begin_stream(request, self._status, self._headers)
            writable = request.connection.write_chunk(part)
            if self._missing_bytes == 0:
                self._end_stream()
        if len(part) < len(chunk):
            raise ValueError("the body of the response is longer than its Content-Length")
        return None if self._has_ended else writable

    async def _finish(self) -> None:
        if self._missing_bytes:
            raise ValueError("the body of the response is shorter than its Content-Length")
        self._send(b"")
        if not self._has_ended:
            self._end_stream()

    def _end_stream(self) -> None:
        self._has_ended = True
        self.request.connection.end_stream(self.request, is_complete=True)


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
