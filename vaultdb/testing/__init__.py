"""Tools to test programs that use VaultDB: an in-memory node, and a real one (docs/developing/testing.md).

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
