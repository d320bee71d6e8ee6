"""Runs the api's asyncio code in simulated time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any

import pytest

from tests.simulation.world import NodeClock, World
from vaultdb.api.gateway import gateway, reads, writes
from vaultdb.api.gateway.ipc import batcher, channel
from vaultdb.api.gateway.scans import scanner
from vaultdb.api.model import concurrency
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S


def use_clock(patches: pytest.MonkeyPatch, clock: NodeClock) -> None:
    """Make all gateways read the time from `clock`."""
    for module in (gateway, reads, writes, batcher, channel, concurrency):
        patches.setattr(module, "monotonic_ns", clock.now_ns)
    patches.setattr(reads, "boot_ns", clock.now_ns)
    patches.setattr(scanner, "deadline_after_ms", lambda timeout_ms: clock.now_ns() + timeout_ms * NS_PER_MS)


class SimulatedLoop(asyncio.AbstractEventLoop):
    """The event loop of one api process. If a callback lets simulated time pass, the other callbacks wait for it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._ready: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    def call_soon(self, callback: Callable[..., Any], *arguments: Any, context: Context | None = None) -> None:
        call = partial(callback, *arguments)
        self._ready.append(call if context is None else partial(context.run, call))
        if not self._is_scheduled:
            self._is_scheduled = True
            self._world.after(0, self._run_ready)

    def call_later(self, delay: float, callback: Callable[..., Any], *arguments: Any) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self)
        self._world.after(int(delay * NS_PER_S), self.call_soon, lambda: handle.cancelled() or callback(*arguments))
        return handle

    def time(self) -> float:
        return self._world.now_ns / NS_PER_S

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return asyncio.Task(coroutine, loop=self)

    def get_debug(self) -> bool:
        return False

    def call_exception_handler(self, _context: dict[str, Any]) -> None:
        """Ignore the tasks that a failed run leaves behind."""

    def _run_ready(self) -> None:
        paused = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            while self._ready:
                self._ready.popleft()()
        finally:
            self._is_scheduled = False
            asyncio._set_running_loop(paused)
