"""Is a backup on disk what it says it is? Nothing of it is changed by finding out."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance import progress
from vaultdb.runtime import checkpoint, verified_backups
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.logs import logger
from vaultdb.storage.snapshots import inspection
from vaultdb.storage.snapshots.inspection import DatabaseSummary


def load(directory: Path) -> Manifest:
    """Raises Unavailable when there is no such directory, CorruptData when it is no whole backup, IoFailed."""
    if not directory.is_dir():
        raise Unavailable(f"there is no backup {directory}")
    try:
        return checkpoint.load(directory)
    except OSError as error:
        raise IoFailed(f"{directory}: {error.strerror}") from error


def check_files(directory: Path, manifest: Manifest, on_bytes: Callable[[int], None]) -> None:
    """Raises CorruptData that names each file which is not as the manifest says, IoFailed."""
    try:
        checkpoint.verify(directory, manifest, on_bytes)
    except OSError as error:
        raise IoFailed(f"{error.filename or directory}: {error.strerror}") from error


def check_state(directory: Path, manifest: Manifest, on_keys: Callable[[int], None]) -> DatabaseSummary:
    """Read the whole database. Raises CorruptData, also when it stands elsewhere than the manifest says, IoFailed."""
    found = inspection.inspect(directory, on_keys)
    if found.position != (manifest.index, manifest.revision, manifest.clock_ms):
        raise CorruptData(f"the database of {directory} is at {found.position}; its manifest says something else")
    return found


def read_all(directory: Path, manifest: Manifest) -> DatabaseSummary:
    """`check_state`, with its progress: what was damaged before the files got their checksums shows only so."""
    estimate = inspection.keys_estimate(directory)
    total = estimate if estimate >= progress.FIRST_REPORT else None  # of few keys it is far from the truth
    with progress.display("keys", total, "keys") as advance:
        return check_state(directory, manifest, advance)


def mark_verified(directory: Path, manifest: Manifest, target_dir: str) -> None:
    """For the nodes, if backups are kept in `target_dir` and this is one of them. A failure is none of the backup."""
    if target_dir and directory.resolve().parent == Path(target_dir).resolve():
        try:
            verified_backups.record_verified(directory.resolve(), manifest.created)
        except OSError as error:
            logger("backup").warning("the backup cannot be noted as verified", why=str(error))


def verify_and_describe(directory: Path, manifest: Manifest, target_dir: str) -> str:
    """`read_all` of a backup that was just made, in words. Raises CorruptData."""
    try:
        found = read_all(directory, manifest)
        mark_verified(directory, manifest, target_dir)
        return f"{found.keys:,} keys"
    except (IoFailed, OSError) as error:  # the backup is complete; to look into it needs room in TMPDIR
        return f"keys not read ({error}; verify it later)"
