"""A stopping server answers every request that its clients have sent, instead of breaking their connections."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from tests.api.conversation import statuses
from tests.api.server import rest_of
from tests.certificates import made_certificates
from tests.processes import PATIENCE_S
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.transport.listeners import Listeners
from vaultdb.config import ApiSettings, SecuritySettings
from vaultdb.net import tls_listener
from vaultdb.net.certificates import ServerCertificates
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import monotonic_ns

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
LONG_MS = 600_000


@pytest.fixture(autouse=True)
def _long_grace_periods(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_listener, "_SHUTDOWN_GRACE_S", PATIENCE_S)
    monkeypatch.setattr("vaultdb.api.http.server.state.SHUTDOWN_GRACE_MS", int(1_000 * PATIENCE_S))


def connected(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)


def answers_of(
    scenario: Callable[[int, Callable[[], Coroutine[Any, Any, None]]], Coroutine[Any, Any, bytes]],
    certificates: ServerCertificates | None = None,
) -> bytes:
    """Run `scenario` with the port of a new server and a function that stops it, and return its result."""

    async def serve() -> bytes:
        ok = HttpResponse(200, [(b"content-length", b"2")], b"ok")
        settings = ApiSettings(connections_max=100, body_timeout_ms=LONG_MS, idle_timeout_ms=LONG_MS)
        connections = HttpConnections(lambda _: ok, settings, ApiCounters())
        listeners = Listeners(connections, certificates, bytes)
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        await listeners.open([listener])

        async def stop() -> None:
            """Stop the server in the same way as api/process.py."""
            await listeners.close()
            connections.begin_shutdown()
            await listeners.abort_handshakes()
            while connections.open:
                connections.sweep(monotonic_ns())
                await asyncio.sleep(0.01)
            await connections.wait_closed()

        return await scenario(listener.getsockname()[1], stop)

    return asyncio.run(serve())


def test_a_request_on_a_connection_not_yet_accepted_is_answered() -> None:
    """Planted bug: the listener is closed, so the kernel resets the connections in its backlog."""

    async def scenario(port: int, stop: Callable[[], Coroutine[Any, Any, None]]) -> bytes:
        with connected(port) as client:
            client.sendall(GET)
            await stop()
            return await asyncio.to_thread(rest_of, client)

    answer = answers_of(scenario)
    assert statuses(answer) == [200]
    assert b"connection: close" in answer


def test_a_request_on_an_idle_connection_during_shutdown_is_answered() -> None:
    """Planted bug: idle connections are closed immediately. Pipelined requests are answered too, and only the last
    response closes the connection.
    """

    async def scenario(port: int, stop: Callable[[], Coroutine[Any, Any, None]]) -> bytes:
        with connected(port) as client:
            client.sendall(GET)
            first = await asyncio.to_thread(client.recv, 65536)
            assert statuses(first) == [200]
            assert b"connection: close" not in first
            client.sendall(GET + GET)
            await stop()
            return await asyncio.to_thread(rest_of, client)

    answer = answers_of(scenario)
    assert statuses(answer) == [200, 200]
    assert answer.count(b"connection: close") == 1


def test_a_client_in_its_handshake_during_shutdown_is_answered(tmp_path: Path) -> None:
    """Planted bug: the shutdown waits only for established connections. With TLS 1.3, the client sends its request
    before it can learn that the server will not accept it.
    """
    files: dict[str, Any] = {**made_certificates(tmp_path)}
    security = SecuritySettings(**files)

    def ask(client: socket.socket) -> bytes:
        with Trust(security.ca_file).context().wrap_socket(client, server_hostname="127.0.0.1") as spoken:
            spoken.sendall(GET)
            return rest_of(spoken)

    async def scenario(port: int, stop: Callable[[], Coroutine[Any, Any, None]]) -> bytes:
        with connected(port) as client:
            stopping = asyncio.create_task(stop())
            await asyncio.sleep(0.05)
            answer = await asyncio.to_thread(ask, client)
            await stopping
            return answer

    assert statuses(answers_of(scenario, ServerCertificates(security, "node0"))) == [200]
