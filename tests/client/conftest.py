"""Fixtures for the client tests, including one real node that they all share."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from typing import Any

import hiredis
import pytest

from bench.harness.cluster import LocalCluster
from tests.client.sync_adapter import SyncAdapter
from tests.client.transports import AsyncNativeOnlyPool, NativeOnlyPool, know_no_ports, know_ports, use_transport
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client._core.sending import executor
from vaultdb.client._transport import native_format
from vaultdb.testing import MemoryNode

HISTORY_REVISIONS = 10
TICK_S = 0.05


@pytest.fixture(autouse=True)
def _commands_have_no_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    """hiredis crashes if Ctrl-C arrives while it formats a number."""

    def pack_command(words: Any) -> Any:
        assert all(isinstance(word, str | bytes) for word in words), words
        return hiredis.pack_command(words)

    monkeypatch.setattr(native_format, "pack_command", pack_command)


@pytest.fixture(scope="package")
def node() -> Iterator[LocalCluster]:
    """A real node that keeps few revisions, so that tests soon reach compacted ones."""
    with PatientCluster(1, settings={"storage.history_revisions": str(HISTORY_REVISIONS)}) as running:
        yield running


@pytest.fixture
def address(node: LocalCluster) -> str:
    """The address of the real node, after all its keys have been deleted."""
    found = f"127.0.0.1:{node.base_port}"
    with Client(found) as client:
        client.delete_range(everything=True)
    return found


@pytest.fixture
def in_memory_address() -> Iterator[str]:
    """The address of an in-memory node whose clock advances in real time."""
    stopping = threading.Event()

    def run(node: MemoryNode) -> None:
        while not stopping.wait(TICK_S):
            node.advance(TICK_S)

    with MemoryNode(history_revisions=HISTORY_REVISIONS) as node:
        clock = threading.Thread(target=run, args=(node,))
        clock.start()
        yield node.address
        stopping.set()
        clock.join()


@pytest.fixture(
    params=[f"{kind}-{way}" for kind in ("blocking", "asynchronous") for way in ("http", "native", "memory")]
)
def client(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A Client, or an AsyncClient wrapped in a SyncAdapter. Each is tested in three setups that must behave alike: a
    real node over HTTP only, a real node over the native (Redis protocol) port wherever possible, and an in-memory
    node.
    """
    yield from connect(request, monkeypatch)


def connect(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Implement a `client` fixture."""
    # On a busy machine, a short attempt would time out, and the client would then switch to the other port.
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MIN", PATIENCE_S)
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MAX", PATIENCE_S)
    kind, way = request.param.split("-")
    address = request.getfixturevalue("in_memory_address" if way == "memory" else "address")
    set_ports = know_ports if way == "native" else know_no_ports
    if kind == "blocking":
        with Client(address) as blocking:
            set_ports(blocking)
            if way == "native":
                use_transport(blocking, NativeOnlyPool(blocking._transport._trust, blocking._transport._login))
            yield blocking
        return
    loop = asyncio.new_event_loop()
    client = AsyncClient(address)
    set_ports(client)
    if way == "native":
        use_transport(client, AsyncNativeOnlyPool(client._transport._trust, client._transport._login))
    driven = SyncAdapter(client, loop)
    yield driven
    driven.close()
    loop.close()


@pytest.fixture
def memory_node() -> Iterator[MemoryNode]:
    with MemoryNode() as node:
        yield node


@pytest.fixture(params=["blocking", "asynchronous"])
def any_client(request: pytest.FixtureRequest, memory_node: MemoryNode) -> Iterator[Any]:
    """A client for `memory_node`: either a Client, or an AsyncClient wrapped in a SyncAdapter."""
    if request.param == "blocking":
        with Client(memory_node.address) as client:
            yield client
    else:
        with (
            contextlib.closing(asyncio.new_event_loop()) as loop,
            SyncAdapter(AsyncClient(memory_node.address), loop) as driven,
        ):
            yield driven
