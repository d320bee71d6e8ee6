"""Host names with a trailing dot, such as `vault.prod.svc.cluster.local.`. The dot disables DNS search domains."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from vaultdb.client._core.requests import MemberAddress, MemberList
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodeSelector, addresses_of
from vaultdb.client._transport.async_connections import AsyncConnectionPool
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.cluster.provisioning.authority import CertificateAuthority
from vaultdb.net import tls
from vaultdb.net.tls import Trust

NAME = "vault.example"


@pytest.fixture
def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """The port of a TLS server that has a certificate for NAME."""
    CertificateAuthority.create(tmp_path / "ca.crt", "tests").issue(tmp_path / "n.crt", tmp_path / "n.key", "n", [NAME])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "n.crt", tmp_path / "n.key")
    found = socket.getaddrinfo

    def resolve(host: Any, *rest: Any, **kwargs: Any) -> Any:
        return found("127.0.0.1" if host in (NAME, f"{NAME}.") else host, *rest, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)

    def serve() -> None:
        while True:
            try:
                context.wrap_socket(listener.accept()[0], server_side=True).close()
            except ssl.SSLError:
                continue
            except OSError:
                return

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)


def test_tls_works_with_a_trailing_dot_in_the_host_name(port: int, tmp_path: Path) -> None:
    """Catches: the address was rejected; the name did not match the certificate, which has no trailing dot."""
    trust = Trust(f"{tmp_path}/ca.crt")
    ((host, number),) = addresses_of(f"https://{NAME}.:{port}")
    node = NodeEndpoint(host, number, 0)
    BlockingConnectionPool(trust)._connect(node.http, 30).close()

    async def connect() -> None:
        connections = AsyncConnectionPool(trust)
        (await connections._connect(node.http, asyncio.get_running_loop().time() + 30)).close()

    asyncio.run(connect())
    administration = tls.connection(host, number, trust, 30)
    administration.connect()
    administration.close()


def test_members_are_known_without_the_dot() -> None:
    nodes = NodeSelector(addresses_of(f"{NAME}.,other.example."), Random(1))
    member = MemberAddress(NAME, 11000, 13000)
    nodes.update(MemberList("c1", member, [member, MemberAddress("other.example", 11000, 13001)]))
    assert nodes.choose(0).name == f"{NAME}:11000"
    assert [node.native and node.native.number for node in nodes.all] == [13000, 13001]
    assert nodes.all[0].dns_name == f"{NAME}."
