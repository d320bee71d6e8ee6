"""The states that peers brought: directories in `received/`.

    <snapshot>.partial   on its way; its manifest is there from the start, its files as far as they came
    <snapshot>           complete: every byte was checked against the manifest and is durable
    <anything>.gone      being deleted

A partial one survives a crash, and the same snapshot goes on where it stopped. One that is complete lasts until
storage runs on that state, or on a later one.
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
    """Make it disappear; the deleting itself, which can take a while, is left to a thread, or to the next start."""
    doomed = path.with_name(path.name + _GONE)
    try:
        path.rename(doomed)
    except OSError:
        return  # it is not there any more, or the next start deletes it
    _delete(doomed)


def _delete(doomed: Path) -> None:
    threading.Thread(target=shutil.rmtree, args=(doomed, True), name="snapshot-disposal", daemon=True).start()


def clean(directory: Path, prefix: str = "") -> None:
    """Make everything in `directory` disappear whose name begins so."""
    if directory.is_dir():
        for path in directory.iterdir():
            if path.name.endswith(_GONE):
                _delete(path)
            elif path.name.startswith(prefix):
                dispose(path)


def free_disk_space(received: Path, checkpoints: Path) -> None:
    """Before a process opens its log on a full disk: delete, now, what can be had again from peers or from storage.

    Otherwise nobody would: the log, which comes first, may need the space to be opened. Complete states stay, for the
    log may begin after one.
    """
    doomed = [path for ending in (_PARTIAL, _GONE) for path in received.glob(f"*{ending}")]
    doomed += checkpoints.glob(f"{CHECKPOINT_PREFIX}*")
    for path in doomed:
        shutil.rmtree(path, ignore_errors=True)


class ReceivedSnapshots:
    """Owns the directory. `complete` and `discard` are for the fetching thread, all else is for the loop."""

    def __init__(self, directory: Path) -> None:
        """Raises IoFailed."""
        self._directory = directory
        self.sealed: dict[str, int] = {}
        """The index of each complete state."""
        self._partial: dict[str, int] = {}
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for path in directory.iterdir():
                self._load(path)
            # A predecessor may have been killed between making or renaming something here and the sync after it.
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
        except (CorruptData, OSError):
            index = None
        if index is None:
            dispose(path)
        else:
            (self._partial if path.name.endswith(_PARTIAL) else self.sealed)[name] = index

    def partial(self, name: str) -> Path:
        return self._directory / f"{name}{_PARTIAL}"

    def begin(self, name: str, manifest: Manifest, *, last_index: int) -> Path:
        """The partial state `name`, with what is there already; all other partial ones give it what it can use, and
        go. So do complete ones above `last_index`, where the log ends: the log did not take them. Raises OSError.
        """
        for other in [other for other, index in self.sealed.items() if index > last_index]:
            self._drop(other)
        path = self.partial(name)
        path.mkdir(mode=0o700, exist_ok=True)
        (path / MANIFEST_NAME).write_text(json.dumps(manifest.document()), encoding="utf-8")
        for other in self._partial.keys() - {name}:
            self._reuse_files(self.partial(other), path, manifest)
            dispose(self.partial(other))
        self._partial = {name: manifest.index}
        return path

    def _reuse_files(self, old: Path, new: Path, manifest: Manifest) -> None:
        """The same sender's files are often the same: they get checked like any other."""
        for file in manifest.files:
            source, target = old / file.name, new / file.name
            if not target.exists() and source.is_file() and source.stat().st_size == file.bytes:
                source.rename(target)

    def complete(self, name: str) -> None:
        """The partial state's files are all there and durable: make it a complete one, durably. Raises OSError."""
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
        """`complete` is done."""
        self.sealed[name] = self._partial.pop(name)

    def discard(self, name: str) -> None:
        """Delete its files: they cannot be trusted, or are in the way."""
        dispose(self.partial(name))
        dispose(self._directory / name)  # where it is if `complete` failed at its end

    def drop_partial(self, name: str) -> None:
        if self._partial.pop(name, None) is not None:
            self.discard(name)

    def _drop(self, name: str) -> None:
        del self.sealed[name]
        dispose(self._directory / name)

    def best(self, first: int, last: int) -> tuple[str, int] | None:
        """The newest complete state of an index in [first, last]: (name, index)."""
        fitting = [(index, name) for name, index in self.sealed.items() if first <= index <= last]
        if not fitting:
            return None
        index, name = max(fitting)
        return name, index

    def prune(self, above: int, *, fetching: str | None) -> None:
        """Only states above this index can be needed. `fetching` is being fetched."""
        for name in [name for name, index in self.sealed.items() if index <= above]:
            self._drop(name)
        for name in [name for name, index in self._partial.items() if index <= above and name != fetching]:
            self.drop_partial(name)
