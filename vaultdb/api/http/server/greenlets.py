"""Lets synchronous code, such as Flask, wait for coroutines without blocking the event loop.

`run` calls a function in a greenlet, which has its own stack but belongs to the calling task. When the function has to
wait, the greenlet passes the future to the task, and is resumed together with it. Cancellation, timeouts and context
variables therefore work as they do in any other task.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar, cast

from greenlet import getcurrent, greenlet

from vaultdb.runtime.loop_timer import LOOP_TIMER

T = TypeVar("T")


class _TaskGreenlet(greenlet):
    """A greenlet that was started by `run`."""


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
            raise RuntimeError("cannot wait for a coroutine outside the server's event loop")
        while True:
            try:
                parent.switch(future)
            except BaseException as error:  # noqa: BLE001  it is raised again in the coroutine
                future = steps.throw(error)
            else:
                future = steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)
