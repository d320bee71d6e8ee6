"""The results of `usage` and `disk_usage`, which report what takes up space, and the logic of those calls. This module
does no I/O.
"""

from __future__ import annotations

from base64 import b64decode
from dataclasses import dataclass, fields
from typing import Any, Literal

from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import HistoryRequest, Read, integer_of, read_of, text_of
from vaultdb.client._core.steps import Steps

Accuracy = Literal["exact", "estimate", "at_least"]
"""How accurate a count or size is. With "at_least" it is a lower bound, because the node is still sampling its keys."""


@dataclass(frozen=True, slots=True)
class UsageEntry:
    """The space used by a single key, or by a folder: the keys that are equal up to the next separator. `name` is the
    whole key, or the folder's whole prefix.
    """

    name: str
    folder: bool
    keys: int
    bytes: int
    accuracy: Accuracy


@dataclass(frozen=True, slots=True)
class Usage:
    """The number of keys under a prefix, and the total size of their names and values. `entries` are the largest
    folders and keys directly below the prefix.
    """

    prefix: str
    revision: int
    keys: int
    bytes: int
    accuracy: Accuracy
    entries: list[UsageEntry]


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """The disk usage of one node. `data_bytes`, `history_bytes` and `retained_bytes` are the sizes of the parts of its
    database before compression. The other sizes are measured on the disk.
    """

    node: str
    data_bytes: int
    data_accuracy: Accuracy
    history_bytes: int
    retained_bytes: int
    database_bytes: int
    log_bytes: int
    snapshot_bytes: int
    free_bytes: int
    reserve_bytes: int


def read_usage(calls: ClientCalls[Any], prefix: str, separator: str, limit: int, read: Read | None) -> Steps[Usage]:
    prefix, separator = text_of("the prefix", prefix), text_of("the separator", separator)
    limit = integer_of("limit must be a positive integer", limit, least=1)
    query: dict[str, str | int] = {"prefix": prefix, "separator": separator, "limit": limit}
    level = calls.executor.level(calls.read_level if read is None else read_of(read))
    found: Any = (yield from calls.read(HistoryRequest("/usage", query, level))).result
    entries = [
        UsageEntry(_name_of(row), row["folder"], row["keys"], row["bytes"], row["accuracy"]) for row in found["entries"]
    ]
    return Usage(found["prefix"], found["revision"], found["keys"], found["bytes"], found["accuracy"], entries)


def read_disk_usage(calls: ClientCalls[Any]) -> Steps[DiskUsage]:
    found: Any = (yield from calls.read(HistoryRequest("/disk", {}))).result
    return DiskUsage(*(found[field.name] for field in fields(DiskUsage)))


def _name_of(row: dict[str, Any]) -> str:
    return str(row["name"]) if "name" in row else b64decode(row["name_base64"]).decode(errors="backslashreplace")
