"""Stores the snapshots that this node has received, as directories in `received/`.

    <snapshot>.partial   being fetched; it has the manifest from the start, and the files as far as they have come
    <snapshot>           complete: every byte is verified against the manifest, and durable
    <anything>.gone      being deleted

A partial snapshot survives a crash, so that its transfer can resume. A complete one is kept until storage has reached
its index.
"""

from __future__ import annotations

import json
import os
import shutil
import threading
from pathlib import Path

from vaultdb.consensus.snapshots.format import CHECKPOINT_PREFIX, is_snapshot_name
from vaultdb.errors import CorruptData, IoFailed
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest, load
from vaultdb.runtime.disks import sync_directory
from vaultdb.runtime.failpoints import reach

_PARTIAL = ".partial"
_GONE = ".gone"


def dispose(path: Path) -> None:
    """Rename `path` out of the way, and delete it in a background thread.

    If the process exits before the deletion is complete, the next start finishes it.
    """
    doomed = path.with_name(path.name + _GONE)
    try:
        path.rename(doomed)
    except OSError:
        return  # it is already gone, or will be deleted at the next start
    _delete(doomed)


def _delete(doomed: Path) -> None:
    threading.Thread(target=shutil.rmtree, args=(doomed, True), name="snapshot-disposal", daemon=True).start()


def clean(directory: Path, prefix: str = "") -> None:
    """Delete everything in `directory` whose name starts with `prefix`, and finish interrupted deletions."""
    if directory.is_dir():
        for path in directory.iterdir():
            if path.name.endswith(_GONE):
                _delete(path)
            elif path.name.startswith(prefix):
                dispose(path)


def free_disk_space(received: Path, checkpoints: Path) -> None:
    """Synchronously delete partial snapshots and checkpoints for peers, which can both be recreated.

    This is called on a full disk before the log is opened, because opening it may need the space, and the usual cleanup
    comes later. Complete snapshots are kept, because the log may begin after one.
    """
    doomed = [path for ending in (_PARTIAL, _GONE) for path in received.glob(f"*{ending}")]
    doomed += checkpoints.glob(f"{CHECKPOINT_PREFIX}*")
    for path in doomed:
        shutil.rmtree(path, ignore_errors=True)


class ReceivedSnapshots:
    """Manages the directory of received snapshots.

    The fetching thread calls `complete` and `discard`. All other methods are for the event loop.
    """

    def __init__(self, directory: Path) -> None:
        """Create or scan `directory`. Raises IoFailed."""
        self._directory = directory
        self.sealed: dict[str, int] = {}
        """The log index of each complete snapshot, by name."""
        self._partial: dict[str, int] = {}
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for path in directory.iterdir():
                self._load(path)
            # An earlier process may have been killed after creating or renaming something here, but before the sync.
            sync_directory(directory)
            sync_directory(directory.parent)
        except OSError as error:
            raise IoFailed(f"{directory} cannot be read: {error.strerror}") from error

    def _load(self, path: Path) -> None:
        if path.name.endswith(_GONE):
            _delete(path)
            return
        name = path.name.removesuffix(_PARTIAL)
        try:
            index = load(path).index if is_snapshot_name(name) else None
        except (CorruptData, NotADirectoryError):
            index = None
        except OSError:
            if name == path.name:  # The log may depend on a complete snapshot, and the error may be temporary.
                raise
            index = None
        if index is None:
            dispose(path)
        else:
            (self._partial if path.name.endswith(_PARTIAL) else self.sealed)[name] = index

    def partial(self, name: str) -> Path:
        return self._directory / f"{name}{_PARTIAL}"

    def begin(self, name: str, manifest: Manifest, *, last_index: int) -> Path:
        """Create or reopen the directory of the partial snapshot `name`, and return its path. Raises OSError.

        Other partial snapshots are deleted, after their reusable files have been moved here. Complete snapshots beyond
        `last_index`, the end of the log, are deleted too, since the Raft core did not accept them.
        """
        for other in [other for other, index in self.sealed.items() if index > last_index]:
            self._drop(other)
        if not self._directory.exists():  # Someone has deleted it while the node was running.
            self._directory.mkdir(mode=0o700)
            sync_directory(self._directory.parent)
        path = self.partial(name)
        path.mkdir(mode=0o700, exist_ok=True)
        (path / MANIFEST_NAME).write_text(json.dumps(manifest.document()), encoding="utf-8")
        for other in self._partial.keys() - {name}:
            self._reuse_files(self.partial(other), path, manifest)
            dispose(self.partial(other))
        self._partial = {name: manifest.index}
        return path

    def _reuse_files(self, old: Path, new: Path, manifest: Manifest) -> None:
        """Move files with a matching name and size from `old` to `new`. They are often identical, and are verified
        later.
        """
        for file in manifest.files:
            source, target = old / file.name, new / file.name
            if not target.exists() and source.is_file() and source.stat().st_size == file.bytes:
                source.rename(target)

    def complete(self, name: str) -> None:
        """Durably mark a partial snapshot as complete, once all its files are synced. Raises OSError."""
        path = self.partial(name)
        fd = os.open(path / MANIFEST_NAME, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)
        sync_directory(path)
        reach("snapshot.received.sealed")
        path.rename(self._directory / name)
        sync_directory(self._directory)
        reach("snapshot.received.renamed")

    def completed(self, name: str) -> None:
        """Register a snapshot as complete, after the fetching thread has called `complete`."""
        self.sealed[name] = self._partial.pop(name)

    def discard(self, name: str) -> None:
        """Delete the files of a snapshot that cannot be trusted or is no longer needed."""
        dispose(self.partial(name))
        dispose(self._directory / name)  # it has this name if `complete` failed after the rename

    def drop_partial(self, name: str) -> None:
        self._partial.pop(name, None)  # It is not listed if `begin` has failed.
        self.discard(name)

    def _drop(self, name: str) -> None:
        del self.sealed[name]
        dispose(self._directory / name)

    def best(self, first: int, last: int) -> tuple[str, int] | None:
        """Return (name, index) of the newest complete snapshot with an index in [first, last], or None."""
        fitting = [(index, name) for name, index in self.sealed.items() if first <= index <= last]
        if not fitting:
            return None
        index, name = max(fitting)
        return name, index

    def prune(self, above: int, *, fetching: str | None) -> None:
        """Delete the snapshots with an index up to `above`, except the partial one named `fetching`."""
        for name in [name for name, index in self.sealed.items() if index <= above]:
            self._drop(name)
        for name in [name for name, index in self._partial.items() if index <= above and name != fetching]:
            self.drop_partial(name)
