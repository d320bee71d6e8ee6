"""Validates and calls the user's callbacks `on_change` and `on_lost`."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from typing import Any

from vaultdb.client._core.steps import AwaitStep, Steps
from vaultdb.errors import BadRequest

Callback = Callable[..., object]


def for_async(name: str, callback: Callback | None) -> Callback | None:
    """Validate and return a callback for AsyncClient. Raises BadRequest if it is not callable or is a generator
    function.
    """
    if callback is not None and not callable(callback):
        if isinstance(callback, Coroutine):
            callback.close()
        raise BadRequest(f"{name} must be a function, not {type(callback).__name__}: pass it without calling it")
    if _matches(inspect.isgeneratorfunction, callback) or _matches(inspect.isasyncgenfunction, callback):
        raise BadRequest(f"{name} is a generator function, which would never run: remove its `yield`")
    return callback


def for_blocking(name: str, callback: Callback | None) -> Callback | None:
    """Validate a callback for Client, and return a wrapper. Raises BadRequest like `for_async`, and also if it is
    asynchronous.

    A plain function that returns a coroutine cannot be recognized in advance, so the wrapper raises when it is called.
    """
    if (function := for_async(name, callback)) is None:
        return None
    refusal = f"{name} is asynchronous, and Client cannot await it: use AsyncClient, or a plain function"
    if _matches(inspect.iscoroutinefunction, function):
        raise BadRequest(refusal)

    def checked(*arguments: Any) -> None:
        if isinstance(result := function(*arguments), Coroutine):
            result.close()
            raise BadRequest(refusal)

    return checked


def call(callback: Callback | None, *arguments: Any) -> Steps[None]:
    """Call the callback, and await the coroutine that it returns. A task or future runs by itself and is not awaited.
    Raises whatever the callback raises.
    """
    result = None if callback is None else callback(*arguments)
    if isinstance(result, Coroutine) and (error := (yield AwaitStep(result))) is not None:
        raise error


def _matches(test: Callable[[object], bool], callback: object) -> bool:
    """Apply `test` to a function, or to the `__call__` method of a callable object."""
    return test(callback) or test(type(callback).__call__)
