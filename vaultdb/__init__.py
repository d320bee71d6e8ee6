"""VaultDB: a distributed, strongly consistent key-value store.

ARCHITECTURE.md describes how these packages work together:

    api/                  the process that serves HTTP and the Redis protocol
    consensus/, raft/     the process that replicates the log, and the Raft algorithm
    storage/, kv/         the process that applies the log to RocksDB, and the state machine
    btree/                the tree that holds the elements of Redis collections
    wire/                 the messages and the shared memory between the processes
    supervisor/           starts and restarts the processes of a node
    client/, testing/     the Python client, and nodes for the tests of programs that use it
    cli/, demo/           the command line, and the demo that it runs
    cluster/, health/     run and inspect a cluster, and diagnose its problems
    maintenance/, files/  backup and recovery, and import and export
    config/               the settings
    net/, runtime/        addresses, TLS and tokens; clocks, logs and files
    errors.py             the hierarchy of exceptions
    limits.py             the main limits
    versions.py           the versions of the formats that nodes share
    decimals.py           exact decimal arithmetic
    tls.py, tokens.py     import paths of earlier releases

`Client` and `AsyncClient` are loaded when they are first used: a node has no need of them.

PYTEST_DONT_REWRITE: this package has pytest fixtures, but no assertions for pytest to rewrite.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.client import AsyncClient, Client

__version__ = "0.9.0"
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
