"""Lets synchronous code, such as Flask, wait for coroutines without blocking the event loop.

`run` calls a function in a greenlet, which has its own stack but belongs to the calling task. When the function has to
wait, the greenlet passes the future to the task, and is resumed together with it. Cancellation, timeouts and context
variables therefore work as they do in any other task.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any, TypeVar, cast

from greenlet import getcurrent, greenlet

from vaultdb import limits
from vaultdb.runtime import loop_slices
from vaultdb.runtime.loop_timer import LOOP_TIMER

T = TypeVar("T")

SMALL_BODY_BYTES = 16 * limits.KIB
"""A body up to this size is parsed without interruption."""
SLICED_BYTES_MAX = 2 * limits.HTTP_BODY_BYTES_MAX
"""The total size of the bodies that are being parsed in time slices. Further bodies are parsed without interruption, so
that they cannot accumulate in memory.
"""
_STEP_ITEMS = 32


class _TaskGreenlet(greenlet):
    """A greenlet that was started by `run`."""


_sliced_bytes: dict[greenlet, int] = {}
"""The size of the body that each greenlet within `time_sliced` is parsing."""


def is_active() -> bool:
    """Return whether the caller was called through `run`."""
    return isinstance(getcurrent(), _TaskGreenlet)


@types.coroutine
def run(function: Callable[..., T], *arguments: Any) -> Generator[Any, None, T]:
    """Call a function that may use `wait_for`, and return its result."""
    child = _TaskGreenlet(function)
    child.gr_context = getcurrent().gr_context
    future_or_result = child.switch(*arguments)
    while not child.dead:
        activity = LOOP_TIMER.activity
        try:
            yield future_or_result
        except BaseException as error:  # noqa: BLE001  it is raised again in the greenlet
            future_or_result = child.throw(type(error), error, error.__traceback__)
        else:
            LOOP_TIMER.enter(activity)
            future_or_result = child.switch()
    return cast(T, future_or_result)


def wait_for(awaitable: Awaitable[T]) -> T:
    """Return the result of `awaitable`. Outside `run`, this raises RuntimeError if it would have to wait."""
    steps, parent = awaitable.__await__(), getcurrent().parent
    try:
        future = steps.send(None)
        if parent is None or not is_active():
            steps.close()
            raise RuntimeError(
                "cannot wait for async code or for the request's body in this thread or task;"
                " do it directly in an `async def` view"
            )
        while True:
            try:
                parent.switch(future)
            except BaseException as error:  # noqa: BLE001  it is raised again in the coroutine
                future = steps.throw(error)
            else:
                future = steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)


@contextmanager
def time_sliced(body_bytes: int) -> Iterator[None]:
    """Let `checkpoint` and `sliced` suspend the caller while it parses a large body. Elsewhere they do nothing."""
    if is_active() and SMALL_BODY_BYTES < body_bytes <= SLICED_BYTES_MAX - sum(_sliced_bytes.values()):
        _sliced_bytes[getcurrent()] = body_bytes
    try:
        checkpoint()
        yield
    finally:
        _sliced_bytes.pop(getcurrent(), None)


def checkpoint() -> None:
    """Wait for another time slice if this one has expired."""
    if _sliced_bytes and getcurrent() in _sliced_bytes and not loop_slices.has_time():
        wait_for(loop_slices.checkpoint("HTTP request body"))


def sliced(items: Sequence[T]) -> Iterable[T]:
    """Iterate over `items`, with a checkpoint after every few."""
    return items if len(items) <= _STEP_ITEMS else chain.from_iterable(_steps(items))


def _steps(items: Sequence[T]) -> Iterator[Sequence[T]]:
    for begin in range(0, len(items), _STEP_ITEMS):
        checkpoint()
        yield items[begin : begin + _STEP_ITEMS]
