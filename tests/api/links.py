"""A gateway whose sibling processes are scripted: the test supplies every message that they send."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest
from msgspec.structs import astuple

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.node import read, write
from vaultdb.api.model.results import ReadResult, WriteResult
from vaultdb.config import ApiSettings
from vaultdb.kv import commands
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.wire import ipc
from vaultdb.wire.codec import unpack

ME = 4711
"""The gateway's instance id."""
SETTINGS = ApiSettings(request_timeout_ms=5_000, leader_wait_ms=1_500)


class ScriptedLink:
    """Records the gateway's frames in `sent`. `is_reachable` says whether the sibling process is reachable."""

    def __init__(self) -> None:
        self.is_reachable = True
        self.sent: list[ipc.Message] = []
        self.closed = False

    def start(
        self, on_message: Callable[[bytes], None], on_writable: Callable[[], None], on_lost: Callable[[], None]
    ) -> None:
        self._on_message, self._on_writable, self._on_lost = on_message, on_writable, on_lost

    def try_send(self, frame: bytes) -> bool:
        if self.is_reachable:
            self.sent.append(ipc.decode(frame))
        return self.is_reachable

    def close(self) -> None:
        self.closed = True

    def take(self, kind: type[ipc.Message]) -> list[Any]:
        """Return the fields after the instance id of the only message that was sent."""
        assert [type(message) for message in self.sent] == [kind], self.sent
        instance_id, *fields = astuple(self.sent.pop())
        assert instance_id == ME
        return fields

    def send(self, kind: type[ipc.Message], *fields: Any, instance_id: int = ME) -> None:
        self._on_message(ipc.encode(kind(instance_id, *fields)))

    def send_bytes(self, frame: bytes) -> None:
        self._on_message(frame)

    def die(self) -> None:
        self.is_reachable = False
        self._on_lost()

    def come_back(self) -> None:
        self.is_reachable = True
        self._on_writable()


class ScriptedNode:
    """A gateway between two scripted links. Create it in a running event loop. `options` are the gateway's."""

    def __init__(
        self, consensus: ScriptedLink | None = None, storage: ScriptedLink | None = None, **options: Any
    ) -> None:
        self._began_ns = monotonic_ns()
        self.consensus, self.storage = links = consensus or ScriptedLink(), storage or ScriptedLink()
        self.counters = ApiCounters()
        loop = asyncio.get_running_loop()
        self.gateway = Gateway(loop, *links, SETTINGS, instance_id=ME, counters=self.counters, **options)

    def write(self, key: bytes = b"k", value: bytes = b"v", *, queued: bool = False) -> asyncio.Future[WriteResult]:
        return write(self.gateway, commands.put([(key, value)]), queued=queued)

    def read(self, key: bytes, level: ConsistencyLevel = LINEARIZABLE) -> asyncio.Future[ReadResult]:
        return read_one(self.gateway, key, level)

    def later(self, ms: int) -> None:
        """Sweep as if at least `ms` had passed since the requests arrived."""
        self.gateway.sweep(monotonic_ns() + ms * NS_PER_MS)

    def earlier(self, ms: int) -> None:
        """Sweep as if at most `ms` had passed since the requests arrived, however slowly the test runs."""
        self.gateway.sweep(self._began_ns + ms * NS_PER_MS)

    def has_timeout(self, ms: int, deadline_ns: int) -> bool:
        """Return whether the request with this deadline was given a timeout of `ms`."""
        return self._began_ns <= deadline_ns - ms * NS_PER_MS <= monotonic_ns()

    def requests_of(self, payload: bytes) -> list[int]:
        return [item[0] for item in unpack(payload) if type(item) is list]


def read_one(gateway: Gateway, key: bytes, level: ConsistencyLevel = LINEARIZABLE) -> asyncio.Future[ReadResult]:
    """Submit a read immediately, and return a future for its result."""
    pending = read(gateway, (key,), level)

    async def one() -> ReadResult:
        return (await pending).result()

    return asyncio.ensure_future(one())


def scripted(test: Callable[[ScriptedNode], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Run the test in an event loop, and check that no request is left in flight."""

    async def run() -> None:
        node = ScriptedNode()
        await test(node)
        figures = node.gateway.stats()
        assert set(figures.values()) == {0}, f"left behind: {figures}"

    return as_test(run, test)


def as_test(run: Callable[[], Coroutine[Any, Any, None]], test: Callable[..., object]) -> Callable[[], None]:
    """Return a function with the name and the markers of `test` that runs `run` in a new event loop."""

    def wrapper() -> None:
        asyncio.run(run())

    wrapper.__name__, wrapper.__doc__ = test.__name__, test.__doc__
    vars(wrapper).update(vars(test))
    return wrapper


async def failure_of(future: Awaitable[Any]) -> BaseException:
    with pytest.raises(BaseException) as caught:  # noqa: PT011
        await future
    return caught.value


async def turn() -> None:
    """Let the event loop run its pending callbacks."""
    await asyncio.sleep(0)
    await asyncio.sleep(0)
