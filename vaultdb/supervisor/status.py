"""Reads and atomically writes JSON status files, such as the one in which a supervisor describes its processes."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path
from typing import Any


def write(path: Path, record: dict[str, Any]) -> None:
    """Replace the file atomically. On failure the old record stays, which is acceptable since it is only
    informational.
    """
    temporary = path.with_suffix(".new")
    with contextlib.suppress(OSError):
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with open(fd, "w", encoding="utf-8") as file:
            file.write(json.dumps(record))  # `json.dump` would not use the C encoder.
        temporary.replace(path)


def read(path: Path) -> dict[str, Any] | None:
    """Return the record in `path`, or None if it is missing or malformed."""
    try:
        record = json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return None
    return record if isinstance(record, dict) else None
