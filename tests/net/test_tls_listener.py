"""The TLS listener limits how long clients may take for their handshake, and how many may be pending."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from tests.certificates import made_certificates, security_in
from tests.processes import PATIENCE_S
from tests.time_slices import expire_after, most_per_iteration
from vaultdb.net import tls_listener
from vaultdb.net.certificates import ServerCertificates
from vaultdb.net.tls import Trust
from vaultdb.net.tls_listener import TlsListener
from vaultdb.runtime import loop_slices


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def certificates(tmp_path: Path) -> ServerCertificates:
    made_certificates(tmp_path)
    return ServerCertificates(security_in(tmp_path), "node0")


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


async def hung_up(connection: socket.socket) -> bool:
    """Wait until the connection is readable, and return whether the other end has closed it."""
    connection.setblocking(False)
    async with asyncio.timeout(PATIENCE_S):
        return await asyncio.get_running_loop().sock_recv(connection, 1) == b""


def test_a_silent_client_is_not_waited_for(
    listener: socket.socket, certificates: ServerCertificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_listener, "_HANDSHAKE_TIMEOUT_S", 0.01)

    async def run() -> None:
        server = TlsListener(listener, certificates, Echo, lambda: b"")
        with socket.create_connection(listener.getsockname()) as silent:
            assert await hung_up(silent)
        await server.shutdown()

    asyncio.run(run())


def test_the_oldest_of_many_silent_connections_is_evicted(
    listener: socket.socket, certificates: ServerCertificates, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: silent connections fill the limit, and keep legitimate clients out."""
    monkeypatch.setattr(tls_listener, "_WAITING_MAX", 2)

    async def run() -> None:
        server = TlsListener(listener, certificates, Echo, lambda: b"")
        address = listener.getsockname()
        silent = [socket.create_connection(address) for _ in range(2)]
        context = Trust(f"{tmp_path}/ca.crt").context()
        async with asyncio.timeout(PATIENCE_S):
            reader, writer = await asyncio.open_connection(*address, ssl=context)
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"hello"
            assert await hung_up(silent[0])
            server.close()
            writer.write(b"still")
            assert await reader.readexactly(5) == b"still", "closing the listener keeps its connections open"
        await server.shutdown()
        assert await hung_up(silent[1])
        writer.close()
        for connection in silent:
            connection.close()

    asyncio.run(run())


def test_the_oldest_of_many_unfinished_handshakes_is_evicted(
    listener: socket.socket, certificates: ServerCertificates, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: only connections that have sent nothing count towards the limit."""
    monkeypatch.setattr(tls_listener, "_WAITING_MAX", 2)
    monkeypatch.setattr(tls_listener, "_HANDSHAKE_TIMEOUT_S", 10 * PATIENCE_S)

    async def run() -> None:
        server = TlsListener(listener, certificates, Echo, lambda: b"")
        address = listener.getsockname()
        stuck = [socket.create_connection(address) for _ in range(2)]
        for connection in stuck:
            connection.sendall(b"\x16\x03\x01")
            await asyncio.sleep(0)
        async with asyncio.timeout(PATIENCE_S):
            _, writer = await asyncio.open_connection(*address, ssl=Trust(f"{tmp_path}/ca.crt").context())
            writer.close()
            assert await hung_up(stuck[0])
        await server.shutdown()
        for connection in stuck:
            connection.close()

    asyncio.run(run())


def test_a_burst_of_handshakes_is_spread_over_iterations(
    listener: socket.socket, certificates: ServerCertificates
) -> None:
    async def run() -> None:
        factory = mock.Mock(side_effect=Echo)
        server = TlsListener(listener, certificates, factory, lambda: b"")
        clients = [socket.create_connection(listener.getsockname()) for _ in range(20)]
        for client in clients:
            client.sendall(b"\x16\x03\x01")
        assert await most_per_iteration(lambda: factory.call_count, len(clients)) == 1
        await server.shutdown()
        for client in clients:
            client.close()

    asyncio.run(run())


def test_a_burst_on_a_busy_node_does_not_evict_its_own_handshakes(
    listener: socket.socket, certificates: ServerCertificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches: clients were accepted faster than their handshakes started, so each one evicted an earlier one."""
    expire_after(monkeypatch, 1)
    monkeypatch.setattr(tls_listener, "_WAITING_MAX", 16)
    monkeypatch.setattr(tls_listener, "_QUEUED_MAX", 2)

    async def run() -> None:
        handshake = mock.AsyncMock(side_effect=lambda _, client, **__: client.close())
        monkeypatch.setattr(asyncio.get_running_loop(), "connect_accepted_socket", handshake)
        server = TlsListener(listener, certificates, Echo, lambda: b"")
        clients = [socket.create_connection(listener.getsockname()) for _ in range(100)]
        for client in clients:
            client.sendall(b"\x16\x03\x01")
        async with asyncio.timeout(PATIENCE_S):
            while handshake.call_count < len(clients):
                await loop_slices.checkpoint("other work")
        await server.shutdown()
        for client in clients:
            client.close()

    asyncio.run(run())


def test_no_handshake_is_made_with_a_client_that_has_given_up(
    listener: socket.socket, certificates: ServerCertificates
) -> None:
    async def run() -> None:
        factory = mock.Mock(side_effect=Echo)
        with socket.create_connection(listener.getsockname()) as client:
            client.sendall(b"\x16\x03\x01")
            client.shutdown(socket.SHUT_WR)
            server = TlsListener(listener, certificates, factory, lambda: b"")
            with contextlib.suppress(ConnectionResetError):
                assert await hung_up(client)
        assert not factory.called
        await server.shutdown()

    asyncio.run(run())
