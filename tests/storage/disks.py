"""Private file systems that are small enough to fill."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from vaultdb import limits


@contextmanager
def mounted(size_bytes: int) -> Iterator[Path]:
    """Mount a tmpfs of the given size, or skip the test if mounting is not permitted."""
    path = Path(tempfile.mkdtemp(prefix="vdb"))
    outcome = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(path)], capture_output=True, text=True
    )
    if outcome.returncode != 0:
        path.rmdir()
        pytest.skip(f"NOT TESTED: a disk of its own needs the privilege to mount a tmpfs: {outcome.stderr.strip()}")
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)
        path.rmdir()


def fill(disk: Path, leave_bytes: int) -> None:
    """Fill the disk with a file named `ballast`, leaving `leave_bytes` free."""
    with (disk / "ballast").open("wb", buffering=0) as file:
        try:
            while file.write(bytes(16 * limits.KIB)):
                pass
        except OSError:
            file.truncate(file.tell() - leave_bytes)
