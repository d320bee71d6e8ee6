"""The HTTP handler limits its queries to other processes, and keeps no reference to finished requests."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Callable
from typing import Any, cast

import pytest

from tests.api.conversation import MemoryConnection, turns
from tests.api.frontends import handler_of
from tests.api.node import LoopNode
from tests.processes import PATIENCE_S
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.access import INFO_REQUESTS_MAX
from vaultdb.api.http.app import default_app
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.protocol.responses import HttpAnswer
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model import concurrency
from vaultdb.api.model.results import Digest
from vaultdb.errors import Busy
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns


class SlowNode(LoopNode):
    """A node whose `status`, `ready` and `digest` block until `unblocked` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.unblocked = asyncio.Event()
        self._digest_lock = asyncio.Lock()

    async def status(self) -> dict[str, Any]:
        await self.unblocked.wait()
        return await super().status()

    async def ready(self) -> None:
        await self.unblocked.wait()
        await super().ready()

    async def digest(self) -> Digest:
        await self.unblocked.wait()
        async with self._digest_lock:  # The gateway has its own limit, which is lower than the handler's.
            return await super().digest()


async def get(handler: HttpHandler, path: str, method: str = "GET") -> int:
    """Send a request, and return the status of the response."""
    with MemoryConnection(handler.handle) as conversation:
        conversation.send(f"{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        await asyncio.wait_for(conversation.client.ended.wait(), PATIENCE_S)
        (status,) = conversation.client.statuses
        return status


@pytest.mark.parametrize("path", ["/status", "/health/ready", "/digest"])
def test_queries_in_flight_are_bounded(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: each path has its own limit on concurrent queries to the other processes, so it cannot block another
    path, or a liveness probe. Finished queries free their slots for those that wait.
    """
    monkeypatch.setattr(concurrency, "WAITING_MAX", 5)

    async def main() -> None:
        node = SlowNode()
        other = "/status" if path == "/health/ready" else "/health/ready"
        handler = handler_of(node)
        waiting = [asyncio.create_task(get(handler, path)) for _ in range(INFO_REQUESTS_MAX + 5)]
        await turns()
        assert await get(handler, path) == 429
        assert await get(handler, "/health/live") == 200
        waiting.append(asyncio.create_task(get(handler, other)))
        await turns()
        node.unblocked.set()
        assert await asyncio.gather(*waiting) == [200] * len(waiting)
        assert await get(handler, path) == 200

    asyncio.run(main())


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.sources
def test_a_refused_write_does_not_stay_in_memory(fast_path: bool) -> None:
    """Planted bug: the rejection is raised, so its traceback keeps the request and its value alive until the next
    garbage collection. Under overload, this accumulated a gigabyte in three seconds.
    """
    requests: list[weakref.ref[HttpRequest]] = []

    async def main() -> None:
        node = SlowNode()
        handler = handler_of(node, fast_path=fast_path)
        with MemoryConnection(record) as conversation:
            handlers.append(handler.handle)
            node.refusal = Busy("too much")
            conversation.send(b"PUT /key/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx")
            await asyncio.wait_for(conversation.client.ended.wait(), PATIENCE_S)
            assert conversation.client.statuses == [429]

    handlers: list[Callable[[HttpRequest], HttpAnswer | None]] = []

    def record(request: HttpRequest) -> HttpAnswer | None:
        requests.append(weakref.ref(request))
        return handlers[0](request)

    gc.disable()
    try:
        asyncio.run(main())
        assert [request() for request in requests] == [None]
    finally:
        gc.enable()


def test_a_preflight_of_a_browser_leaves_nothing_behind() -> None:
    """Catches: the path of every OPTIONS request, which needs no token, stayed in memory."""

    async def main() -> None:
        handler = handler_of(node := SlowNode())
        for number in range(5):
            assert await get(handler, f"/key/{number}", "OPTIONS") == 204
        assert not [name for name in node._limits if "/" in name]

    asyncio.run(main())


@pytest.mark.sources
@pytest.mark.parametrize("is_body_late", [False, True])
def test_the_wait_for_a_body_does_not_make_a_request_slow(is_body_late: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        counters = ApiCounters(load=NodeLoad(slow_ms=600_000))
        handler = HttpHandler(cast(Any, LoopNode()), default_app(), counters)
        head = b"PUT /key/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\n\r\n"
        with MemoryConnection(handler.handle) as conversation:
            with monkeypatch.context() as patches:  # The request begins an hour ago.
                patches.setattr("vaultdb.api.gateway.stages.monotonic_ns", lambda: monotonic_ns() - 3_600 * NS_PER_S)
                conversation.send(head if is_body_late else head + b"1")
            await turns()
            if is_body_late:
                conversation.send(b"1")
            await asyncio.wait_for(conversation.client.ended.wait(), PATIENCE_S)
        assert (conversation.client.statuses, counters.load.slow.total) == ([200], 0 if is_body_late else 1)

    asyncio.run(scenario())


class RestartedNode(LoopNode):
    """Node 0 of three. It has not heard from node 2, which the leader describes as `peer`."""

    def __init__(self) -> None:
        super().__init__()
        self.peer: dict[str, Any] = {}
        self.linked, self.processes = {0, 1}, ["api"]

    async def status(self) -> dict[str, Any]:
        return {"processes": [{"name": name} for name in self.processes]}

    async def versions(self) -> dict[str, Any]:
        return {"members": [{"id": one, "newest": {"peers": 1} if one in self.linked else None} for one in range(3)]}

    async def members(self, *, is_stale: bool = False) -> dict[str, Any]:
        assert not is_stale, "only the leader knows who has caught up"
        row = {"name": "node", "role": "voter", "connected": True, "caught_up": True}
        return {"members": [row | {"id": 0}, row | {"id": 1}, row | {"id": 2} | self.peer]}


@pytest.mark.parametrize("peer", [{}, {"connected": False}, {"caught_up": False}, {"role": "learner"}], ids=str)
def test_rejoined_waits_once_for_the_working_voters_and_a_rebuild(peer: dict[str, Any]) -> None:
    async def main() -> None:
        node = RestartedNode()
        handler = handler_of(node)
        assert [await get(handler, f"/health/{name}") for name in ("ready", "rejoined")] == [200, 503]
        node.peer, node.linked, node.processes = peer, {0, 1} if peer else {0, 1, 2}, ["rebuild"]
        assert await get(handler, "/health/rejoined") == 503
        node.processes = []
        assert await get(handler, "/health/rejoined") == 200
        node.peer, node.linked = {}, {0}
        assert await get(handler, "/health/rejoined") == 200

    asyncio.run(main())
