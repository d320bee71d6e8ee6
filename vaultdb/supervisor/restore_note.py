"""The origin of restored data: a note that the command leaves beside it, for the log of the node that has it."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

import psutil

from vaultdb.runtime import logs

NOTE_NAME = "restored.json"
"""In the node's data directory."""


def render_note(created: str, revision: int) -> str:
    """`created`, `revision`: of what the data was made from."""
    identity = os.environ.get("SUDO_USER") or psutil.Process().username()
    return json.dumps({"identity": identity, "created": created, "revision": revision})


def log_and_remove(node_dir: Path) -> None:
    """Log it, once."""
    path = node_dir / NOTE_NAME
    with contextlib.suppress(OSError, ValueError, TypeError):  # a note that cannot be read keeps no node from starting
        logs.audit_logger().info("data restored", **json.loads(path.read_text()))
        path.unlink()
