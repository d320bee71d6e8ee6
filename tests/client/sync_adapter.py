"""Lets an AsyncClient be called like a Client, so that one test suite covers both."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator
from typing import Any

from vaultdb.client.asynchronous import AsyncHistoricalView
from vaultdb.client.feeds import AsyncFeed


class SyncAdapter:
    """Wraps an asynchronous object, and runs its methods, iterators and context managers in `loop`."""

    def __init__(self, wrapped: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._wrapped = wrapped
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        return self._call(found) if callable(found) else found

    def _call(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **kwargs: Any) -> Any:
            return self._resolve(method(*arguments, **kwargs))

        return call

    def _resolve(self, result: Any) -> Any:
        if inspect.isawaitable(result):
            return self._resolve(self._loop.run_until_complete(result))
        has_parts = (
            hasattr(result, "__anext__")
            or hasattr(result, "__aenter__")
            or isinstance(result, AsyncHistoricalView | AsyncFeed)
        )
        return SyncAdapter(result, self._loop) if has_parts else result

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return self._resolve(self._wrapped.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Any:
        return self._resolve(self._wrapped.__aenter__())

    def __exit__(self, *result: Any) -> Any:
        return self._loop.run_until_complete(self._wrapped.__aexit__(*result))
