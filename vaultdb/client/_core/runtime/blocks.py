"""The rules for entering and leaving the client's `with` blocks, and for the objects that they provide.

Leaving a block finishes its work, also if that happens because the generator around it is closed. A block that has to
discard work logs a warning, and so does one that is never entered.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, NoReturn, TypeVar, cast

from vaultdb.client._core.runtime import retry_log
from vaultdb.errors import BadRequest

F = TypeVar("F", bound=Callable[..., Any])


def is_abandoned(error: BaseException | None) -> bool:
    """Return whether a block is being left by the garbage collector. It must not wait for a node then, because the
    interrupted code may hold the client's locks, and the background threads may be gone.
    """
    if not isinstance(error, GeneratorExit):
        return False
    origin = error.__traceback__
    while origin is not None and origin.tb_next is not None:
        origin = origin.tb_next
    if sys.is_finalizing() or origin is None or retry_log.is_library(origin.tb_frame):
        return True
    before = gc.get_stats()
    gc.collect(0)  # This does nothing during a collection, and Python has no other way to detect one.
    return gc.get_stats() == before


def is_interrupted(error: BaseException | None) -> bool:
    """Return whether a block is being left because of Ctrl-C, cancellation or garbage collection."""
    return is_abandoned(error) or not isinstance(error, Exception | SystemExit | GeneratorExit | None)


class Uncopyable:
    """The base class of the objects that own a connection, a lease or unsent writes. A copy would share those, and
    could use them up or release them without the original's knowledge.
    """

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"{type(self).__name__} objects cannot be copied or pickled; pass the object itself")


class _Block(Uncopyable):
    def __init__(self, manager: Any, name: str) -> None:
        self._manager = manager
        self._name = name
        self._is_used = False

    def _use(self) -> Any:
        if self._is_used:
            raise BadRequest(f"the result of {self._name}() can be entered only once; call {self._name}() again")
        self._is_used = True
        return self._manager

    def __call__(self, function: Any) -> Any:
        """Decorate a function, so that each of its calls runs in a new block."""
        self._is_used = True
        return self._manager(function)

    def __del__(self) -> None:
        if not getattr(self, "_is_used", True):
            retry_log.warn("%s() had no effect, because its result was not used in a `with` statement", self._name)


class _BlockingBlock(_Block):
    def __enter__(self) -> Any:
        manager = self._use()
        try:
            return manager.__enter__()
        except BaseException as interrupt:
            self._abort(interrupt)
            raise

    def __exit__(self, *error: object) -> Any:
        try:
            return self._manager.__exit__(*error)
        except BaseException as interrupt:
            self._abort(interrupt)
            raise

    def _abort(self, interrupt: BaseException) -> None:
        """Leave the block if an interrupt inside `contextlib` has kept it open."""
        if self._manager.gen.gi_suspended:
            self._manager.gen.throw(interrupt)


class _AsyncBlock(_Block):
    async def __aenter__(self) -> Any:
        return await self._use().__aenter__()

    async def __aexit__(self, *error: object) -> Any:
        return await self._manager.__aexit__(*error)


def entered_once(method: F) -> F:
    """Decorate a method that returns a context manager, to report a result that is entered twice or never."""

    @wraps(method)
    def create(*arguments: Any, **options: Any) -> _Block:
        manager = method(*arguments, **options)
        return (_BlockingBlock if hasattr(manager, "__enter__") else _AsyncBlock)(manager, method.__name__)

    return cast("F", create)
