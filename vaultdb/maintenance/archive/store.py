"""The interface to the place where an archive is kept, and its implementation for a directory."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol
from urllib.parse import unquote, urlsplit

from vaultdb.errors import ConfigInvalid, NotFound, Unavailable
from vaultdb.maintenance.owner import copy_owner
from vaultdb.runtime import clock, disks, locations

PATIENCE_MS = 120_000
"""How long a request to an object store is retried, unless the caller retries it itself."""
_PARTIAL = ".partial"
_PARTIAL_AGE_MAX_MS = 3_600_000
_NO_HARD_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)


class Store(Protocol):
    """Immutable objects with names such as "a/b/c". Every method raises Unavailable if the store fails, and may be
    called from any thread.
    """

    location: str

    def create(self, name: str, content: bytes) -> bool:
        """Store an object atomically and durably. If the name exists, change nothing and return False."""

    def read(self, name: str) -> bytes:
        """Return an object's content. Raises NotFound."""

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        """Yield the names of all objects below `folder` that are greater than `after`, in ascending order."""

    def is_empty(self, folder: str) -> bool:
        """Return whether there is no object below `folder`. This is cheaper than listing it."""

    def folders(self, folder: str) -> list[str]:
        """Return the last component of each folder directly in `folder`, in ascending order."""

    def delete(self, name: str) -> None:
        """Delete an object, if it exists."""


def is_url(location: str) -> bool:
    return re.match(r"[A-Za-z][A-Za-z0-9+]*://", location) is not None


def is_tar_url(location: str) -> bool:
    return is_url(location) and re.search(r"\.(tar(\.\w+)?|tgz|tbz2?|txz)$", location, re.IGNORECASE) is not None


def local_path(location: str) -> Path | None:
    """Return the directory that a path or a file URL names, or None for any other URL. Raises ConfigInvalid."""
    if not location.startswith("file://"):
        return None if is_url(location) else Path(location)
    parts = urlsplit(location)
    if parts.netloc or not parts.path:
        raise ConfigInvalid(location, ["a file URL needs an absolute path, as in file:///srv/archive"])
    return Path(unquote(parts.path))


def open_store(location: str, patience_ms: int = PATIENCE_MS) -> Store:
    """Return the store for a directory or URL, without accessing it. Raises ConfigInvalid."""
    location = locations.expand(location)
    if (path := local_path(location)) is not None:
        return DirectoryStore(path)
    from vaultdb.maintenance.archive.object_store import ObjectStore  # imported late, because few commands need it

    return ObjectStore(location, patience_ms)


class DirectoryStore:
    """Keeps each object in a file. A file is written under a temporary name, and linked into place once it is
    durable.
    """

    def __init__(self, root: Path) -> None:
        self.location = str(root)
        self._root = root.absolute()

    def create(self, name: str, content: bytes) -> bool:
        path, partial = self._root / name, self._root / _PARTIAL / secrets.token_hex(8)
        with self._translating_errors():
            self._make_directory(partial.parent)
            _delete_abandoned(partial.parent)
            try:
                with open(partial, "xb", opener=disks.open_private) as file:
                    _inherit_owner(partial)
                    file.write(content)
                    file.flush()
                    os.fsync(file.fileno())
                self._make_directory(path.parent)
                is_new = _link(partial, path)
                disks.sync_directory(path.parent)
                return is_new
            finally:
                partial.unlink(missing_ok=True)

    def read(self, name: str) -> bytes:
        with self._translating_errors():
            try:
                return (self._root / name).read_bytes()
            except FileNotFoundError as error:
                raise NotFound(f"the archive file {name} does not exist in {self.location}") from error

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        for child in self._children(folder):
            name = f"{folder}/{child}"
            if not child.endswith("/"):
                if name > after:
                    yield name
            elif name >= after[: len(name)]:
                yield from self.names(name[:-1], after)

    def is_empty(self, folder: str) -> bool:
        return not any(self.names(folder))

    def folders(self, folder: str) -> list[str]:
        return sorted(child[:-1] for child in self._children(folder) if child.endswith("/"))

    def delete(self, name: str) -> None:
        path = self._root / name
        with self._translating_errors():
            path.unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # the folder has other files
            for folder in Path(name).parents[:-1]:
                (self._root / folder).rmdir()

    def _make_directory(self, directory: Path) -> None:
        if not directory.is_dir():
            self._make_directory(directory.parent)
            directory.mkdir(mode=0o700, exist_ok=True)
            if self._root in directory.parents:
                _inherit_owner(directory)
            disks.sync_directory(directory.parent)

    def _children(self, folder: str) -> list[str]:
        """Return the sorted names in `folder`. Those of directories end with a slash."""
        with self._translating_errors():
            try:
                with os.scandir(self._root / folder) as entries:
                    return sorted(entry.name + "/" * entry.is_dir() for entry in entries)
            except FileNotFoundError:
                return []

    @contextlib.contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise Unavailable(f"{error.filename or self.location}: {error.strerror}") from error


def _inherit_owner(path: Path) -> None:
    """Give what root has created to the owner of its directory, so that the archiver can read and prune it."""
    with contextlib.suppress(PermissionError):  # A network share may not let root do that.
        copy_owner(path, path.parent)


def _delete_abandoned(directory: Path) -> None:
    """Delete the temporary files of processes that were killed."""
    for path in directory.iterdir():
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_mtime * 1000 < clock.wall_ms() - _PARTIAL_AGE_MAX_MS:
                path.unlink()


def _link(partial: Path, path: Path) -> bool:
    """Give the file `partial` the name `path`, unless that exists."""
    try:
        os.link(partial, path)
    except FileExistsError:
        return False
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        if path.exists():
            return False
        partial.rename(path)  # A writer that races with this one has the same content.
    return True
