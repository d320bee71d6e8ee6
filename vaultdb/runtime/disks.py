"""File system helpers that several packages share. All of them can raise OSError."""

from __future__ import annotations

import os
from pathlib import Path

LOST_AND_FOUND = "lost+found"
"""The directory that ext4 and other file systems keep at the top of every volume."""


def names_in(directory: Path) -> set[str]:
    """The names in `directory`, without LOST_AND_FOUND. A newly formatted volume has none."""
    return set(os.listdir(directory)) - {LOST_AND_FOUND}


def is_empty_or_missing(path: Path) -> bool:
    """Whether `path` is an empty directory, a link to one, or does not exist. The result is False for a dangling
    link.
    """
    return not names_in(path) if path.is_dir() else not os.path.lexists(path)


def move_up(inner: Path) -> None:
    """Move everything in `inner` to its parent, and remove `inner`. After an error, everything is moved back."""
    names = os.listdir(inner)
    try:
        for name in names:
            (inner / name).rename(inner.parent / name)
        inner.rmdir()
    except BaseException:
        inner.mkdir(exist_ok=True)
        for name in names:
            if not (inner / name).exists():
                (inner.parent / name).rename(inner / name)
        raise


def open_private(path: str, flags: int) -> int:
    """An `opener` for `open` that creates files which only their owner can read."""
    return os.open(path, flags, 0o600)


def free_bytes(directory: Path) -> int:
    """Return the bytes available on the file system of `directory`, which must exist."""
    found = os.statvfs(directory)
    return found.f_bavail * found.f_frsize


def slow_disk_message(node: str, sync_ms: float) -> str:
    """Return the message with which logs, commands and health checks report a slow disk."""
    return f"the disk of {node} takes {round(sync_ms, -1):.0f} ms per sync"


def sync_directory(directory: Path) -> None:
    """Sync the directory, so that the creation, renaming and deletion of its files is durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_all(fd: int, data: bytes, offset: int) -> None:
    """Write all of `data` at `offset`, continuing after short writes."""
    written = os.pwrite(fd, data, offset)
    while written < len(data):
        written += os.pwrite(fd, memoryview(data)[written:], offset + written)


def file_id(file: Path | int) -> int:
    """Return the device and inode numbers of a path or descriptor as one number of 128 bits, or 0 if it is missing.

    The id is unique and constant only while the file is open. On overlayfs, opening it for writing may change it.
    """
    try:
        found = os.stat(file)
        return found.st_dev << 64 | found.st_ino
    except (FileNotFoundError, NotADirectoryError):
        return 0


FileStamps = tuple[tuple[int, ...] | None, ...]


def file_stamps(*paths: str) -> FileStamps:
    """Return a value that changes whenever one of the files is modified or replaced. A missing file counts as None."""

    def one(path: str) -> tuple[int, ...] | None:
        try:
            found = os.stat(path)
        except OSError:
            return None
        return found.st_mtime_ns, found.st_size, found.st_dev, found.st_ino

    return tuple(map(one, paths))
