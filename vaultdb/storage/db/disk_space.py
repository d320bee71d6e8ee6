"""Checks the free disk space. Work that can wait is paused while it is low, to leave the rest for the log."""

from __future__ import annotations

from pathlib import Path

from vaultdb.errors import IoFailed
from vaultdb.runtime import disks


class DiskSpace:
    """The free space on the file system of `directory`, which must exist."""

    def __init__(self, directory: Path, reserve_bytes: int) -> None:
        self._directory = directory
        self.reserve_bytes = reserve_bytes

    def free_bytes(self) -> int:
        try:
            return disks.free_bytes(self._directory)
        except OSError as error:
            raise IoFailed(f"cannot determine the free disk space of {self._directory}: {error.strerror}") from error

    def has_free_space(self) -> bool:
        """Return whether at least `reserve_bytes` are free."""
        return self.free_bytes() >= self.reserve_bytes
