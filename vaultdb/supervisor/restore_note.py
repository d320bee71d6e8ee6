"""A note that a restore leaves in the data directory, so that the node can write the restore to its audit log."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

import psutil

from vaultdb.runtime import logs

NOTE_NAME = "restored.json"
"""The name of the note in the node's data directory."""


def render_note(created: str, revision: int) -> str:
    """Return the text of the note: the current user, and the creation time and revision of the restored data."""
    identity = os.environ.get("SUDO_USER") or psutil.Process().username()
    return json.dumps({"identity": identity, "created": created, "revision": revision})


def log_and_remove(node_dir: Path) -> None:
    """Write the note in `node_dir`, if there is one, to the audit log, and delete it."""
    path = node_dir / NOTE_NAME
    with contextlib.suppress(OSError, ValueError, TypeError):  # an unreadable note must not prevent the start
        logs.audit_logger().info("data restored", **json.loads(path.read_text()))
        path.unlink()
