"""Runs the time slices of slices.py on an asyncio loop.

All long work in an iteration of the loop shares one slice. Work starts at once while that slice lasts, and otherwise
waits in the queue of jobs. Between two steps, a callback checks `has_time` and calls `defer`, and a coroutine awaits
`checkpoint`. Small requests do neither, so they never wait in the queue.

All work with the same name is one job, so that a pipeline does not wait for each of a thousand watches or handshakes.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextvars import Context, copy_context
from functools import partial
from typing import Any, TypeVar

from vaultdb.runtime.slices import Scheduler, Slice

T = TypeVar("T")

STEP_ITEMS = 128
"""How many cheap items, such as rows to encode, are processed between two checks of the time."""


class _LoopScheduler(Scheduler):
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self.loop = loop
        self._callbacks: dict[str, deque[Callable[[], None]]] = {}
        """The waiting callbacks of each job that is queued or running."""
        self._current: Slice | None = None
        """The slice of this iteration, or None if no long work has run yet."""
        self._is_first_step = False
        self._is_scheduled = False

    def current_slice(self) -> Slice:
        if self._current is None:
            self._current = Slice()
            self._schedule()
        return self._current

    def has_time(self) -> bool:
        if self._is_first_step:
            self._is_first_step = False
            return True
        return not self.current_slice().expired()

    def defer(self, name: str, callback: Callable[[], None]) -> None:
        if name not in self._callbacks:
            self._callbacks[name] = deque()
            self.add(name, partial(self._step, name))
            self._schedule()
        self._callbacks[name].append(callback)

    def _step(self, name: str) -> bool:
        callbacks = self._callbacks[name]
        self._current, self._is_first_step = self._slice, True
        try:
            callbacks.popleft()()
        except Exception as error:  # noqa: BLE001  it is reported like that of any other callback
            self.loop.call_exception_handler({"message": f"the job {name!r} failed", "exception": error})
        if not callbacks:
            del self._callbacks[name]
        return not callbacks

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.loop.call_soon(self._run)

    def _run(self) -> None:
        self._current = None
        self.run_slice()
        self._is_scheduled = self._is_first_step = False
        if self._current is not None:
            self._schedule()


class _PerThread(threading.local):
    scheduler: _LoopScheduler | None = None


_thread = _PerThread()


def _scheduler() -> _LoopScheduler:
    scheduler = _thread.scheduler
    if scheduler is None or not scheduler.loop.is_running():  # `get_running_loop` would make a system call.
        scheduler = _thread.scheduler = _LoopScheduler(asyncio.get_running_loop())
    return scheduler


def has_time() -> bool:
    """Return whether long work may take another step now. Work that has just left the queue may always take one."""
    return _scheduler().has_time()


def charge(duration_ns: int) -> None:
    """Shorten the slice, to account for work that the loop itself will do on the caller's behalf."""
    _scheduler().current_slice().shorten(duration_ns)


def defer(name: str, callback: Callable[[], None]) -> None:
    """Call `callback` in a slice, after the queued work with the same name. `name` may be logged."""
    _scheduler().defer(name, partial(copy_context().run, callback))


class Wakeup(asyncio.Future[None]):
    """A future for one task, which can be resumed within a slice. With `set_result`, the task would run in the next
    iteration, where its time would not count towards the slice that woke it.
    """

    def add_done_callback(self, callback: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        super().add_done_callback(callback, context=context)
        self._continuation = callback, copy_context() if context is None else context

    def resume(self) -> None:
        """Run the waiting task until it waits again. Call this from a callback of the loop, not from a task."""
        if not self.done():
            callback, context = self._continuation
            self.remove_done_callback(callback)
            self.set_result(None)
            context.run(callback, self)


async def checkpoint(name: str) -> None:
    """Wait for another slice if this one has expired."""
    while not has_time():
        await _next_slice(name)  # In a local variable, the future would form a reference cycle with a cancelled task.


def _next_slice(name: str) -> Wakeup:
    wakeup = Wakeup()
    defer(name, wakeup.resume)
    return wakeup


async def steps(name: str, items: list[T]) -> AsyncIterator[list[T]]:
    """Yield `items` in parts of STEP_ITEMS, with a checkpoint before each. A list that fits into one never waits."""
    for begin in range(0, len(items), STEP_ITEMS):
        if len(items) > STEP_ITEMS:
            await checkpoint(name)
        yield items[begin : begin + STEP_ITEMS]
