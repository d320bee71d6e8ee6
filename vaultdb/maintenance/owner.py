"""Hands files that root has created to the user who runs the node, who could not open them otherwise."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


def copy_owner(path: Path, like: Path) -> None:
    """Give `path` and everything under it the owner and group of `like`. Does nothing unless run as root. Raises
    OSError.
    """
    if os.geteuid() != 0:
        return
    owner = like.stat()
    os.lchown(path, owner.st_uid, owner.st_gid)
    for directory, directories, files in os.walk(path):
        for name in (*directories, *files):
            with contextlib.suppress(FileNotFoundError):  # a running node may delete files
                os.lchown(os.path.join(directory, name), owner.st_uid, owner.st_gid)
