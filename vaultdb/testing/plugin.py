"""Fixtures for pytest, which loads this plugin automatically where VaultDB is installed
(docs/developing/testing.md).

PYTEST_DONT_REWRITE: this marker prevents a warning if the module is named in `pytest_plugins` after it was imported.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from vaultdb import Client
    from vaultdb.testing import MemoryNode, RealNode


def _as_default(address: str, monkeypatch: pytest.MonkeyPatch) -> AbstractContextManager[None]:
    """Make all clients without an address use this node, including those that exist already."""
    from vaultdb.client import base, environment

    monkeypatch.setenv(environment.NODES_VARIABLE, address)
    monkeypatch.delenv(environment.CACERT_VARIABLE, raising=False)
    return base.redirect_default_clients(address)


@pytest.fixture
def vault_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryNode]:
    """A new in-memory node. During the test, `Client()` without arguments connects to it."""
    from vaultdb.testing import MemoryNode

    with MemoryNode() as node, _as_default(node.address, monkeypatch):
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

    vault_real_node.reset()
    with _as_default(vault_real_node.address, monkeypatch), Client(vault_real_node.address) as client:
        yield client
