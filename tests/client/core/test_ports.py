"""How the client chooses between a node's ports. It uses HTTP at first, and switches to the native (Redis protocol)
port without delaying any call.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from typing import Any

import pytest

from tests.client.native_node import NativeNode
from tests.client.transport.test_native import echo, value
from tests.processes import wait_until
from vaultdb.client._core.requests import (
    Get,
    KeyRange,
    KeyState,
    ListMembers,
    MemberAddress,
    MemberList,
    NodeReply,
    Request,
    ScanPage,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort, NodeSelector
from vaultdb.client._core.sending.ports import PortSelector
from vaultdb.client._core.steps import run, run_async
from vaultdb.client._transport import async_connections, blocking_connections
from vaultdb.client._transport.async_connections import AsyncConnectionPool
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.client._transport.wires import wire_of
from vaultdb.errors import BadRequest, Busy, Compacted, Unknown
from vaultdb.net.tokens import NO_TOKEN
from vaultdb.runtime import clock
from vaultdb.runtime.clock import NS_PER_S

OVER_HTTP = b"over HTTP"


@pytest.fixture
def long_backoff(monkeypatch):
    """Keep a failed port's backoff from ending during a test, however slowly the test runs."""
    for name in ("_PORT_BACKOFF_S_MIN", "_PORT_BACKOFF_S_MAX"):
        monkeypatch.setattr(f"vaultdb.client._core.sending.nodes.{name}", 3600)


class FakeHttpPool(BlockingConnectionPool):
    """A connection pool that fakes the replies to HTTP requests, and really sends native ones."""

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        return (
            super().send(port, request, write_id, timeout_s) if port.cluster else NodeReply(KeyState(OVER_HTTP, 1), 1)
        )


class AsyncFakeHttpPool(AsyncConnectionPool):
    async def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        return (
            await super().send(port, request, write_id, timeout_s)
            if port.cluster
            else NodeReply(KeyState(OVER_HTTP, 1), 1)
        )


class PortHarness:
    """Sends reads to a node through the blocking or the asynchronous transport."""

    def __init__(self, kind: str) -> None:
        self._loop = asyncio.new_event_loop() if kind == "asynchronous" else None
        self.transport: Any = AsyncFakeHttpPool() if self._loop else FakeHttpPool()
        self._ports = PortSelector(clock.boot_ns)

    def get(self, node: NodeEndpoint) -> bytes:
        steps = self._ports.send(node, Get("k"), None, 30)
        if self._loop is None:
            return value(run(steps, self.transport))

        async def main() -> bytes:
            found = value(await run_async(steps, self.transport))
            await asyncio.sleep(0.001)  # Let the background task open a connection.
            return found

        return self._loop.run_until_complete(main())

    def close(self) -> None:
        closing = self.transport.close()
        if self._loop is not None:
            self._loop.run_until_complete(closing)
            self._loop.close()


@pytest.fixture(params=["blocking", "asynchronous"])
def harness(request: pytest.FixtureRequest) -> Any:
    found = PortHarness(request.param)
    yield found
    found.close()


