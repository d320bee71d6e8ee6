"""The Redis port of a real api process: normal service, a port that is already in use, and shutdown."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator

import pytest

from bench.harness.ports import free_ports
from tests.api.node import LoopNode
from tests.api.resp.client import connections_of
from tests.api.resp.wire import Wire, encoded
from tests.api.server import ApiServer
from tests.processes import wait_until
from vaultdb.api.resp.server import RedisServer
from vaultdb.errors import ExitCode, Unknown

pytestmark = pytest.mark.system


@pytest.fixture
def own() -> Iterator[ApiServer]:
    """A separate api process for each test, so that the test may stop it."""
    server = ApiServer()
    try:
        yield server.wait_until_up()
    finally:
        server.close()


def test_resp_and_http_share_the_same_keys(own: ApiServer) -> None:
    wire = Wire(own.native_port)
    assert wire.ask("SET", "price", "100.50") == b"OK"
    assert own.request("GET", "/key/price").json == {"price": "100.50"}
    own.request("PUT", "/key/price?ttl_ms=60000", body=b"101")
    assert wire.ask_all([("GET", "price"), ("TTL", "price")]) == [b"101", 60]
    figures = own.request("GET", "/status").json["api"]["redis"]
    assert figures.pop("requests_total") == {"done": 3, "rejected": 0, "unknown": 0, "failed": 0, "refused": 0}
    assert figures.items() >= {"port": own.native_port, "fault": None, "connections": 1, "commands_total": 3}.items()
    wire.close()


@pytest.mark.long
def test_http_is_served_even_if_the_resp_port_is_in_use() -> None:
    """Promise: such a node starts and reports the problem, because older configurations name a native port that was
    never opened. Once the port is free, it is served.
    """
    with socket.create_server(("127.0.0.1", 0)) as holder:
        server = ApiServer(native_port=holder.getsockname()[1])
        try:
            server.wait_until_up()
            fault = server.request("GET", "/status").json["api"]["redis"]["fault"]
            assert fault == f"cannot listen on redis://127.0.0.1:{server.native_port}: Address already in use"
            assert server.log().count(fault) == 1
            holder.close()
            wait_until(
                lambda: server.request("GET", "/status").json["api"]["redis"]["fault"] is None, "the port is served"
            )
            assert Wire(server.native_port).ask("PING") == b"PONG"
        finally:
            server.close()


def test_a_stop_answers_what_was_sent_and_ends_idle_connections(own: ApiServer) -> None:
    idle, writer = Wire(own.native_port), Wire(own.native_port)
    assert idle.ask("PING") == b"PONG"
    own.backends.failure = Unknown("silence")
    writer.socket.sendall(encoded("SET", "k", "v") + encoded("PING"))
    wait_until(lambda: own.request("GET", "/status").json["api"]["operations"] > 0, "the write is in progress")
    assert own.stop() == ExitCode.CLEAN
    assert str(writer.receive()).startswith("-UNKNOWN the request timed out; the write may have happened")
    assert writer.receive() == b"PONG"
    for wire in (idle, writer):
        with pytest.raises(ConnectionError):
            wire.receive()


def test_garbage_ends_one_connection_only(own: ApiServer) -> None:
    good = Wire(own.native_port)
    for garbage in (b"\x16\x03\x01\x02\x00\x01\x00\r\n", b"*1000000000\r\n", b"*1\r\n$-7\r\n", b"%5\r\n\0\n" * 1_000):
        bad = Wire(own.native_port)
        bad.socket.sendall(garbage)
        bad.close()
        assert good.ask("PING") == b"PONG"
    assert own.child.poll() is None
    assert "Traceback" not in own.log()


def test_a_client_that_is_gone_is_noticed_as_soon_as_by_redis() -> None:
    """Catches: TCP keepalive probes began only after two hours, long after firewalls drop an idle connection."""

    async def run() -> None:
        connections = connections_of(LoopNode())
        connections.identity = connections.identity._replace(port=free_ports(1))
        server = RedisServer(connections, ["127.0.0.1"], None)
        await server.open()
        _, writer = await asyncio.open_connection("127.0.0.1", connections.identity.port)
        while not connections.open:
            await asyncio.sleep(0)
        (connection,) = connections.open
        client = connection.transport.get_extra_info("socket")
        options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        assert [client.getsockopt(socket.IPPROTO_TCP, option) for option in options] == [300, 100, 3]
        assert client.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        writer.close()
        await server.close()

    asyncio.run(run())
