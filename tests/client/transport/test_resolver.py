"""A DNS server that does not answer neither extends a call nor keeps it from a known node."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client.admin import ClusterAdmin
from vaultdb.errors import Unavailable

pytestmark = pytest.mark.system


class NameServer:
    """Resolves one name to the loopback address. While it is silent, lookups wait until the test has ended."""

    def __init__(self, port: int) -> None:
        self.name = f"{uuid.uuid4().hex}.test"
        self.address = f"{self.name}:{port}"
        self.is_silent, self.errno, self.waiting = False, 0, 0
        self.has_ended = threading.Event()
        self._look_up = socket.getaddrinfo

    def look_up(self, host: str, *rest: Any, **options: Any) -> Any:
        if host == self.name and self.is_silent:
            self.waiting += 1
            self.has_ended.wait(PATIENCE_S)
            self.waiting -= 1
        if host == self.name and self.errno:
            raise socket.gaierror(self.errno, "the lookup failed")
        return self._look_up("127.0.0.1" if host == self.name else host, *rest, **options)


@pytest.fixture
def dns(node: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer(node.base_port)
    monkeypatch.setattr(socket, "getaddrinfo", server.look_up)
    yield server
    server.has_ended.set()


def read(kind: Any, address: str, timeout_s: float = PATIENCE_S) -> None:
    async def read_async() -> None:
        async with AsyncClient(address, timeout_s=timeout_s) as client:
            await client.get("k")

    if kind is Client:
        Client(address, timeout_s=timeout_s).get("k")
    else:
        asyncio.run(read_async())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_call_ends_while_its_lookup_still_waits(dns: NameServer, kind: Any) -> None:
    dns.is_silent = True
    for _ in range(3):
        with pytest.raises(Unavailable):
            read(kind, dns.address, 0.2)
    assert dns.waiting == 1


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_the_last_known_address_is_used_meanwhile(dns: NameServer, kind: Any) -> None:
    read(kind, dns.address)
    dns.errno = socket.EAI_AGAIN
    read(kind, dns.address)
    dns.is_silent = True
    read(kind, dns.address)


def test_an_administrative_call_ends_while_its_lookup_still_waits(dns: NameServer) -> None:
    dns.is_silent = True
    with pytest.raises(Unavailable):
        ClusterAdmin([(dns.name, 1)], timeout_s=0.2).members()
    assert dns.waiting == 1


def test_the_address_of_a_deleted_name_is_forgotten(dns: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vaultdb.client._transport.resolver._SHARE", 1_000)
    read(Client, dns.address)
    dns.errno = socket.EAI_NONAME
    with pytest.raises(Unavailable):
        read(Client, dns.address, 0.2)


def test_a_forked_child_does_not_wait_for_the_lookup_of_its_parent(dns: NameServer) -> None:
    dns.is_silent = True
    with pytest.raises(Unavailable):
        read(Client, dns.address, 0.2)
    if (child := os.fork()) == 0:
        status, dns.is_silent = 1, False
        try:
            read(Client, dns.address)
            status = 0
        finally:
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
