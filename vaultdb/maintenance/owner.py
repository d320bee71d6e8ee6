"""Data that root makes for a service of another user belongs to that user, who could not open it otherwise."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


def copy_owner(path: Path, like: Path) -> None:
    """Give `path`, and all that is in it, to the owner and group of `like`. Only root can, so others change nothing.

    Raises OSError.
    """
    if os.geteuid() != 0:
        return
    owner = like.stat()
    os.lchown(path, owner.st_uid, owner.st_gid)
    for directory, directories, files in os.walk(path):
        for name in (*directories, *files):
            with contextlib.suppress(FileNotFoundError):  # a node that runs on it deletes files
                os.lchown(os.path.join(directory, name), owner.st_uid, owner.st_gid)
