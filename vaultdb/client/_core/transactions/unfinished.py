"""Finds work that a transaction function has begun with its transaction, but that does not call it before the commit:
coroutines that are never awaited, iterators in the result, and tasks that wait for something else. Such work is known
only by its references to the transaction. Unrelated work must not make the transaction fail.
"""

from __future__ import annotations

import gc
import sys
import warnings
from collections.abc import Iterable, Iterator
from functools import cache, partial
from types import AsyncGeneratorType, CellType, CoroutineType, FunctionType, GeneratorType, MethodType, ModuleType
from typing import Any, Self
from weakref import WeakSet

from vaultdb.client._core.transactions import scopes
from vaultdb.client._core.transactions.scopes import Scope
from vaultdb.client.base import BaseClient

_LAZY = (CoroutineType, GeneratorType, AsyncGeneratorType, map, filter)
_WRAPPERS = (*_LAZY, CellType, FunctionType, MethodType, partial)
_DEPTH_MAX = 4
_ARGUMENTS_MAX = 32
"""A longer tuple is taken for data, and not for the `*args` of a decorator."""
_MEMBERS_MAX = 1_000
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


def _scopes_in(work: object, levels: int = 0) -> set[Scope]:
    """Return the scopes of the transactions that `work` refers to, through at most `levels` attributes or items."""
    found: list[Any] = [*_referents(work)]
    members = found
    for _ in range(levels):  # `isinstance` would evaluate lazy proxies, such as Flask's `request`.
        owners = [one for one in members[:_MEMBERS_MAX] if not issubclass(type(one), FunctionType | ModuleType | type)]
        members = gc.get_referents(*owners)
        members += gc.get_referents(*(one for one in members if type(one) is dict))
        found += members
    return {one._scope for one in found if issubclass(type(one), ScopeHolder)}


def _name(work: object) -> str:
    return f"{getattr(work, '__name__', type(work).__name__)}()"


def in_result(scope: Scope, result: Any) -> list[str]:
    """Return the names of the coroutines and iterators in a function's result that still use its transaction."""
    items: Iterable[Any] = result.values() if type(result) is dict else result if type(result) in (list, tuple) else ()
    lazy = [one for one in (result, *items) if type(one) in _LAZY]
    return [_name(one) for one in lazy if scope in _scopes_in(one, 1 if type(one) is CoroutineType else 0)]


def in_tasks(scope: Scope) -> list[str]:
    """Return the names of the other tasks that have the transaction in a variable."""
    asyncio = sys.modules["asyncio"]
    for task in asyncio.all_tasks().difference(_examined):
        _examined.add(task)
        for held in _scopes_in(task.get_coro()):
            held.tasks.append(task)
    tasks, scope.tasks = scope.tasks, []
    current = asyncio.current_task()
    return [_name(task.get_coro()) for task in tasks if not (task is current or task.done() or task.cancelling())]


@cache
def track_dropped_coroutines() -> None:
    """Record the coroutines that a transaction function gives its transaction or client to, and never awaits.

    Their only trace is the warning "coroutine was never awaited", which filters suppress after its first occurrence.
    This therefore wraps the function that CPython calls to issue it. The warning names the line of that function's
    caller, so the wrapper must not be on the stack. It is a class, whose two constructor methods run one after another.
    """
    warn: Any = getattr(warnings, "_warn_unawaited_coroutine", None)
    if warn is None:
        return
    innermost = scopes.innermost.get

    class RecordAndWarn:
        def __new__(cls, coroutine: object) -> Self:
            if innermost() is not None:
                clients: list[Any] = [one for one in _referents(coroutine) if issubclass(type(one), BaseClient)]
                running = [scopes.running(client._calls.executor) for client in clients]
                for scope in _scopes_in(coroutine, _DEPTH_MAX).union(filter(None, running)):
                    scope.unfinished.append(_name(coroutine))
            return super().__new__(cls)

        __init__ = staticmethod(warn)

    vars(warnings)["_warn_unawaited_coroutine"] = RecordAndWarn
