"""Provides a small ext4 file system in a file, which can be filled up or lose its power.

    with LoopDisk(256 * MIB) as disk:
        (disk.path / "file").write_bytes(b"...")
        disk.cut_power()        everything that was not synced is gone; all I/O fails from now on
        disk.unmount()
        disk.mount()            the journal is replayed: what was synced is there

Needs root, loop devices and e2fsprogs. What the ext4 wrote out counts as durable, since the file's own page cache stays
intact: this tests what is synced, and not whether a device's cache is flushed.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path
from typing import Self

from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = struct.pack("I", 2)
_UNMOUNT_WITHIN_MS = 10_000
_POLL_MS = 10


class LoopDisk:
    """An ext4 file system on a loop device. Its image and mount point are in a temporary directory that `close`
    deletes.
    """

    def __init__(self, size_bytes: int) -> None:
        """Create and mount the file system. Raises OSError with the message of mkfs or mount."""
        self._directory = Path(tempfile.mkdtemp(prefix="vdb"))
        self.image = self._directory / "image"
        self.path = self._directory / "disk"
        self.path.mkdir()
        self.is_mounted = False
        try:
            self.format(size_bytes)
            self.mount()
        except OSError:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def format(self, size_bytes: int) -> None:
        """Create an empty file system. It must not be mounted."""
        with open(self.image, "wb") as file:
            file.truncate(size_bytes)
        _run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", str(self.image))

    def mount(self) -> None:
        _run("mount", "-o", "loop", str(self.image), str(self.path))
        self.is_mounted = True

    def cut_power(self) -> None:
        """Simulate a power cut.

        Nothing reaches the disk from now on, not even the unwritten end of the journal, and I/O in progress fails.
        """
        fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)
        finally:
            os.close(fd)

    def unmount(self) -> None:
        """Unmount the file system, waiting for exiting processes to release it. Raises OSError if it stays in use."""
        deadline_ns = deadline_after_ms(_UNMOUNT_WITHIN_MS)
        while True:
            try:
                _run("umount", str(self.path))
            except OSError:
                if ms_until(deadline_ns) < 0:
                    raise
                sleep_ms(_POLL_MS)
            else:
                self.is_mounted = False
                return

    def close(self) -> None:
        """Unmount the file system, even if it is in use, and delete the image."""
        if self.is_mounted:
            with contextlib.suppress(OSError):
                _run("umount", "--lazy", str(self.path))
        shutil.rmtree(self._directory, ignore_errors=True)


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")
