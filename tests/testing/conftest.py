from __future__ import annotations

from collections.abc import Iterator

import pytest

from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.testing import MemoryNode


@pytest.fixture
def node() -> Iterator[MemoryNode]:
    with MemoryNode() as node:
        yield node


@pytest.fixture
def client(node: MemoryNode) -> Iterator[Client[str]]:
    with Client(node.address, codec=TEXT) as client:
        yield client
