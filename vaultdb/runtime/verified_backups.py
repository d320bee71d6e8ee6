"""Records which backups in `backup.target_dir` have been verified.

A command that has read every key of a backup records it here. The nodes on the same machine report the time of the
newest one in their status.
"""

from __future__ import annotations

import json
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

RECORD_NAME = "verified.json"


class NewestBackup(NamedTuple):
    created_ms: int
    """When the backup was created, or 0 if no verified backup is known."""
    fault: str | None = None
    """The reason why the directory cannot be read, or None."""


def record_verified(directory: Path, created: str) -> None:
    """Record that the backup in `directory`, created at the ISO 8601 time `created`, is intact. Raises OSError."""
    path = directory.parent / RECORD_NAME
    temporary = path.with_suffix(".new")
    temporary.write_text(json.dumps({**_verified(directory.parent), directory.name: created}), encoding="utf-8")
    temporary.chmod(0o644)  # the node may run as another user
    temporary.replace(path)


def newest(target_dir: Path) -> NewestBackup | None:
    """Return the newest verified backup that still exists, or None if this machine has no such directory."""
    try:
        verified = _verified(target_dir)
        if not verified and not target_dir.is_dir():
            return None
    except OSError as error:
        return NewestBackup(0, error.strerror or str(error))
    return NewestBackup(max(map(_parse_ms, verified.values()), default=0))


def _verified(target_dir: Path) -> dict[str, str]:
    """Return the creation time of each verified backup that still exists, by its name. Raises OSError."""
    try:
        record = json.loads((target_dir / RECORD_NAME).read_bytes())
        return {
            name: created for name, created in record.items() if (target_dir / name).exists() and _parse_ms(created)
        }
    except (FileNotFoundError, NotADirectoryError, ValueError, TypeError, AttributeError):
        return {}


def _parse_ms(created: str) -> int:
    return int(1000 * datetime.fromisoformat(created).timestamp())
