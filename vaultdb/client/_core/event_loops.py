"""Support for clients that outlive an event loop, and for threads that each have a loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar

from vaultdb.errors import VaultError

T = TypeVar("T")

_tasks: set[asyncio.Task[None]] = set()
"""An event loop has only weak references to its tasks."""


class LoopLocal(Generic[T]):
    """An object for each event loop in which a client is used. Notebooks and asyncio.run start new loops."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._all: dict[asyncio.AbstractEventLoop, T] = {}

    def get(self) -> T:
        """The object for the running loop, which is created if there is none."""
        loop = asyncio.get_running_loop()
        found = self._all.get(loop)
        if found is None:
            for other in [other for other in list(self._all) if other.is_closed()]:
                self._all.pop(other, None)
            found = self._all[loop] = self._make()
        return found

    def pop(self) -> T | None:
        """Remove and return the object for the running loop, or None if there is none. The next call of `get` creates
        a new one.
        """
        return self._all.pop(asyncio.get_running_loop(), None)


def start(coroutine: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Run a coroutine in the background. If it fails, the exception handler of the loop is notified at once."""
    task = asyncio.create_task(coroutine, name=name)
    _tasks.add(task)
    task.add_done_callback(_finished)
    return task


def _finished(task: asyncio.Task[None]) -> None:
    _tasks.discard(task)
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": f"Exception in task {task.get_name()}", "exception": error})


def fail(future: asyncio.Future[Any] | None, error: VaultError) -> None:
    """End a future with an error, unless it is done. If nobody waits for it any more, asyncio does not log
    the error.
    """
    if future is not None and not future.done():
        future.set_exception(error)
        future.exception()
