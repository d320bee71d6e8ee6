"""Verifies a backup on disk against its manifest, without modifying the backup's files."""

from __future__ import annotations

import shlex
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance import progress
from vaultdb.runtime import checkpoint, verified_backups
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.logs import logger
from vaultdb.storage.snapshots import inspection
from vaultdb.storage.snapshots.inspection import DatabaseSummary as DatabaseSummary

_DECOMPRESSORS = {b"\x1f\x8b": "gzip", b"BZh": "bz2", b"\xfd7zXZ": "lzma"}
"""The modules by the first bytes of a file. tarfile itself needs a seekable file, or reads only the first stream."""


@contextmanager
def as_directory(path: Path, scratch_parent: Path | None = None) -> Iterator[Path]:
    """Yield the directory of the backup at `path`. A tar file, which may be compressed, is unpacked into a temporary
    directory in `scratch_parent` or in TMPDIR. Raises CorruptData or IoFailed.
    """
    if path.is_dir() or not path.exists():
        yield path
        return
    with tempfile.TemporaryDirectory(prefix="vaultdb-backup-", dir=scratch_parent) as scratch:
        _unpack(path, Path(scratch))
        try:
            yield Path(scratch)
        except CorruptData as error:
            raise CorruptData(str(error).replace(scratch, str(path))) from error


def _unpack(path: Path, directory: Path) -> None:
    """Copy the regular files out of a tar file, without their folders, so that none is written elsewhere."""
    module = None
    try:
        with path.open("rb") as file:
            names = [name for magic, name in _DECOMPRESSORS.items() if file.peek().startswith(magic)]
            module = import_module(names[0]) if names else None
            with module.open(file) if module else file as stream, tarfile.open(fileobj=stream, mode="r|*") as tar:
                for member in tar:
                    if member.isreg() and (content := tar.extractfile(member)):
                        with (directory / Path(member.name).name).open("xb") as copy:
                            shutil.copyfileobj(content, copy)
    except ImportError as error:
        raise IoFailed(f"this Python lacks the module {error.name}; decompress {path} first") from error
    except FileExistsError as error:
        raise CorruptData(f"{path} has several files of one name; unpack it, and choose one backup") from error
    except (tarfile.TarError, EOFError, OSError, zlib.error, getattr(module, "LZMAError", EOFError)) as error:
        if isinstance(error, OSError) and error.errno:  # gzip and bz2 report damage as an OSError without a number.
            raise IoFailed(f"cannot unpack {path} in {directory.parent}: {error.strerror}") from error
        raise CorruptData(f"{path} is neither a directory nor a complete tar file ({error})") from error


def load(directory: Path) -> Manifest:
    """Read a backup's manifest. Raises Unavailable if the directory is missing, CorruptData if the backup is
    incomplete, or IoFailed.
    """
    if not directory.is_dir():
        raise Unavailable(f"there is no backup at {directory}")
    try:
        return checkpoint.load(directory)
    except OSError as error:
        raise IoFailed(f"{directory}: {error.strerror}") from error


def check_files(directory: Path, manifest: Manifest, on_bytes: Callable[[int], None]) -> None:
    """Verify the sizes and checksums of all files. Raises CorruptData, naming each file that differs, or IoFailed."""
    try:
        checkpoint.verify(directory, manifest, on_bytes)
    except OSError as error:
        raise IoFailed(f"{error.filename or directory}: {error.strerror}") from error


def check_state(directory: Path, manifest: Manifest, on_keys: Callable[[int], None]) -> DatabaseSummary:
    """Read the backup's whole database, and return a summary of it. Raises CorruptData if the database is damaged or
    does not match the manifest, and IoFailed if it cannot be read.
    """
    found = inspection.inspect(directory, on_keys)
    if found.position != (manifest.index, manifest.revision, manifest.clock_ms):
        raise CorruptData(
            f"the backup {directory} is damaged: its database (log index {found.position.applied_index}, revision"
            f" {found.position.revision}) does not match its manifest"
        )
    return found


def read_all(directory: Path, manifest: Manifest) -> DatabaseSummary:
    """Read the backup's whole database, with a progress display, and return a summary of it. Unlike the checksums, this
    also finds damage that happened before the backup was made.
    """
    with progress.display("keys", None, "keys") as advance:  # RocksDB's estimate also counts overwritten keys.
        return check_state(directory, manifest, advance)


def check_history(name: str, found: DatabaseSummary) -> None:
    """Raise CorruptData if the backup called `name` lacks part of its retained history. Its keys can be restored."""
    if found.missing_retained:
        raise CorruptData(
            f"{name} is missing {found.missing_retained:,} of the history records that should have been retained; the"
            " current values can still be restored"
        )


def mark_verified(directory: Path, manifest: Manifest, target_dir: str) -> None:
    """Record that the backup was verified, if it is in `target_dir`, where the nodes look for backups. A failure is
    only logged.
    """
    if target_dir and directory.resolve().parent == Path(target_dir).resolve():
        try:
            verified_backups.record_verified(directory.resolve(), manifest.created)
        except OSError as error:
            logger("backup").warning("cannot mark the backup as verified", why=str(error))


def verify_and_describe(directory: Path, manifest: Manifest, target_dir: str, location: str = "") -> str:
    """Read all keys of a new backup, mark it as verified, and return a phrase such as "12 keys". Raises CorruptData.

    `location` is where the backup will be kept, if that is not `directory`.
    """
    try:
        found = read_all(directory, manifest)
        mark_verified(directory, manifest, target_dir)
        return "1 key" if found.keys == 1 else f"{found.keys:,} keys"
    except (IoFailed, OSError) as error:  # the backup is complete, but reading it needs space in TMPDIR
        return f"keys not verified ({error}; run `vaultdb backup verify {shlex.quote(location or str(directory))}`)"
