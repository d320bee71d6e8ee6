"""Replaces the database with a snapshot that was received from a peer.

    1. db → db.replaced             the old state is complete, under another name
    2. received/NAME → db           the new state is complete
    3. db.replaced is deleted

The directories are synced after each step. `recover` handles the three states that a crash can leave: without `db`, the
old state is moved back; with both directories, the new one stays; with only `db`, there is nothing to do.

The manifest moves into `db` with the files. As long as it is there, the database has not been written to, and must be
at exactly the position that the manifest names.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from vaultdb.config import NodeConfig
from vaultdb.errors import CorruptData, IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime.checkpoint import MANIFEST_NAME, is_plain_name, load, sync_directory
from vaultdb.runtime.failpoints import reach


def recover(node: NodeConfig, heartbeat: Callable[[], None]) -> None:
    """Clean up after an installation that a crash interrupted, calling `heartbeat` regularly. Raises IoFailed."""
    replaced = _replaced_dir(node)
    try:
        if not replaced.exists():
            return
        if node.database_dir.exists():
            _delete(replaced, heartbeat)
        else:
            replaced.rename(node.database_dir)
        sync_directory(node.data_dir)
    except OSError as error:
        raise _install_error(error) from error


def check(node: NodeConfig, name: str, index: int) -> bool:
    """Return whether the snapshot received/`name` exists.

    Raise CorruptData if it exists but is not a complete state at `index`. Its checksums were verified when it was
    received.
    """
    if not is_plain_name(name):
        raise CorruptData(f"{name[:100]!r} is not a valid snapshot name")
    directory = node.received_dir / name
    try:
        if not directory.exists():
            return False
        manifest = load(directory)
        if manifest.index != index:
            raise CorruptData(
                f"cannot install the snapshot {directory}: it is at log index {manifest.index}, but this node's log"
                f" requires one at index {index}"
            )
        for file in manifest.files:
            size_bytes = (directory / file.name).stat().st_size
            if size_bytes != file.bytes:
                raise CorruptData(
                    f"the snapshot file {directory / file.name} has {size_bytes} bytes; it should have {file.bytes}"
                )
    except (CorruptData, OSError) as error:
        if not directory.exists():  # it was removed meanwhile, which happens atomically
            return False
        if isinstance(error, FileNotFoundError):
            raise CorruptData(f"{error.filename} is missing from the received snapshot") from error
        if isinstance(error, OSError):
            raise _install_error(error) from error
        raise
    return True


def swap_in(node: NodeConfig, name: str, heartbeat: Callable[[], None]) -> None:
    """Replace the database, which must be closed, with received/`name`. After IoFailed, `recover` must be called."""
    replaced = _replaced_dir(node)
    try:
        reach("install.begun")
        node.database_dir.rename(replaced)
        sync_directory(node.data_dir)
        reach("install.moved_away")
        (node.received_dir / name).rename(node.database_dir)
        reach("install.moved_in")
        sync_directory(node.data_dir)
        sync_directory(node.received_dir)
        reach("install.durable")
        _delete(replaced, heartbeat)
        sync_directory(node.data_dir)
        reach("install.deleted")
    except OSError as error:
        raise _install_error(error) from error


def confirm(database: Path, position: AppliedPosition) -> None:
    """Check a newly installed database against its manifest. Call this after opening it, before any write.

    Raise CorruptData if `position` is not the one that the manifest names.
    """
    if not (database / MANIFEST_NAME).exists():
        return
    try:
        manifest = load(database)
        expected = AppliedPosition(manifest.index, manifest.revision, manifest.clock_ms)
        if position != expected:
            raise CorruptData(
                f"the installed database {database} does not match its snapshot: it is at log index"
                f" {position.applied_index} (revision {position.revision}, timestamp {position.clock_ms}), but its"
                f" manifest says {manifest.index} (revision {manifest.revision}, timestamp {manifest.clock_ms})"
            )
        (database / MANIFEST_NAME).unlink()
        sync_directory(database)
    except OSError as error:
        raise _install_error(error) from error
    reach("install.confirmed")


def _replaced_dir(node: NodeConfig) -> Path:
    return node.database_dir.with_name(node.database_dir.name + ".replaced")


def _delete(directory: Path, heartbeat: Callable[[], None]) -> None:
    """Delete a directory file by file, with heartbeats in between, because large files take a while."""
    for path in directory.iterdir():
        path.unlink()
        heartbeat()
        reach("install.deleting")
    directory.rmdir()


def _install_error(error: OSError) -> IoFailed:
    path = f"{error.filename}: " if error.filename else ""  # A failed sync names no file.
    return IoFailed(f"cannot install the received snapshot: {path}{error.strerror}")
