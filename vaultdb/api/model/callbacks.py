"""Passes answers to the callers that asked for them."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, TypeVar

T = TypeVar("T")


def run_callbacks(calls: Iterable[tuple[Any, ...]]) -> None:
    """Call each callback with its arguments. If one raises, the others are still called, and the loop gets the
    exception in its next turn.
    """
    for callback, *arguments in calls:
        try:
            callback(*arguments)
        except Exception as error:  # noqa: BLE001  it is raised again
            asyncio.get_running_loop().call_soon(_raise, error)


def _raise(error: Exception) -> None:
    raise error


def critical_task(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Begin a task without which others would wait for good. If it fails, the loop gets the exception, which ends the
    process.
    """
    task = asyncio.ensure_future(coroutine)
    task.add_done_callback(lambda done: done.cancelled() or done.result())
    return task


def resolve(future: asyncio.Future[T], result: T | None, error: Exception | None) -> None:
    """End a future with a result or an error, unless it is done already. This can serve as a callback."""
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)  # type: ignore[arg-type]
