"""Records the progress of an import in the user's cache directory, so that it can be resumed.

The file is not synced, so it may be behind after a power cut. That is harmless: a group is resent under the same
idempotency key, and the cluster executes it only once as long as it remembers that key.

Each record is kept for a week, and is identified by the cluster and a fingerprint of the rows.
"""

from __future__ import annotations

import contextlib
import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from vaultdb import limits
from vaultdb.runtime import clock

_DAYS_KEPT = 7
_HOUR_MS = 3_600_000
_RESUMABLE_MS = limits.IDEMPOTENCY_TTL_MS - _HOUR_MS
"""How long an import can be resumed: the lifetime of an idempotency key, less a margin for clock differences."""


def default_directory() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(base, "vaultdb", "imports")


@dataclass
class ImportJournal:
    """The progress of importing one sequence of records into one cluster."""

    path: Path
    name: str
    """A random id of this import, from which its idempotency keys are derived."""
    written: int = 0
    """The number of leading records that the cluster has acknowledged."""
    is_done: bool = False
    is_expired: bool = False
    """Whether the idempotency keys may have expired, so that resuming could write the next group a second time."""
    is_saved: bool = True
    """Whether the progress was last saved successfully. Saving fails if the directory is read-only or full, which is
    harmless because a resumed import can start from older progress.
    """

    @classmethod
    def find(cls, directory: Path, cluster: str, fingerprint: str) -> Self | None:
        """Load the journal of the last import of these records into this cluster. Returns None if there is none."""
        path = _path(directory, cluster, fingerprint)
        try:
            found = json.loads(path.read_bytes())
            age_ms = (clock.wall_ns() - path.stat().st_mtime_ns) / clock.NS_PER_MS
            is_late = abs(age_ms) > _RESUMABLE_MS  # if the clock was set back, the age is unknown
            return cls(path, str(found["name"]), int(found["written"]), bool(found["done"]), is_late)
        except (OSError, ValueError, KeyError, TypeError):
            return None

    @classmethod
    def begin(cls, directory: Path, cluster: str, fingerprint: str) -> Self:
        with contextlib.suppress(OSError):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            _delete_old(directory)
        journal = cls(_path(directory, cluster, fingerprint), os.urandom(8).hex())
        journal.save(0)
        return journal

    def save(self, written: int, *, is_done: bool = False) -> None:
        self.written, self.is_done = written, is_done
        temporary = self.path.with_suffix(f".{os.getpid()}")
        try:
            temporary.write_text(json.dumps({"name": self.name, "written": written, "done": is_done}))
            temporary.replace(self.path)
            self.is_saved = True
        except OSError:
            self.is_saved = False


def _path(directory: Path, cluster: str, fingerprint: str) -> Path:
    return directory / f"{cluster}-{fingerprint}.json"


def _delete_old(directory: Path) -> None:
    oldest_ns = clock.wall_ns() - _DAYS_KEPT * 24 * 3600 * clock.NS_PER_S
    for path in directory.iterdir():
        with contextlib.suppress(OSError):
            if path.stat().st_mtime_ns < oldest_ns:
                path.unlink()
