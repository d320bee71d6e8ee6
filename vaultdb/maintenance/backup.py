"""Writes a backup, either from a stopped node's data or from the tar stream that a running node sends. The stream is
verified as it arrives.

A backup is complete if and only if it has a manifest, which is written last. If the target directory DIR does not
exist, it is built as DIR.partial and then renamed. An existing directory cannot be replaced, because it may be a mount
point or the working directory of a shell, so the files are collected in DIR/backup.partial and moved up from there.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import os
import shutil
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance import progress, stopped_node
from vaultdb.maintenance.restore import copy_verified
from vaultdb.maintenance.stopped_node import CapturedState
from vaultdb.runtime import checkpoint, clock, disks
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest, ManifestFile
from vaultdb.supervisor.ownership import nearest_existing

PARTIAL_SUFFIX = ".partial"
_CHUNK_BYTES = 256 * limits.KIB
_MANIFEST_BYTES_MAX = limits.MESSAGE_BYTES_MAX


class BackupStream(Protocol):
    """The body of a backup download. `read` may raise OSError or HTTPException, and returns no bytes at the end."""

    def read(self, size: int, /) -> bytes: ...


def check_target(target: Path) -> None:
    """Raises Unavailable if no backup can be made at `target`. Call it before anything is started."""
    partial = _staging_path(target)
    nearest = nearest_existing(target)
    if not nearest.exists():
        raise Unavailable(
            f"cannot create the backup: {nearest} is a link to {nearest.readlink()}, which does not exist"
        )
    if not nearest.is_dir():
        raise Unavailable(f"cannot create the backup: {nearest} is not a directory")
    if not os.access(nearest, os.W_OK | os.X_OK):
        raise Unavailable(f"cannot create the backup: {nearest} is not writable")
    if partial.exists():
        raise Unavailable(
            f"{partial} belongs to a backup that is in progress or was interrupted; if no backup is running,"
            " delete it and try again"
        )
    if not disks.is_empty_or_missing(target):
        raise Unavailable(f"{target} is not empty; back up to a new or empty directory")


def receive(stream: BackupStream, size_bytes: int, target: Path, on_bytes: Callable[[int], None]) -> Manifest:
    """Unpack `stream`, a tar archive of `size_bytes`, durably into the directory `target`, and return its manifest.

    Raises Unavailable if the stream ends early or `target` is in use, CorruptData if the content does not match the
    manifest, or IoFailed. Nothing is left behind after an error.
    """
    with _staged(target) as partial:
        manifest = _unpack(_TarReader(stream, size_bytes, on_bytes), partial)
        _publish(partial, target, manifest)
    return manifest


def copy(node_dir: Path, target: Path, settings: StorageSettings) -> CapturedState:
    """Write the full state of the stopped node in `node_dir` durably as a backup to `target`.

    Raises Unavailable if `target` is in use, AlreadyOwned if the node is running, CorruptData if its data is damaged,
    or IoFailed. Nothing is left behind after an error.
    """
    with _staged(target) as partial, stopped_node.locked(node_dir):
        state = partial / "state"
        captured = stopped_node.capture(node_dir, state, settings)
        with progress.display("backup", captured.manifest.total_bytes) as advance:
            copy_verified(state, captured.manifest, [partial], advance)
        shutil.rmtree(state)
        _publish(partial, target, captured.manifest)
    return captured


def discard(target: Path, manifest: Manifest, *, keep_directory: bool) -> None:
    """Delete the files of a backup, the manifest first, and nothing else. Errors are ignored."""
    for name in (MANIFEST_NAME, f"{MANIFEST_NAME}.new", *(file.name for file in manifest.files)):
        with contextlib.suppress(OSError):
            (target / name).unlink()
    if not keep_directory:
        with contextlib.suppress(OSError):
            target.rmdir()


@contextlib.contextmanager
def _staged(target: Path) -> Iterator[Path]:
    """Yield a new staging directory for a backup's files, and remove it afterwards. OSError is converted to
    IoFailed.
    """
    check_target(target)
    partial = _staging_path(target)
    try:
        partial.mkdir(mode=0o700, parents=True)
        try:
            yield partial
        finally:
            shutil.rmtree(partial, ignore_errors=True)
    except OSError as error:
        raise IoFailed(f"{error.filename or target}: {error.strerror}") from error


def _publish(partial: Path, target: Path, manifest: Manifest) -> None:
    """Turn the durable files in `partial` into the backup `target`. An error leaves none of them in `target`."""
    is_in_place = partial.parent == target
    if not is_in_place:
        checkpoint.write(partial, manifest)
        partial.rename(target)
    elif disks.names_in(target) != {partial.name}:
        raise Unavailable(f"another process wrote to {target} during the backup; use another directory")
    try:
        if is_in_place:
            with contextlib.suppress(OSError):  # It may be another user's, or on a file system without modes.
                target.chmod(0o700)
            disks.move_up(partial)
            checkpoint.sync_directory(target)
            checkpoint.write(target, manifest)
        else:
            checkpoint.sync_directory(partial.parent)
    except BaseException:
        discard(target, manifest, keep_directory=is_in_place)
        raise


def summary(target: str, manifest: Manifest, keys: str, begun_ns: int) -> str:
    """Return the line that reports a finished backup. `keys` is a phrase such as "12 keys"."""
    seconds = (clock.monotonic_ns() - begun_ns) / clock.NS_PER_S
    return (
        f"{target}: {keys}, {progress.size_text(manifest.total_bytes)}, revision {manifest.revision}, index"
        f" {manifest.index}, as of {manifest.created}, in {seconds:.1f} s."
    )


def _unpack(tar: _TarReader, directory: Path) -> Manifest:
    name, size_bytes = tar.member()
    if name != MANIFEST_NAME or size_bytes > _MANIFEST_BYTES_MAX:
        raise CorruptData(f"the node sent an invalid backup: its first file, {name!r}, is not a valid manifest")
    try:
        manifest = checkpoint.parse(json.loads(b"".join(tar.content(size_bytes))))
    except (ValueError, RecursionError) as error:
        raise CorruptData(f"the backup's manifest is not valid JSON: {error}") from error
    for file in manifest.files:
        if tar.member() != (file.name, file.bytes):
            raise CorruptData(
                f"the backup does not match its manifest: the file {file.name} did not arrive intact;"
                " run the backup again"
            )
        _write(tar.content(file.bytes), file, directory)
    tar.finish()
    return manifest


def _write(content: Iterator[bytes], file: ManifestFile, directory: Path) -> None:
    digest = hashlib.sha256()
    with open(directory / file.name, "xb", buffering=0, opener=disks.open_private) as output:
        for chunk in content:
            digest.update(chunk)
            view = memoryview(chunk)
            while view:
                view = view[output.write(view) :]
        os.fsync(output.fileno())
    if digest.hexdigest() != file.sha256:
        raise CorruptData(
            f"the backup file {file.name} is damaged: its checksum does not match the manifest; run the backup again"
        )


class _TarReader:
    """Reads the simple tar archives that a node sends as a backup: regular files only, with a total size that is known
    in advance.
    """

    def __init__(self, stream: BackupStream, size_bytes: int, on_bytes: Callable[[int], None]) -> None:
        self._stream = stream
        self._size_bytes = self._left = size_bytes
        self._on_bytes = on_bytes

    def member(self) -> tuple[str, int]:
        """Read the next header, and return the name and size of its file."""
        try:
            header = tarfile.TarInfo.frombuf(self._read(tarfile.BLOCKSIZE), "utf-8", "surrogateescape")
        except tarfile.HeaderError as error:
            raise CorruptData(f"a file header in the backup is damaged ({error}); run the backup again") from error
        if not header.isreg():
            raise CorruptData(f"{header.name!r} in the backup is not a regular file")
        if header.size < 0:
            raise CorruptData(f"{header.name!r} in the backup has an invalid size of {header.size} bytes")
        return header.name, header.size

    def content(self, size_bytes: int) -> Iterator[bytes]:
        """Yield the content of the file whose header was just read. The caller must consume all of it."""
        left = size_bytes
        while left:
            chunk = self._read(min(_CHUNK_BYTES, left))
            left -= len(chunk)
            yield chunk
        self._read(-size_bytes % tarfile.BLOCKSIZE)

    def finish(self) -> None:
        """Read the rest of the archive, and raise CorruptData unless it is all zeros."""
        while self._left:
            if any(self._read(min(_CHUNK_BYTES, self._left))):
                raise CorruptData("the backup contains unexpected data after the last file in its manifest")

    def _read(self, size_bytes: int) -> bytes:
        """Read exactly `size_bytes`. Raises Unavailable if the stream ends or fails before that."""
        data = b""
        while len(data) < size_bytes:
            try:
                part = self._stream.read(size_bytes - len(data))
            except (OSError, http.client.HTTPException) as error:
                raise self._broken(str(error)) from error
            if not part or len(part) > self._left:
                raise self._broken("the node closed the connection")
            data += part
            self._left -= len(part)
            self._on_bytes(len(part))
        return data

    def _broken(self, reason: str) -> Unavailable:
        received, total = progress.size_text(self._size_bytes - self._left), progress.size_text(self._size_bytes)
        return Unavailable(
            f"the backup was interrupted after {received} of {total} ({reason}); the incomplete copy was deleted"
        )


def _staging_path(target: Path) -> Path:
    if target.is_dir():
        return target / f"backup{PARTIAL_SUFFIX}"
    absolute = target.absolute()
    return absolute.with_name(absolute.name + PARTIAL_SUFFIX)
