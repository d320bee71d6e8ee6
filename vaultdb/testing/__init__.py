"""Tools to test programs that use VaultDB: an in-memory node, and a real one (docs/developing/testing.md).

    plugin.py          the pytest fixtures
    real_node.py       RealNode, a single-node cluster in a temporary directory
    memory_node.py     MemoryNode, the api of a real node without processes, ports or files
    backends.py        what replaces the consensus and storage processes in a MemoryNode
    authenticator.py   its tokens, and their limits
    flask_bridge.py    connects Flask's test client to it

Everything is imported lazily, because pytest imports this package in every run where VaultDB is installed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.testing.memory_node import MemoryNode
    from vaultdb.testing.real_node import RealNode

__all__ = ["MemoryNode", "RealNode"]


def __getattr__(name: str) -> Any:
    if name == "MemoryNode":
        from vaultdb.testing.memory_node import MemoryNode

        return MemoryNode
    if name == "RealNode":
        from vaultdb.testing.real_node import RealNode

        return RealNode
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
