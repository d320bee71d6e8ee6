"""Request ids in responses, and the log of slow requests."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from tests.api.conversation import MemoryConnection, turns
from tests.api.frontends import ServiceFrontend
from tests.api.http.test_connection import GET, PUT, STALE, Keys
from tests.api.links import ScriptedNode, scripted, turn
from vaultdb.api.gateway import reads, stages, writes
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http import fast_path
from vaultdb.api.http import handler as http_handler
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.load import slow_log
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.load.slow_log import LINES_MAX
from vaultdb.api.model.node import Node
from vaultdb.config import LoggingSettings
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc


@pytest.fixture(autouse=True)
def _all_levels(_quiet_logs: None) -> None:
    logs.configure(LoggingSettings(level="info"))


@contextmanager
def conversation_with(node: object, slow_ms: int = 0) -> Iterator[MemoryConnection]:
    counters = ApiCounters(NodeLoad(slow_ms))
    handler = FastPathHandler(cast(Node, node), default_app(), counters)
    with MemoryConnection(handler.handle, counters) as conversation:
        conversation.connections.request_cache = handler.request_cache
        yield conversation


def named(request: bytes, name: bytes) -> bytes:
    return request.replace(b"Host: x\r\n", b"Host: x\r\nX-Request-ID: %b\r\n" % name)


def ids(answers: bytes) -> list[bytes]:
    """Return the request id of each response in order, or empty bytes for a response without one."""
    heads = answers.split(b"HTTP/1.1 ")[1:]
    return [b",".join(re.findall(rb"\r\nx-request-id: ([^\r]*)\r\n", head)) for head in heads]


@pytest.mark.parametrize(
    "request_", [GET, STALE, PUT, GET.replace(b"/key/a", b"/nothing"), GET.replace(b"GET", b"PATCH")]
)
def test_an_answer_has_the_id_of_its_own_request(request_: bytes) -> None:
    """Promise: the id is correct even if the same request arrived before with another id or none. Planted bugs: the id
    is cached with the request; a response that is sent without a task has no id.
    """

    async def scenario() -> None:
        node = Keys()
        node.is_paused = False
        node.cache = {b"a": b"1"}
        with conversation_with(node) as conversation:
            for name in (b"one", b"one", b"", b"two", b"", b"one"):
                conversation.send(named(request_, name) if name else request_)
                await turns()
            assert ids(conversation.client.received) == [b"one", b"one", b"", b"two", b"", b"one"]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "request_",
    [
        GET.replace(b"Host: x", b"Host: x\r\nHost: y"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: 99999999"),
        PUT.replace(b"Content-Length: 1\r\n\r\nv", b"Transfer-Encoding: chunked\r\n\r\nnonsense\r\n"),
        GET.replace(b"\r\n\r\n", b"\r\nX: " + b"x" * 40_000 + b"\r\n\r\n"),
    ],
    ids=["host", "size", "chunks", "headers"],
)
def test_a_refusal_has_the_id_too(request_: bytes) -> None:
    async def scenario() -> None:
        with conversation_with(Keys()) as conversation:
            conversation.send(request_.replace(b"HTTP/1.1\r\n", b"HTTP/1.1\r\nX-Request-Id: r1\r\n"))
            await turns()
            assert conversation.client.statuses[0] >= 400
            assert ids(conversation.client.received) == [b"r1"]

    asyncio.run(scenario())


@pytest.mark.parametrize("name", [b"", b"x" * 65, b"a b", b"caf\xc3\xa9", b"a\tb"])
def test_an_id_that_is_not_safe_is_replaced(name: bytes) -> None:
    async def scenario() -> None:
        with conversation_with(Keys()) as conversation:
            conversation.send(named(GET.replace(b"/key/a", b"/nothing"), name))
            await turns()
            (given,) = ids(conversation.client.received)
            assert re.fullmatch(b"[0-9a-f]{16}", given)

    asyncio.run(scenario())
    reply = ServiceFrontend().request("GET", "/nothing", {"X-Request-Id": name.decode("latin-1")})
    assert re.fullmatch("[0-9a-f]{16}", reply.headers["x-request-id"])


class Clock:
    now_ns = 10**12

    def __call__(self) -> int:
        return self.now_ns

    def pass_ms(self, ms: int) -> int:
        self.now_ns += ms * NS_PER_MS
        return self.now_ns


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    for module in (http_handler, fast_path, stages, reads, writes):
        monkeypatch.setattr(module, "monotonic_ns", clock)
    return clock


def slow_ones(lines: list[Any]) -> list[dict[str, Any]]:
    return [line for line in lines if line["event"] == "a request was slow"]


@pytest.mark.sources
def test_a_slow_write_is_logged_with_its_stages_and_without_its_data(clock: Clock) -> None:
    """Planted bugs: time is attributed to the wrong stage or request; the key or the value appears in the log."""

    @scripted
    async def scenario(node: ScriptedNode) -> None:
        stages.CURRENT_TIMER.set(other := stages.StageTimer())
        with conversation_with(node.gateway, slow_ms=1_000) as conversation, capture_logs() as lines:
            for name, consensus_ms in ((b"quick", 699), (b"slow", 700), (b"", 700)):
                request = PUT.replace(b"/key/a", b"/key/secret").replace(b"\r\n\r\nv", b"\r\n\r\ns")
                conversation.send(named(request, name) if name else request)
                clock.pass_ms(100)
                await turn()
                *_, payload = node.consensus.take(ipc.Propose)
                arrived_ns = clock.pass_ms(consensus_ms)
                clock.pass_ms(200)
                node.storage.send(
                    ipc.Results, [[request, ipc.DONE, 1, 1] for request in node.requests_of(payload)], arrived_ns
                )
            assert conversation.client.statuses == [200] * 3
        first, second = slow_ones(lines)
        assert "secret" not in str(lines)
        assert (first["route"], first["request_id"], first["status"]) == ("PUT /key/<key>", "slow", 200)
        assert (first["ms"], first["api_ms"], first["consensus_ms"], first["storage_ms"]) == (1_000, 100, 700, 200)
        assert second["request_id"] is None
        assert not any(other.spent_ns)

    scenario()


@pytest.mark.sources
@pytest.mark.parametrize("path", ["/key/a", "/keys?prefix=a"])
def test_a_slow_read_is_logged_with_its_stages(clock: Clock, path: str) -> None:
    """Promise: slow reads are logged with their stages, including those that are handled in a task."""

    @scripted
    async def scenario(node: ScriptedNode) -> None:
        with conversation_with(node.gateway, slow_ms=1) as conversation, capture_logs() as lines:
            conversation.send(GET.replace(b"/key/a", path.encode()))
            await turns()
            number, *_ = node.consensus.take(ipc.ReadIndex)
            clock.pass_ms(30)
            node.consensus.send(ipc.ReadState, number, 5, 0)
            await turns()
            query = node.storage.sent.pop()
            kind, number = type(query), query.batch
            clock.pass_ms(4)
            if kind == ipc.Read:
                node.storage.send(ipc.Values, number, 5, 5, [[b"v", 5]])
            else:
                node.storage.send(ipc.Page, number, 5, 5, 0, [], False, 0, b"")
            await turns()
            assert conversation.client.statuses == [200]
        (line,) = slow_ones(lines)
        assert (line["api_ms"], line["consensus_ms"], line["storage_ms"]) == (0, 30, 4)

    scenario()


@pytest.mark.sources
def test_a_flood_of_slow_requests_is_counted_and_not_logged(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a cluster without a leader fills the disks with its log."""
    monkeypatch.setattr(slow_log, "PERIOD_S", 0)

    async def scenario() -> None:
        node = Keys()
        with conversation_with(node, slow_ms=1) as conversation, capture_logs() as lines:
            conversation.send(PUT)
            for _ in range(LINES_MAX + 3):
                clock.pass_ms(1)
                node.release()
                conversation.send(PUT)
            assert len(slow_ones(lines)) == LINES_MAX
            await asyncio.sleep(0.01)
            assert [line["left_out"] for line in lines if "left_out" in line] == [3]
            clock.pass_ms(1)
            node.release()
            assert len(slow_ones(lines)) == LINES_MAX + 1

    asyncio.run(scenario())
