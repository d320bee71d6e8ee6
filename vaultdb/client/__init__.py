"""The client library: `Client` and `AsyncClient`, and the types that they use (docs/developing/client.md).

    blocking.py, asynchronous.py   the two clients; base.py has what they share
    values.py, codecs.py           results, and the conversion of values to bytes
    expressions.py, batches.py     transactions and explicit batches
    transactions.py                what the function of `transact` reads and writes with
    locks.py, mirrors.py           leases, locks, and local copies of a range
    feeds.py                       background writes of the latest value of each key
    consumers.py                   the consumers of tapes, and trimming
    changes.py                     the iterators over the changes of a range, and their export as CSV
    usage.py                       what takes up space
    environment.py, times.py       default addresses, and the parsing of times
    admin.py                       ClusterAdmin: members, tokens and backups
    node_http.py, http.py          plain HTTP requests to one node, blocking and asynchronous
    _failover.py                   sends such requests to one node after another
    _unclosed.py                   reuses and closes the sessions of clients that are not closed

A call passes through three private packages: `_batching` combines it with concurrent calls, `_core` chooses a node and
retries, and `_transport` sends the bytes.

The public names are imported on first use, so that a command that needs only `admin` starts quickly.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.client._core.requests import Bounded, Comparison, Duration, Operation, Read
    from vaultdb.client._core.revisions.history import Moment
    from vaultdb.client.asynchronous import AsyncClient, AsyncHistoricalView, AsyncScanIterator, AsyncWatchIterator
    from vaultdb.client.batches import BatchBuilder, PendingResult
    from vaultdb.client.blocking import Client, HistoricalView, ScanIterator, WatchIterator
    from vaultdb.client.changes import AsyncChangeIterator, ChangeIterator, TextFile
    from vaultdb.client.codecs import BYTES, DECIMAL, DECIMAL_JSON, JSON, MSGPACK, TEXT, Codec, model_codec
    from vaultdb.client.consumers import AsyncConsumer, BaseConsumer, Consumer, Through
    from vaultdb.client.environment import CertFiles, FilePath
    from vaultdb.client.expressions import Key, Operand
    from vaultdb.client.feeds import AsyncFeed, Feed
    from vaultdb.client.locks import Lease, Lock, OnLost
    from vaultdb.client.mirrors import AsyncMirror, Mirror
    from vaultdb.client.transactions import AsyncEntries, AsyncTransaction, Transaction
    from vaultdb.client.usage import DiskUsage, Usage, UsageEntry
    from vaultdb.client.values import (
        Change,
        ConsumerStatus,
        Difference,
        Entry,
        Event,
        ExistingEntry,
        History,
        Outcome,
        Purge,
        RetentionRule,
        RevertPreview,
        Snapshot,
        TapeEntry,
        Version,
    )

__all__ = [
    "BYTES",
    "DECIMAL",
    "DECIMAL_JSON",
    "JSON",
    "MSGPACK",
    "TEXT",
    "AsyncChangeIterator",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncEntries",
    "AsyncFeed",
    "AsyncHistoricalView",
    "AsyncMirror",
    "AsyncScanIterator",
    "AsyncTransaction",
    "AsyncWatchIterator",
    "BaseConsumer",
    "BatchBuilder",
    "Bounded",
    "CertFiles",
    "Change",
    "ChangeIterator",
    "Client",
    "Codec",
    "Comparison",
    "Consumer",
    "ConsumerStatus",
    "Difference",
    "DiskUsage",
    "Duration",
    "Entry",
    "Event",
    "ExistingEntry",
    "Feed",
    "FilePath",
    "HistoricalView",
    "History",
    "Key",
    "Lease",
    "Lock",
    "Mirror",
    "Moment",
    "OnLost",
    "Operand",
    "Operation",
    "Outcome",
    "PendingResult",
    "Purge",
    "Read",
    "RetentionRule",
    "RevertPreview",
    "ScanIterator",
    "Snapshot",
    "TapeEntry",
    "TextFile",
    "Through",
    "Transaction",
    "Usage",
    "UsageEntry",
    "Version",
    "WatchIterator",
    "model_codec",
]

_MODULES = {
    "_core.revisions.history": ("Moment",),
    "_core.requests": ("Bounded", "Comparison", "Duration", "Operation", "Read"),
    "asynchronous": ("AsyncClient", "AsyncHistoricalView", "AsyncScanIterator", "AsyncWatchIterator"),
    "batches": ("BatchBuilder", "PendingResult"),
    "blocking": ("Client", "HistoricalView", "ScanIterator", "WatchIterator"),
    "changes": ("AsyncChangeIterator", "ChangeIterator", "TextFile"),
    "codecs": ("BYTES", "DECIMAL", "DECIMAL_JSON", "JSON", "MSGPACK", "TEXT", "Codec", "model_codec"),
    "consumers": ("AsyncConsumer", "BaseConsumer", "Consumer", "Through"),
    "environment": ("CertFiles", "FilePath"),
    "expressions": ("Key", "Operand"),
    "feeds": ("AsyncFeed", "Feed"),
    "locks": ("Lease", "Lock", "OnLost"),
    "mirrors": ("AsyncMirror", "Mirror"),
    "transactions": ("AsyncEntries", "AsyncTransaction", "Transaction"),
    "usage": ("DiskUsage", "Usage", "UsageEntry"),
    "values": (
        "Change",
        "ConsumerStatus",
        "Difference",
        "Entry",
        "Event",
        "ExistingEntry",
        "History",
        "Outcome",
        "Purge",
        "RetentionRule",
        "RevertPreview",
        "Snapshot",
        "TapeEntry",
        "Version",
    ),
}


def _missing_package_message(package: str | None) -> str:
    """Return the error message for a missing dependency. Users meet it if they run a program next to a checkout with
    the system's Python.
    """
    advice = "install the vaultdb-client wheel, or run `python3 launcher.py` in a checkout and use its .venv/bin/python"
    return f"the VaultDB client needs the package {package}, which is not installed for {sys.executable}: {advice}"


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def _load(name: str) -> Any:
    for module, names in _MODULES.items():
        if name in names:
            try:
                found = globals()[name] = getattr(import_module(f"{__name__}.{module}"), name)
            except ModuleNotFoundError as error:
                if (error.name or __name__).startswith("vaultdb") or error.name in sys.stdlib_module_names:
                    raise
                raise ModuleNotFoundError(_missing_package_message(error.name), name=error.name) from None
            return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


if not TYPE_CHECKING:  # A type checker that saw this would accept any misspelt name.
    __getattr__ = _load
