"""Helpers for asyncio: per-loop state, background tasks, waiting, and failing a future."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, TypeVar

from vaultdb.client._core.runtime import forks
from vaultdb.errors import VaultError

T = TypeVar("T")

_tasks: set[asyncio.Task[None]] = set()
"""Strong references to background tasks, because an event loop keeps only weak ones."""


class LoopLocal(Generic[T]):
    """Holds one object per event loop, as threading.local does per thread. A client can outlive its loop, because
    notebooks and asyncio.run start new ones. A forked child gets its own objects, even in its parent's loop.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._all: dict[tuple[asyncio.AbstractEventLoop, int], T] = {}

    def get(self) -> T:
        """Return the object for the running loop, creating it if necessary."""
        owner = asyncio.get_running_loop(), forks.process()
        found = self._all.get(owner)
        if found is None:
            for other in [other for other in list(self._all) if other[0].is_closed()]:
                self._all.pop(other, None)
            found = self._all[owner] = self._make()
        return found

    def pop(self) -> T | None:
        """Remove and return the object for the running loop, or None if there is none."""
        return self._all.pop((asyncio.get_running_loop(), forks.process()), None)


class LoopEvent:
    """An asyncio event that any thread can set, and whose `wait` has a timeout."""

    def __init__(self) -> None:
        self._loop, self._event = asyncio.get_running_loop(), asyncio.Event()

    def set(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self, timeout_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._event.wait()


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
    """Set an exception on a future unless it is done. The exception is marked as retrieved, so asyncio does not log it
    if the waiter is gone.
    """
    if future is not None and not future.done():
        future.set_exception(error)
        future.exception()
