"""Notices the work that a transaction function leaves undone and that never calls its transaction before the commit:
coroutines that it does not await, and iterators that it returns.
"""

from __future__ import annotations

import gc
import warnings
from collections.abc import Iterable, Iterator
from functools import cache, partial
from types import AsyncGeneratorType, CellType, CoroutineType, FunctionType, GeneratorType, MethodType
from typing import Any, Self

from vaultdb.client._core import blocks, scopes

_LAZY = (CoroutineType, GeneratorType, AsyncGeneratorType, map, filter)
_WRAPPERS = (*_LAZY, CellType, FunctionType, MethodType, partial)
_DEPTH_MAX = 4
_ARGUMENTS_MAX = 32
"""A longer tuple is taken for data, and not for the `*args` of a decorator."""


def _referents(value: object, depth: int = _DEPTH_MAX) -> Iterator[object]:
    """Yield the arguments and variables of an iterator, and of those that it wraps."""
    for one in (value.__closure__ or ()) if type(value) is FunctionType else gc.get_referents(value):
        yield one
        if depth and (type(one) in _WRAPPERS or (type(one) is tuple and len(one) <= _ARGUMENTS_MAX)):
            yield from _referents(one, depth - 1)


def _name(work: object) -> str:
    return f"{getattr(work, '__name__', type(work).__name__)}()"


def in_result(tx: Any, result: Any) -> list[str]:
    """Return the names of the unfinished coroutines in a function's result, and of the iterators that use `tx`."""

    def is_unfinished(work: Any) -> bool:
        if type(work) is CoroutineType:
            return work.cr_frame is not None
        # `isinstance` would evaluate lazy proxies, such as Flask's `request`.
        return any(type(one) is type(tx) and one._scope is tx._scope for one in _referents(work))  # type: ignore[attr-defined]

    items: Iterable[Any] = result.values() if type(result) is dict else result if type(result) in (list, tuple) else ()
    return [_name(one) for one in (result, *items) if type(one) in _LAZY and is_unfinished(one)]


@cache
def track_dropped_coroutines() -> None:
    """Record the coroutines that a transaction function drops without awaiting them.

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
            # The garbage collector finalizes the coroutines of any part of the program.
            if (scope := innermost()) is not None and not scope.is_over and not blocks.is_collecting():
                scope.unfinished.append(_name(coroutine))
            return super().__new__(cls)

        __init__ = staticmethod(warn)

    vars(warnings)["_warn_unawaited_coroutine"] = RecordAndWarn
