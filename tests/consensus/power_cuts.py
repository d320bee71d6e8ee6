"""Records every state in which a power cut could leave a directory."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import pytest

State = dict[str, bytes]
"""The contents of the disk, by file name."""


class PowerCuts:
    """Records the possible disk states at each write, sync and unlink, from `watch` until the end of the test.

    Synced data always survives. Unsynced changes are modelled as follows:

    - Each unlink may or may not have happened.
    - New files are either all present or all missing.
    - Of the data written since a file's last sync, all, either half or none survives.
    - A truncated file is either truncated or still has half of the removed data.

    No real sync is performed.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory.resolve()
        self._names: set[str] = set()
        self._synced: State = {}
        self._uncut: State = {}
        """The previous contents of the files that were truncated since their last sync."""
        self._recorded: dict[tuple[tuple[str, bytes], ...], bool] = {}
        self.is_acknowledged = False
        """Set by the test once a write is acknowledged. From then on, the write must survive."""

    def watch(self, monkeypatch: pytest.MonkeyPatch, *, unsynced: State | None = None) -> None:
        """Start recording. All existing data counts as synced, unless `unsynced` gives a file's synced contents."""
        self._synced = self._contents() | (unsynced or {})
        self._names = set(self._synced)
        pwrite, ftruncate, unlink = os.pwrite, os.ftruncate, Path.unlink

        def noting_write(fd: int, data: bytes, offset: int) -> int:
            if self._path_of(fd) is not None:
                self.note()
            return pwrite(fd, data, offset)

        def noting_truncate(fd: int, length: int) -> None:
            path = self._path_of(fd)
            if path is not None:
                self.note()
                self._uncut[path.name] = path.read_bytes()
            ftruncate(fd, length)

        def noting_unlink(path: Path, missing_ok: bool = False) -> None:
            if path.parent.resolve() == self._directory:
                self.note()
            unlink(path, missing_ok=missing_ok)

        monkeypatch.setattr(os, "pwrite", noting_write)
        monkeypatch.setattr(os, "ftruncate", noting_truncate)
        monkeypatch.setattr(os, "fsync", self._sync)
        monkeypatch.setattr(os, "fdatasync", self._sync)
        monkeypatch.setattr(Path, "unlink", noting_unlink)

    def note(self) -> None:
        for state in self._possible():
            key = tuple(sorted(state.items()))
            self._recorded[key] = self._recorded.get(key, False) or self.is_acknowledged

    def take(self) -> list[tuple[State, bool]]:
        """Return the states recorded since the last call, each with whether it can occur after the acknowledgement."""
        self.note()
        taken = [(dict(state), is_acknowledged) for state, is_acknowledged in self._recorded.items()]
        self._recorded.clear()
        self.is_acknowledged = False
        return taken

    def _sync(self, fd: int) -> None:
        path = self._path_of(fd)
        if path is None:
            return
        self.note()
        if path == self._directory:
            self._names = set(self._contents())
            self._synced = {name: data for name, data in self._synced.items() if name in self._names}
        else:
            self._synced[path.name] = path.read_bytes()
            self._uncut.pop(path.name, None)
        self.note()

    def _path_of(self, fd: int) -> Path | None:
        """Return the path of `fd`, or None if it is neither the directory nor a file in it."""
        path = Path(os.readlink(f"/proc/self/fd/{fd}"))
        return path if self._directory in (path, path.parent) else None

    def _contents(self) -> State:
        return {path.name: path.read_bytes() for path in self._directory.iterdir()}

    def _possible(self) -> Iterator[State]:
        seen = self._contents()
        created, gone = seen.keys() - self._names, self._names - seen.keys()
        kept_names = [{*seen}, {*seen} - created] if created else [{*seen}]
        for written in ("all", "uncut", "first half", "second half", "nothing"):
            contents = {name: self._reached(name, data, written) for name, data in seen.items()}
            for names in kept_names:
                for back in _subsets(sorted(gone)):
                    yield {name: contents[name] for name in names} | {name: self._synced[name] for name in back}

    def _reached(self, name: str, data: bytes, written: str) -> bytes:
        synced = self._synced.get(name, b"")
        if written == "all":
            return data
        if written == "uncut":
            uncut = self._uncut.get(name, data)
            return uncut[: (len(data) + len(uncut)) // 2]
        if written == "nothing" or synced.startswith(data):
            return synced
        changed = next((at for at, (old, new) in enumerate(zip(synced, data, strict=False)) if old != new), len(synced))
        middle = (changed + len(data)) // 2
        if written == "first half":
            return data[:middle] + synced[middle:]
        return synced[:middle].ljust(middle, b"\0") + data[middle:]


def _subsets(names: list[str]) -> Iterator[tuple[str, ...]]:
    """Yield the subsets of size 0, 1, n - 1 and n. For up to three names, these are all subsets."""
    for count in {0, 1, len(names) - 1, len(names)}:
        if count >= 0:
            yield from combinations(names, count)


def restore(state: State, directory: Path) -> Path:
    """Make `directory` hold exactly `state`."""
    directory.mkdir(exist_ok=True)
    for path in directory.iterdir():
        path.unlink()
    for name, data in state.items():
        (directory / name).write_bytes(data)
    return directory
