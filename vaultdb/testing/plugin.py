"""Fixtures for pytest, which loads this plugin automatically where VaultDB is installed
(docs/developing/testing.md).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from vaultdb import Client
    from vaultdb.testing import MemoryNode, RealNode

_NODES = "VAULTDB_NODES"


@pytest.fixture
def vault_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryNode]:
    """A new in-memory node. During the test, `Client()` without arguments connects to it."""
    from vaultdb.testing import MemoryNode

    with MemoryNode() as node:
        monkeypatch.setenv(_NODES, node.address)
        yield node


@pytest.fixture
def vault(vault_node: MemoryNode) -> Iterator[Client[bytes]]:
    """A client of `vault_node`."""
    from vaultdb import Client

    with Client(vault_node.address) as client:
        yield client


@pytest.fixture(scope="session")
def vault_real_node() -> Iterator[RealNode]:
    """A real node on free loopback ports, which runs until the end of the session."""
    from vaultdb.testing import RealNode

    with RealNode() as node:
        yield node


@pytest.fixture
def vault_cluster(vault_real_node: RealNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client[bytes]]:
    """A client of `vault_real_node`, which is reset before the test. During the test, `Client()` without arguments
    connects to the same node.
    """
    from vaultdb import Client

    monkeypatch.setenv(_NODES, vault_real_node.address)
    vault_real_node.reset()
    with Client(vault_real_node.address) as client:
        yield client
