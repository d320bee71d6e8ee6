"""Serves Disk: it reports what takes up the space in a node's directory."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.wire import ipc


def disk_usage(node: NodeConfig, engine: Engine, disk_space: DiskSpace) -> dict[str, Any]:
    """Return the response for GET /disk. Raises IoFailed."""
    count = engine.key_count
    seen: set[int] = set()
    return {
        "node": node.name,
        "data_bytes": count.size_bytes,
        "data_accuracy": ipc.EXACT if count.is_exact else ipc.ESTIMATE if count.is_complete else ipc.AT_LEAST,
        "history_bytes": engine.history.extent.bytes,
        "retained_bytes": engine.retention.extent.bytes,
        "database_bytes": _size_bytes(node.database_dir, seen),
        "log_bytes": _size_bytes(node.log_dir, seen),
        "snapshot_bytes": _size_bytes(node.checkpoints_dir, seen) + _size_bytes(node.received_dir, seen),
        "free_bytes": disk_space.free_bytes(),
        "reserve_bytes": disk_space.reserve_bytes,
    }


def _size_bytes(directory: Path, seen: set[int]) -> int:
    """Return the size of the files below `directory`, and add their inodes to `seen`. A checkpoint consists of hard
    links, so files that are in `seen` already are left out.
    """
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):  # the file may have been deleted meanwhile
                found = Path(parent, name).stat()
                if found.st_ino not in seen:
                    seen.add(found.st_ino)
                    total += found.st_size
    return total
