"""Tracks the transaction functions that are running in the current thread or task."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.executor import RequestExecutor

innermost: ContextVar[Scope | None] = ContextVar("vaultdb_scope", default=None)


class Scope:
    """One run of a transaction function. A nested function has its own scope, but shares the outer one's attempt."""

    def __init__(self, executor: RequestExecutor, attempt: Any) -> None:
        """`attempt` is the `transact.Attempt` that buffers the function's writes."""
        self.executor = executor
        self.attempt = attempt
        self.process = forks.process()
        self.enclosing: list[Scope] = [scope for scope in _stack() if not scope.is_over]
        self.is_over: bool = False
        self.unfinished: list[str] = []
        """The names of the calls that the function has made, and that have not run to their end."""
        self.tasks: list[Any] = []
        """The asyncio tasks that are known to have received the transaction."""
        self.has_failed = False

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make this the innermost scope for a block, and discard its writes if the block raises."""
        previous = innermost.get()
        innermost.set(self)
        try:
            yield
        except BaseException:
            self.has_failed = True
            self.attempt.roll_back(self)
            raise
        finally:
            self.is_over = True
            if innermost.get() is self:  # The garbage collector closes a coroutine in another context.
                innermost.set(previous)

    def refuse_late_call(self, name: str) -> None:
        """Make the commit fail, unless it has begun, because the function's writes lack those of a late call."""
        for scope in (self, *self.enclosing):
            if scope.has_failed:  # Its writes are discarded anyway.
                return
            if scope.attempt is self.attempt:
                scope.unfinished.append(name)

    def is_within(self, other: Scope) -> bool:
        return other is self or other in self.enclosing


def _stack() -> list[Scope]:
    scope = innermost.get()
    return [] if scope is None or scope.process != forks.process() else [scope, *scope.enclosing]


def running(executor: RequestExecutor) -> Scope | None:
    """Return the innermost scope of a client whose function has not returned yet."""
    return next((scope for scope in _stack() if scope.executor is executor and not scope.is_over), None)


def warn_if_inside(executor: RequestExecutor) -> None:
    """Log a warning if one of the client's transaction functions is the caller, or has created the calling task."""
    if innermost.get() is not None and any(scope.executor is executor for scope in _stack()):
        executor.retry_log.warn_once(
            "this call comes from a transaction function, but is not part of its transaction: a read is not checked"
            " for conflicts, and a write is repeated on every retry; use `tx`, or make the call after transact()"
        )
