"""An AsyncClient, called as if it were a Client: so one suite has both."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator
from typing import Any

from vaultdb.client.asynchronous import AsyncHistoricalView


class Driven:
    """Gives whatever an asynchronous object has without `await`, in a loop of its own until `close`."""

    def __init__(self, wrapped: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._wrapped = wrapped
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        return self._call(found) if callable(found) else found

    def _call(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **named: Any) -> Any:
            return self._come(method(*arguments, **named))

        return call

    def _come(self, told: Any) -> Any:
        if inspect.isawaitable(told):
            return self._come(self._loop.run_until_complete(told))
        has_parts = hasattr(told, "__anext__") or hasattr(told, "__aenter__") or isinstance(told, AsyncHistoricalView)
        return Driven(told, self._loop) if has_parts else told

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return self._come(self._wrapped.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Any:
        return self._come(self._wrapped.__aenter__())

    def __exit__(self, *told: Any) -> Any:
        return self._loop.run_until_complete(self._wrapped.__aexit__(*told))
