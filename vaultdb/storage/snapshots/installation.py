"""Puts a state that came from a peer in the place of the database.

    1. db → db.replaced             the old state is whole, under another name
    2. received/NAME → db           the new state is whole
    3. db.replaced is deleted

with both directories made durable after each renaming. A crash leaves one of three pictures, and `recover` turns each
into a whole state: no `db`, the old one goes back; both, the new one stays; one, nothing to do. The manifest travels
into `db` with the files: while it lies there, the database has not been opened since, and must stand at exactly the
position that the manifest names.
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
    """Clean up after an installation that a crash interrupted. Raises IoFailed. `heartbeat` is called now and then."""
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
    """False: there is no received/`name`, perhaps not any more. Raises CorruptData when it is anything but a complete
    state at `index`. Its contents were verified by whoever received it.
    """
    if not is_plain_name(name):
        raise CorruptData(f"{name[:100]!r} is no name of a received state")
    directory = node.received_dir / name
    try:
        if not directory.exists():
            return False
        manifest = load(directory)
        if manifest.index != index:
            raise CorruptData(f"{directory} holds the state at index {manifest.index}; it should be {index}")
        for file in manifest.files:
            size_bytes = (directory / file.name).stat().st_size
            if size_bytes != file.bytes:
                raise CorruptData(f"{directory / file.name} has {size_bytes} bytes; it should have {file.bytes}")
    except (CorruptData, OSError) as error:
        if not directory.exists():  # it went away meanwhile, as it does: whole
            return False
        if isinstance(error, FileNotFoundError):
            raise CorruptData(f"{error.filename} is missing in a received state") from error
        if isinstance(error, OSError):
            raise _install_error(error) from error
        raise
    return True


def swap_in(node: NodeConfig, name: str, heartbeat: Callable[[], None]) -> None:
    """Make received/`name` the database, which must be closed. Raises IoFailed: then `recover` has to be called."""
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
    """To be called with the position at which `database` was opened, before anything is written.

    Raises CorruptData when it was just installed and is not at the position that its manifest names.
    """
    if not (database / MANIFEST_NAME).exists():
        return
    try:
        manifest = load(database)
        expected = AppliedPosition(manifest.index, manifest.revision, manifest.clock_ms)
        if position != expected:
            raise CorruptData(f"the installed database {database} stands at {position}; its manifest says {expected}")
        (database / MANIFEST_NAME).unlink()
        sync_directory(database)
    except OSError as error:
        raise _install_error(error) from error
    reach("install.confirmed")


def _replaced_dir(node: NodeConfig) -> Path:
    return node.database_dir.with_name(node.database_dir.name + ".replaced")


def _delete(directory: Path, heartbeat: Callable[[], None]) -> None:
    """File by file: large ones take their time."""
    for path in directory.iterdir():
        path.unlink()
        heartbeat()
        reach("install.deleting")
    directory.rmdir()


def _install_error(error: OSError) -> IoFailed:
    return IoFailed(f"a received state cannot be installed: {error.filename}: {error.strerror}")
