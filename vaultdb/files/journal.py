"""How far an import has come, in a file of this user: an import that was broken off goes on from there.

It is written without a sync, so after a power cut it may be behind. That does no harm: what is sent again is sent under
the same name, and the cluster executes it once, as long as it remembers the name.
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
"""While the cluster surely knows the name of the group whose answer may have been lost; clocks differ a little."""


def default_directory() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(base, "vaultdb", "imports")


@dataclass
class ImportJournal:
    """Of the import of certain records into one cluster."""

    path: Path
    name: str
    """Drawn for each import; what it sends is named after it."""
    written: int = 0
    """Records that the cluster has acknowledged, from the first on."""
    is_done: bool = False
    is_expired: bool = False
    """Whether the cluster may have forgotten the names, and would write the group after these records once more."""
    is_saved: bool = True
    """Whether the file says the same: its directory may be read-only or full. An older one does no harm."""

    @classmethod
    def find(cls, directory: Path, cluster: str, fingerprint: str) -> Self | None:
        """The last one of these records, if there is any."""
        path = _path(directory, cluster, fingerprint)
        try:
            found = json.loads(path.read_bytes())
            age_ms = (clock.wall_ns() - path.stat().st_mtime_ns) / clock.NS_PER_MS
            is_late = abs(age_ms) > _RESUMABLE_MS  # a clock that was set back tells no age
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
