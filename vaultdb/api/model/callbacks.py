"""Helpers for callbacks, futures and tasks."""

from __future__ import annotations

import asyncio
import operator
from collections.abc import Coroutine, Iterable
from typing import Any, TypeVar

T = TypeVar("T")


def run_callbacks(calls: Iterable[tuple[Any, ...]]) -> None:
    """Run each (callback, *arguments) tuple. If a callback raises, the others still run, and the exception is raised
    again in the next iteration of the event loop.
    """
    for one in calls:
        try:
            operator.call(*one)
        except Exception as error:  # noqa: BLE001  it is raised again
            asyncio.get_running_loop().call_soon(_raise, error)


def _raise(error: Exception) -> None:
    raise error


def critical_task(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a task that others depend on. If it fails, its exception reaches the event loop's handler, which stops the
    process.
    """
    task = asyncio.ensure_future(coroutine)
    task.add_done_callback(lambda done: done.cancelled() or done.result())
    return task


def resolve(future: asyncio.Future[T], result: T | None, error: Exception | None) -> None:
    """Set a future's result or exception, unless it is already done. With `partial`, this serves as the callback of a
    read.
    """
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)  # type: ignore[arg-type]