def test_an_unresponsive_port_does_not_delay_calls(harness: PortHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The port never replies, as if it were behind a firewall. Planted bug: the first call opens the connection itself,
    and waits forever.
    """
    for module in (async_connections, blocking_connections):
        monkeypatch.setattr(module, "CONNECT_TIMEOUT_S", 1_000_000.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        node = NodeEndpoint("127.0.0.1", 1, 0)
        node.native = NodePort(node, listener.getsockname()[1], "c1")
        assert [harness.get(node) for _ in range(10)] == [OVER_HTTP] * 10


def test_each_event_loop_has_connections_of_its_own() -> None:
    """Planted bug: a call in one loop discards the other loop's pending connection, so every call opens a new one."""
    ports, transport = PortSelector(clock.boot_ns), AsyncFakeHttpPool()
    loops = [asyncio.new_event_loop() for _ in range(2)]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        node = NodeEndpoint("127.0.0.1", 1, 0)
        node.native = NodePort(node, listener.getsockname()[1], "c1")
        for loop in 5 * loops:
            loop.run_until_complete(run_async(ports.send(node, Get("k"), None, 30), transport))
        assert [len(asyncio.all_tasks(loop)) for loop in loops] == [1, 1]
        for loop in loops:
            (opening,) = asyncio.all_tasks(loop)
            loop.run_until_complete(transport.close())
            assert opening.cancelling()
            loop.run_until_complete(asyncio.wait([opening]))
            loop.close()


def test_the_client_switches_to_the_native_port_and_back(harness: PortHarness) -> None:
    with NativeNode(echo) as server:
        node = server.node()
        assert harness.get(node) == OVER_HTTP
        wait_until(lambda: harness.get(node) == b"k", "the native port answers")
        accepted = server.accepted
        assert {harness.get(node) for _ in range(20)} == {b"k"}
        assert server.accepted == accepted, "a connection is kept"
    server.hang_up()
    with contextlib.suppress(Unknown):  # The call may still use the closed connection.
        harness.get(node)
    wait_until(lambda: harness.get(node) == OVER_HTTP, "HTTP answers again")


@pytest.mark.parametrize(
    ("script", "cluster"), [(echo, "c2"), (lambda _: b"-ERR unknown command 'VAULT.GET'\r\n", "c1")]
)
@pytest.mark.usefixtures("long_backoff")
def test_another_cluster_and_an_older_release_are_asked_over_http(
    harness: PortHarness, script: Any, cluster: str
) -> None:
    with NativeNode(script, cluster) as server:
        node = server.node()
        for _ in range(10):
            assert harness.get(node) == OVER_HTTP
            wait_until(lambda: server.accepted > 0, "the native port was tried")
        assert len(server.requests) <= 1, "it is not asked again for a while"


def test_a_failing_port_is_retried_with_backoff() -> None:
    port, tried = NodePort(NodeEndpoint("host", 1, 0), 2, "c1"), []
    for second in range(200):
        if not port.is_backing_off(lambda now_ns=second * NS_PER_S: now_ns):  # type: ignore[misc]
            port.failed(second * NS_PER_S)
            tried.append(second)
    assert tried == [0, 1, 3, 7, 15, 31, 63, 123, 183]
    port.opened()
    assert not port.is_backing_off(lambda: 184 * NS_PER_S)


def test_a_scan_continues_on_the_port_where_it_began() -> None:
    """A cursor is valid only on the port that issued it."""
    node, ports = NodeEndpoint("host", 1, 0), PortSelector(lambda: 0)
    node.native = NodePort(node, 2, "c1")

    def port_for(request: Request) -> NodePort:
        return next(ports.send(node, request, None, 30)).port  # type: ignore[union-attr]

    page = ScanPage(KeyRange(""))
    assert port_for(page) is node.native
    assert port_for(page._replace(cursor="1")) is node.http
    node.native.failed(0)
    assert port_for(page) is node.native, "it may still have a good connection"
    assert port_for(page._replace(cursor="native:1")) is node.native
    assert port_for(ListMembers()) is node.http


def test_a_watch_does_not_wait_for_the_native_port() -> None:
    """A watch needs its own connection, so it uses the native port only if that port was reached recently."""
    node, ports, watch = NodeEndpoint("host", 1, 0), PortSelector(lambda: 0), WatchRequest(KeyRange(""))
    node.native = NodePort(node, 2, "c1")
    assert next(ports.send(node, watch, None, 30)).port is node.http  # type: ignore[union-attr]
    node.native.opened()
    assert next(ports.send(node, watch, None, 30)).port is node.native  # type: ignore[union-attr]


def test_a_watch_goes_over_http_to_a_node_that_does_not_know_authors() -> None:
    node = NodeEndpoint("host", 1, 0)
    node.native = NodePort(node, 2, "c1")
    node.native.opened()
    steps = PortSelector(lambda: 0).send(node, WatchRequest(KeyRange("")), None, 30)
    next(steps)
    assert steps.throw(BadRequest("'AUTHORS' is no option")).port is node.http  # type: ignore[union-attr]
    assert not node.native.is_backing_off(lambda: 0), "other requests still go to the native port"


def test_native_ports_are_discovered_from_the_cluster() -> None:
    """The client keeps its own host name for each node. If it cannot match an address to a member, it uses HTTP."""
    members = [
        MemberAddress("10.0.0.1", 11000, 13000),
        MemberAddress("10.0.0.2", 11000, 13000),
        MemberAddress("10.0.0.2", 11001, 13001),
    ]
    addresses = [("10.0.0.1", 11000), ("other.example", 11000), ("10.0.0.2", 11001), ("10.0.0.1", 80)]
    nodes = NodeSelector(addresses, random.Random(1))
    nodes.update(MemberList("c1", members[1], members))
    assert [node.native and node.native.number for node in nodes.all] == [13000, 13000, 13001, None]
    nodes.update(MemberList("", None, members))
    assert {node.native for node in nodes.all} == {None}


@pytest.mark.parametrize("kind", ["blocking", "asynchronous"])
def test_good_connections_are_used_while_no_other_can_be_opened(kind: str) -> None:
    """Catches: after a node refused one additional connection, all calls to it went over HTTP."""
    harness = PortHarness(kind)
    with NativeNode(echo) as server:
        node = server.node()
        wait_until(lambda: harness.get(node) == b"k", "a native connection")
        assert node.native is not None
        node.native.failed(clock.boot_ns())
        assert harness.get(node) == b"k"


@pytest.mark.parametrize("kind", ["blocking", "asynchronous"])
@pytest.mark.usefixtures("long_backoff")
def test_a_port_backs_off_after_any_kind_of_connection_refusal(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches: if a node was too busy for the handshake, every call tried to open another connection."""
    tried = []

    def refuse(*_: object) -> None:
        tried.append(1)
        raise Busy("too many questions")

    async def refuse_later(*_: object) -> None:
        refuse()

    harness = PortHarness(kind)
    monkeypatch.setattr(harness.transport, "_connect", refuse if kind == "blocking" else refuse_later)
    with NativeNode(echo) as server:
        node = server.node()
        native = node.native
        assert native is not None
        wait_until(lambda: harness.get(node) == OVER_HTTP and native.is_backing_off(clock.boot_ns), "the port rests")
        assert harness.get(node) == OVER_HTTP
    assert len(tried) == 1


@pytest.mark.parametrize("ends", [False, True])
def test_a_watch_over_http_reports_discarded_changes(ends: bool) -> None:
    """This also holds if the whole response arrives before the client reads it. Catches: such a response was mistaken
    for a refusal.
    """
    wire = wire_of(NodeEndpoint("127.0.0.1", 1, 0).http, NO_TOKEN)
    wire.encoded(WatchRequest(KeyRange(prefix="k"), 3), None)
    event = b'id: -1\nevent: compacted\ndata: {"oldest_revision": 9, "reason": "discarded"}\n\n'
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
    wire.feed(head + b"%x\r\n%b\r\n" % (len(event), event) + b"0\r\n\r\n" * ends)
    assert wire.is_watching()
    with pytest.raises(Compacted):
        wire.events()
