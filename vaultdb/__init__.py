"""VaultDB: a distributed, strongly consistent key-value store.

`Client` and `AsyncClient` are loaded when they are first used: a node has no need of them.

PYTEST_DONT_REWRITE: this package has pytest fixtures, but no assertions for pytest to rewrite.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.client import AsyncClient, Client

__version__ = "0.6.0"
__all__ = ["AsyncClient", "Client", "__version__"]


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def _load(name: str) -> Any:
    if name in ("AsyncClient", "Client"):
        from vaultdb import client

        return getattr(client, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


if not TYPE_CHECKING:  # A type checker that saw this would accept any misspelt name.
    __getattr__ = _load
