"""Runs asyncio code in simulated time. All nodes share one loop and one clock."""

from __future__ import annotations

import asyncio
import math
import os
import random
import sys
from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from greenlet import getcurrent

from tests import time_slices
from tests.simulation.world import World
from vaultdb.runtime import clock
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

_BOOT_NS = 1_000 * NS_PER_S
_EPOCH_NS = 1_800_000_000 * NS_PER_S


class VirtualLoop(asyncio.BaseEventLoop):
    """A loop that advances the time instead of sleeping. It stops at the first exception that reaches it."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self.world = world
        self.failure: BaseException | None = None
        self._selector = SimpleNamespace(select=self._sleep)

    def time(self) -> float:
        return self.world.now_ns / NS_PER_S

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.failure = self.failure or context.get("exception") or AssertionError(context["message"])

    async def create_connection(self, protocol_factory: Callable[[], asyncio.Protocol], *, sock: Any) -> Any:
        """Connect to a simulated peer, which is its own transport."""
        sock.protocol = protocol_factory()
        sock.protocol.connection_made(sock)
        return sock, sock.protocol

    def _sleep(self, timeout_s: float) -> None:
        if (failure := self.failure) is not None:
            self.failure = None
            raise failure
        self.world.events_total += 1
        self.world.now_ns += math.ceil(timeout_s * NS_PER_S)

    def _process_events(self, _: None) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


class Pipe:
    """Makes calls in their order, each after a random delay."""

    def __init__(self, loop: VirtualLoop, mean_ms: float) -> None:
        self._loop, self._mean_ms = loop, mean_ms
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self.stalled_until_s = 0.0

    def send(self, function: Callable[..., object], *arguments: Any) -> None:
        self._calls.append((function, arguments))
        delay_s = self._loop.world.around_ms(self._mean_ms) / NS_PER_S
        self._loop.call_at(max(self._loop.time(), self.stalled_until_s) + delay_s, self._deliver)

    def _deliver(self) -> None:
        function, arguments = self._calls.popleft()
        function(*arguments)


def wall_ms_at(now_ns: int) -> int:
    return (_EPOCH_NS + now_ns) // NS_PER_MS


def use_world(patches: pytest.MonkeyPatch, world: World) -> None:
    """Make all imported modules of the product take their times and random numbers from `world`."""
    clocks = {
        "monotonic_ns": lambda: _BOOT_NS + world.now_ns,
        "boot_ns": lambda: _BOOT_NS + world.now_ns,
        "wall_ns": lambda: _EPOCH_NS + world.now_ns,
        "thread_cpu_ns": lambda: getattr(getcurrent(), "cpu_ns", 0),
    }
    patches.setattr(clock, "time", SimpleNamespace(monotonic_ns=clocks["monotonic_ns"], time_ns=clocks["wall_ns"]))
    generator = random.Random(world.rng.random())
    patches.setattr(os, "urandom", generator.randbytes)
    for name, module in [*sys.modules.items()]:
        # A module that is imported during the run must not keep a simulated clock.
        if name.startswith("vaultdb.") and module is not clock:
            for function in clocks.keys() & vars(module).keys():
                patches.setattr(module, function, clocks[function])
            if vars(module).get("random") is random:
                patches.setattr(module, "random", SimpleNamespace(**vars(random) | _methods(generator)))
    time_slices.expire_after(patches, world.rng.choice((3, 100)))


def _methods(generator: random.Random) -> dict[str, Any]:
    return {name: getattr(generator, name) for name in random.__all__ if hasattr(generator, name)}
