"""Makes the writes of asyncio tasks join the queues of their keys in the order that the program expects.

A task starts one iteration of the event loop after it is created. A task's first write therefore joins at once, which
keeps the order in which the tasks were created. But if the task has called the client before, it may have just passed
a write to `create_task`, so it lets one iteration pass first. Another task's first write to the same key then has to
wait as well, unless the waiting task has created that task since its previous write.

An ordinary coroutine function runs no code until it is awaited, so it could neither notice such calls nor encode a
value before the program changes it. The write methods use `starts_when_called` for this.
"""

from __future__ import annotations

import inspect
import sys
import types
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextvars import ContextVar
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakKeyDictionary

from vaultdb.client._core.sending.order import RANGES
from vaultdb.runtime.interrupts import raise_if_foreign

if TYPE_CHECKING:
    import asyncio

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


class _Period:
    """A task's time between two writes. The tasks that it creates during that time inherit it through the context."""

    unstarted = 0
    """The number of calls from this period that have not been awaited yet."""


_period: ContextVar[_Period | None] = ContextVar("vaultdb_period", default=None)


class _Caller:
    """What is known about a task that calls a client."""

    calls = 0
    is_spawned = False
    """Whether it awaits a call that another task has made, as in `create_task(client.put(…))`."""

    def __init__(self) -> None:
        self.created_in = _period.get()
        self.start_period()

    def start_period(self) -> None:
        self.period = _Period()
        _period.set(self.period)


_callers: WeakKeyDictionary[asyncio.Task[Any], _Caller] = WeakKeyDictionary()


class TaskOrder:
    """The writes of one client that are letting an iteration of the event loop pass."""

    def __init__(self) -> None:
        self._waiting: dict[str | None, _Period] = {}
        """For each key, the period that its latest waiting write has ended."""

    @types.coroutine
    def wait(self, keys: Sequence[str | None]) -> Generator[None, None, None]:
        """Return when the current task's write to `keys` may join their queues."""
        caller, waiting = count_call(), self._waiting
        period = caller.period
        caller.start_period()
        if caller.calls == 1 and not (waiting and self._must_follow(caller, keys)):
            return
        waiting.update(dict.fromkeys(keys, period))
        try:
            yield  # This is what `asyncio.sleep(0)` does.
        finally:
            for key in keys:
                if waiting.get(key) is period:
                    del waiting[key]

    def _must_follow(self, caller: _Caller, keys: Sequence[str | None]) -> bool:
        """Return whether a task's first write belongs after a waiting one. A spawned call was made earlier, so it never
        waits. Neither does a task that was created before such a call, because the call would overtake it.
        """
        if caller.is_spawned or (caller.created_in and caller.created_in.unstarted):
            return False
        shared = self._waiting.keys() if RANGES in keys else self._waiting.keys() & {RANGES, *keys}
        return any(self._waiting[key] is not caller.created_in for key in shared)


def count_call() -> _Caller:
    """Count a call by the current task."""
    caller = _current_caller()
    caller.calls += 1
    return caller


def _current_caller() -> _Caller:
    if (task := _current_task()) is None:
        return _Caller()
    return _callers.get(task) or _callers.setdefault(task, _Caller())


def _current_task() -> asyncio.Task[Any] | None:
    import asyncio  # Programs with a blocking client do not load it.

    try:
        return asyncio.current_task()
    except RuntimeError:  # No loop is running, as in `asyncio.run(client.put(…))`.
        return None


@types.coroutine
def until_awaited() -> Generator[None, None, None]:
    """Mark the end of the code that `starts_when_called` runs immediately."""
    yield


def starts_when_called(method: F) -> F:
    """Make a coroutine function run up to its `await until_awaited()` as soon as it is called. An exception in that
    part is raised when the call is awaited, as usual.
    """

    async def finish(started: Coroutine[Any, Any, Any] | Exception, caller: _Caller, period: _Period) -> Any:
        period.unstarted -= 1
        if caller is (current := _current_caller()):
            caller.calls -= 1  # The write is counted again when it joins its queues.
        else:
            current.is_spawned = True
        if isinstance(started, Exception):
            raise started
        return await _resume(started)

    finish.__name__, finish.__qualname__ = method.__name__, method.__qualname__

    @wraps(method)
    def start(*arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        coroutine, caller = method(*arguments, **options), count_call()
        caller.period.unstarted += 1
        try:
            coroutine.send(None)
        except Exception as error:  # noqa: BLE001 - it is raised when the call is awaited
            raise_if_foreign(error)
            return finish(error, caller, caller.period)
        return finish(coroutine, caller, caller.period)

    # Mocks and frameworks rely on `inspect.iscoroutinefunction`.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(start)
    else:
        function = cast("types.FunctionType", start)
        function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return cast("F", start)


@types.coroutine
def _resume(coroutine: Any) -> Generator[Any, Any, Any]:
    """Continue a suspended coroutine, which `await` refuses to do."""
    return (yield from coroutine)
