"""Makes the writes of asyncio tasks join the queues of their keys in the order that the program expects.

A task starts one iteration of the event loop after it is created. A task's first write therefore joins at once, which
keeps the order in which the tasks were created. But if the task has called the client before, it may have just passed
a write to `create_task`, so it lets one iteration pass first.

An ordinary coroutine function runs no code until it is awaited, so it could neither notice such calls nor encode a
value before the program changes it. The write methods use `starts_when_called` for this.
"""

from __future__ import annotations

import inspect
import sys
import types
from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    import asyncio

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

_calls: WeakKeyDictionary[asyncio.Task[Any], int] = WeakKeyDictionary()


def count_call() -> bool:
    """Count a call by the current task, and return whether the task has made another one."""
    return _add_calls(_current_task(), 1) > 1


def _add_calls(task: asyncio.Task[Any] | None, count: int) -> int:
    if task is None:
        return 0
    total = _calls[task] = _calls.get(task, 0) + count
    return total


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

    async def finish(started: Coroutine[Any, Any, Any] | Exception, caller: asyncio.Task[Any] | None) -> Any:
        if caller is _current_task():
            _add_calls(caller, -1)  # The write is counted again when it joins its queues.
        if isinstance(started, Exception):
            raise started
        return await _resume(started)

    finish.__name__, finish.__qualname__ = method.__name__, method.__qualname__

    @wraps(method)
    def start(*arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        coroutine, caller = method(*arguments, **options), _current_task()
        _add_calls(caller, 1)
        try:
            coroutine.send(None)
        except Exception as error:  # noqa: BLE001 - it is raised when the call is awaited
            return finish(error, caller)
        return finish(coroutine, caller)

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
