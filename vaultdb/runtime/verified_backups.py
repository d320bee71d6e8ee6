"""The record of the verified backups in the directory where backups are kept (`backup.target_dir`).

The commands that read every key of a backup note it there, and the nodes of that machine tell the time of the newest.
"""

from __future__ import annotations

import json
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

RECORD_NAME = "verified.json"


class NewestBackup(NamedTuple):
    created_ms: int
    """0: there is none, or none is known."""
    fault: str | None = None
    """Why the directory cannot be read."""


def record_verified(directory: Path, created: str) -> None:
    """The backup in `directory`, made at that time, is intact. Raises OSError."""
    path = directory.parent / RECORD_NAME
    temporary = path.with_suffix(".new")
    temporary.write_text(json.dumps({**_verified(directory.parent), directory.name: created}), encoding="utf-8")
    temporary.chmod(0o644)  # the node may run as another user
    temporary.replace(path)


def newest(target_dir: Path) -> NewestBackup | None:
    """The newest verified backup that has not been deleted. None if this machine has no such directory."""
    try:
        verified = _verified(target_dir)
        if not verified and not target_dir.is_dir():
            return None
    except OSError as error:
        return NewestBackup(0, error.strerror or str(error))
    return NewestBackup(max(map(_parse_ms, verified.values()), default=0))


def _verified(target_dir: Path) -> dict[str, str]:
    """When each verified backup that is still there was made, by its name. Raises OSError."""
    try:
        record = json.loads((target_dir / RECORD_NAME).read_bytes())
        return {
            name: created for name, created in record.items() if (target_dir / name).is_dir() and _parse_ms(created)
        }
    except (FileNotFoundError, NotADirectoryError, ValueError, TypeError, AttributeError):
        return {}


def _parse_ms(created: str) -> int:
    return int(1000 * datetime.fromisoformat(created).timestamp())
