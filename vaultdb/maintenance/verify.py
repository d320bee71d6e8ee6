"""Verifies a backup on disk against its manifest, without modifying the backup's files."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance import progress
from vaultdb.runtime import checkpoint, verified_backups
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.logs import logger
from vaultdb.storage.snapshots import inspection
from vaultdb.storage.snapshots.inspection import DatabaseSummary as DatabaseSummary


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
    estimate = inspection.keys_estimate(directory)
    total = estimate if estimate >= progress.FIRST_REPORT else None  # small estimates are unreliable
    with progress.display("keys", total, "keys") as advance:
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


def verify_and_describe(directory: Path, manifest: Manifest, target_dir: str) -> str:
    """Read all keys of a new backup, mark it as verified, and return a phrase such as "12 keys". Raises CorruptData."""
    try:
        found = read_all(directory, manifest)
        mark_verified(directory, manifest, target_dir)
        return "1 key" if found.keys == 1 else f"{found.keys:,} keys"
    except (IoFailed, OSError) as error:  # the backup is complete, but reading it needs space in TMPDIR
        return f"keys not verified ({error}; run `vaultdb backup verify` later)"
