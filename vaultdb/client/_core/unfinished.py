"""Finds work that a transaction function has begun with its transaction, but has not waited for.

The transaction tracks its own reads. The program's helpers are known only by their references to the transaction, so
this module looks for those in the function's result, in tasks, and in coroutines that were never awaited.
"""

from __future__ import annotations

import gc
import sys
import warnings
from collections.abc import Iterable, Iterator
from functools import cache, partial
from types import AsyncGeneratorType, CellType, CoroutineType, FunctionType, GeneratorType, MethodType
from typing import Any
from weakref import WeakSet

from vaultdb.client._core import scopes
from vaultdb.client._core.scopes import Scope
from vaultdb.client.base import BaseClient

_LAZY = (CoroutineType, GeneratorType, AsyncGeneratorType, map, filter)
_WRAPPERS = (*_LAZY, CellType, FunctionType, MethodType, partial)
_DEPTH_MAX = 4
_ARGUMENTS_MAX = 32
"""A longer tuple is taken for data, and not for the `*args` of a decorator."""
_examined: WeakSet[Any] = WeakSet()
"""Each task is examined once, because a program may have thousands."""


class ScopeHolder:
    """The base class of transactions."""

    _scope: Scope


def _referents(value: object, depth: int = _DEPTH_MAX) -> Iterator[object]:
    """Yield the arguments and variables of a coroutine or iterator, and of those that it wraps."""
    for one in (value.__closure__ or ()) if type(value) is FunctionType else gc.get_referents(value):
        yield one
        if depth and (type(one) in _WRAPPERS or (type(one) is tuple and len(one) <= _ARGUMENTS_MAX)):
            yield from _referents(one, depth - 1)


def _scopes_in(work: object, *, is_unawaited: bool = False) -> set[Scope]:
    """Return the scopes of the transactions that `work` refers to. Those in attributes and keyword arguments count only
    for a coroutine that was not awaited, because an unrelated task may share an object with the function.
    """
    found: list[Any] = [*_referents(work)]
    if is_unawaited:
        members = gc.get_referents(*(one for one in found if type(one) is not FunctionType))
        found += members + gc.get_referents(*(one for one in members if type(one) is dict))
    # `isinstance` would evaluate lazy proxies, such as Flask's `request`.
    return {one._scope for one in found if issubclass(type(one), ScopeHolder)}


def _name(work: object) -> str:
    return f"{getattr(work, '__name__', type(work).__name__)}()"


def in_result(scope: Scope, result: Any) -> list[str]:
    """Return the names of the coroutines and iterators in a function's result that still use its transaction."""
    items: Iterable[Any] = result.values() if type(result) is dict else result if type(result) in (list, tuple) else ()
    lazy = [one for one in (result, *items) if type(one) in _LAZY]
    return [_name(one) for one in lazy if scope in _scopes_in(one, is_unawaited=type(one) is CoroutineType)]


def in_tasks(scope: Scope) -> list[str]:
    """Return the names of the other tasks that still use the transaction."""
    asyncio = sys.modules["asyncio"]
    for task in asyncio.all_tasks().difference(_examined):
        _examined.add(task)
        for held in _scopes_in(task.get_coro()):
            if not held.is_over:
                held.tasks.append(task)
    tasks, scope.tasks = scope.tasks, []
    current = asyncio.current_task()
    return [_name(task.get_coro()) for task in tasks if not (task is current or task.done() or task.cancelling())]


@cache
def track_dropped_coroutines() -> None:
    """Record the coroutines that a transaction function gives its transaction or client to, and never awaits.

    Their only trace is the warning "coroutine was never awaited", which filters suppress after its first occurrence.
    This therefore wraps the function that CPython calls to issue it. The warning itself is unchanged.
    """
    if (warn := getattr(warnings, "_warn_unawaited_coroutine", None)) is None:
        return
    innermost = scopes.innermost.get

    def record(coroutine: object) -> None:
        try:
            if innermost() is not None:
                clients = [one for one in _referents(coroutine) if isinstance(one, BaseClient)]
                running = [scopes.running(client._calls.executor) for client in clients]
                for scope in _scopes_in(coroutine, is_unawaited=True).union(filter(None, running)):
                    scope.unfinished.append(_name(coroutine))
        finally:
            warn(coroutine)

    vars(warnings)["_warn_unawaited_coroutine"] = record
