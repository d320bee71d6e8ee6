"""Makes the client's work visible: logs each attempt at the DEBUG level, and records calls as OpenTelemetry spans.

Requests and errors appear only by their types, because their contents may include values and the ids of leases.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

from vaultdb import __version__
from vaultdb.client._core.runtime.retry_log import LOGGER
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.steps import Steps
from vaultdb.errors import BadRequest, VaultError
from vaultdb.runtime.clock import NS_PER_MS

T = TypeVar("T")

current: ContextVar[Sequence[CallSpan]] = ContextVar("vaultdb_spans", default=())
"""The spans of the calls for which this thread or task is sending requests. A batch has several."""


def _error_type(error: BaseException) -> str:
    return "cancelled" if isinstance(error, GeneratorExit) else type(error).__name__


class CallSpan:
    """The span of one call, which follows OpenTelemetry's conventions for database clients."""

    def __init__(self, span: Any, error_status: object) -> None:
        self.span, self._error_status = span, error_status
        self._request: object = None
        self._retries = 0

    def attempted(self, node: NodeEndpoint, request: object, error: BaseException | None) -> None:
        if self.span.is_recording():  # A task that the call has started may outlive it.
            self._retries, self._request = self._retries + (request is self._request), request
            server = {"server.address": node.host, "server.port": node.port}
            self.span.set_attributes({**server, "vaultdb.retries": self._retries})
            if error is not None:
                self.span.add_event("vaultdb.attempt_failed", {**server, "error.type": _error_type(error)})

    def failed(self, error: BaseException) -> None:
        self.span.set_status(self._error_status)
        self.span.set_attribute("error.type", _error_type(error))
        if isinstance(error, VaultError) and error.is_answer:
            self.span.set_attribute("db.response.status_code", error.code)


def on_behalf_of(spans: Sequence[CallSpan], steps: Steps[T]) -> Steps[T]:
    """Execute the steps, and record their attempts in `spans`."""
    previous = current.get()
    try:
        current.set(spans)
        return (yield from steps)
    finally:
        if current.get() is spans:  # Another thread, or the garbage collector, may finish the steps.
            current.set(previous)


class Observer:
    """Reports the calls and attempts of one client."""

    is_tracing = False

    def start_tracing(self, provider: object) -> None:
        """Create spans with a TracerProvider, or with the global one if `provider` is True. Raises BadRequest."""
        if provider is not True and not hasattr(provider, "get_tracer"):
            raise BadRequest(f"tracing must be True, False or a TracerProvider, not {type(provider).__name__}")
        try:
            from opentelemetry import trace
        except ModuleNotFoundError as error:
            advice = f"run `{sys.executable} -m pip install opentelemetry-api`"
            raise BadRequest(f"tracing requires the opentelemetry-api package; {advice}") from error
        tracer = trace.get_tracer(LOGGER, __version__, None if provider is True else provider)  # type: ignore[arg-type]
        self._start_span = partial(tracer.start_span, kind=trace.SpanKind.CLIENT)
        self._error_status = trace.StatusCode.ERROR
        self.is_tracing = True
        vars(self)["is_active"] = lambda: True

    def is_active(self) -> bool:
        """Return whether attempts are traced or logged. Once `logging` is loaded, a quicker function replaces this."""
        if "logging" not in sys.modules:
            return False
        from logging import DEBUG, getLogger

        vars(self)["is_active"] = partial(getLogger(LOGGER).isEnabledFor, DEBUG)
        return self.is_active()

    def call(self, name: str, steps: Steps[T]) -> Steps[T]:
        """Execute the steps of the operation `name` in a span, if the client is tracing."""
        if not self.is_tracing:
            return (yield from steps)
        attributes = {"db.system.name": "vaultdb", "db.operation.name": name}
        call = CallSpan(self._start_span(name, attributes=attributes), self._error_status)
        try:
            return (yield from on_behalf_of([call], steps))
        except BaseException as error:
            call.failed(error)
            raise
        finally:
            call.span.end()

    def attempt(self, node: NodeEndpoint, request: object, steps: Steps[T], now_ns: Callable[[], int]) -> Steps[T]:
        """Execute the steps that send a request to a node, and report how they end."""
        from logging import getLogger

        started_ns, failure = now_ns(), None
        try:
            return (yield from steps)
        except BaseException as error:
            failure = error
            raise
        finally:
            outcome, took_ms = "ok" if failure is None else _error_type(failure), (now_ns() - started_ns) / NS_PER_MS
            getLogger(LOGGER).debug("%s at %s: %s after %.1f ms", type(request).__name__, node.name, outcome, took_ms)
            for call in current.get() if self.is_tracing else ():
                call.attempted(node, request, failure)
            del failure  # Its traceback refers to this frame.
