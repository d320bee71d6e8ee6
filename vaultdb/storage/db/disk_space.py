"""Whether the disk has room: what can wait, waits until it has, so that the log gets the last of it."""

from __future__ import annotations

from pathlib import Path

from vaultdb.errors import IoFailed
from vaultdb.runtime import disks


class DiskSpace:
    """The file system that `directory`, which exists, lies on."""

    def __init__(self, directory: Path, reserve_bytes: int) -> None:
        self._directory = directory
        self.reserve_bytes = reserve_bytes

    def free_bytes(self) -> int:
        try:
            return disks.free_bytes(self._directory)
        except OSError as error:
            raise IoFailed(f"{self._directory} cannot be asked for its free space: {error.strerror}") from error

    def has_free_space(self) -> bool:
        return self.free_bytes() >= self.reserve_bytes
