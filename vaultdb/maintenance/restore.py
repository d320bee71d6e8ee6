"""A backup becomes the data of a new cluster, while nothing of it runs.

Every node gets its own copy of the database, its revision bumped, and a log that begins at the backup's index with the
nodes of the configuration as members of a cluster with another id: no node of the old one is listened to. The id
follows from what is restored, how, and for which nodes, so it is the same wherever the same command is given: on five
machines, say, each of which then runs its own node.

All is made below `.restoring` in the data directory and renamed from there node by node. As long as that directory is
there no node starts: part of a restored cluster would be a cluster of its own, with part of the data. A node's
directory that already exists may be a mount point or a link to another disk, so its data is built inside it instead.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.cluster import preflight, record
from vaultdb.config import Config, NodeConfig
from vaultdb.consensus.members.new_log import create_log
from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance.owner import copy_owner
from vaultdb.runtime import checkpoint, clock, disks
from vaultdb.runtime.checkpoint import Manifest, ManifestFile
from vaultdb.runtime.failpoints import reach
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.history.key_history import RestoreGap, with_gap
from vaultdb.supervisor import restore_note
from vaultdb.supervisor.ownership import DataLock, check_restored, make_data_dir, nearest_existing, restoring_dir
from vaultdb.versions import Versions

REVISIONS_BUMP = 1_000_000_000
"""At ten thousand writes a second a cluster gives out so many in a day and four hours of writing without a pause."""
_CHUNK_BYTES = 1 << 20


class RestoreResult(NamedTuple):
    manifest: Manifest
    revision: int
    """Of the restored data; the next write gets a higher one."""


def restore(
    config: Config,
    source: Path,
    manifest: Manifest,
    revisions_bump: int,
    on_bytes: Callable[[int], None],
    *,
    only: Sequence[NodeConfig] = (),
) -> RestoreResult:
    """Make the data directories of all nodes, or of `only` some, from the backup in `source`. `on_bytes` is told what
    has been read. The files are compared with their checksums; that their content was whole when these were made, the
    caller has seen to (verify.check_state).

    Raises AlreadyOwned when anything runs on the data, Unavailable when there is data already, CorruptData when the
    backup is damaged, IoFailed. Then nothing is left of it, unless this process was killed, or failed while it put the
    nodes in their places: then `.restoring` is.
    """
    nodes = list(only) or [config.node(address.id) for address in config.nodes]
    check_targets(config, nodes)
    check_free_space([node.data_dir for node in nodes], manifest.total_bytes)
    make_data_dir(config.data_path)
    staging = restoring_dir(config.data_path)
    places = [node.data_dir / staging.name if node.data_dir.exists() else staging / node.name for node in nodes]
    with contextlib.ExitStack() as cleanup:
        lock = DataLock.acquire(record.lock_path(config))
        cleanup.callback(lock.release)
        try:
            copy_owner(record.lock_path(config), config.data_path)
            staging.mkdir(mode=0o700)
            checkpoint.sync_directory(config.data_path)
            reach("restore.begun")
            with _removed_on_failure(*places, staging):
                copy_owner(staging, config.data_path)
                make_nodes(config, places, nodes, source, manifest, revisions_bump, on_bytes)
                checkpoint.sync_directory(config.data_path)
                reach("restore.made")
            for node, place in zip(nodes, places, strict=True):
                _put_in_place(place, node)
                reach("restore.placed")
            checkpoint.sync_directory(config.data_path)
            staging.rmdir()
            checkpoint.sync_directory(config.data_path)
        except OSError as error:
            raise IoFailed(f"{error.filename or config.data_path}: {error.strerror}") from error
    return RestoreResult(manifest, manifest.revision + revisions_bump)


def _put_in_place(place: Path, node: NodeConfig) -> None:
    if place.parent != node.data_dir:
        place.rename(node.data_dir)
        return
    with contextlib.suppress(PermissionError):  # A volume may belong to another user.
        node.data_dir.chmod(0o700)
        copy_owner(node.data_dir.resolve(), place)
    disks.move_up(place)
    checkpoint.sync_directory(node.data_dir)


def make_nodes(
    config: Config,
    places: Sequence[Path],
    nodes: Sequence[NodeConfig],
    source: Path,
    manifest: Manifest,
    revisions_bump: int,
    on_bytes: Callable[[int], None],
) -> str:
    """Make the data directories of `nodes` at `places`, durably. Returns the id of their cluster, of which all
    nodes of `config` are voters. Raises CorruptData, IoFailed or OSError; something may be left then.
    """
    cluster_id = new_cluster_id(config, manifest, revisions_bump)
    databases = _make_databases(places, nodes)
    copy_verified(source, manifest, databases, on_bytes)
    for node, database in zip(nodes, databases, strict=True):
        in_use = _bump_revision(database, config, manifest, revisions_bump)
        log_dir = database.parent / node.log_dir.name
        create_log(log_dir, config.cluster.name, node.id, config.nodes, cluster_id, manifest.index, in_use)
        note = restore_note.render_note(manifest.created, manifest.revision)
        checkpoint.write_durably(database.parent / restore_note.NOTE_NAME, note)
        copy_owner(database.parent, config.data_path)
        checkpoint.sync_directory(database.parent)
        checkpoint.sync_directory(database.parent.parent)
    return cluster_id


def new_cluster_id(config: Config, manifest: Manifest, revisions_bump: int) -> str:
    """32 hexadecimal digits."""
    nodes = sorted((address.id, address.name) for address in config.nodes)  # machines may see addresses differently
    inputs = json.dumps([manifest.document(), revisions_bump, config.cluster.name, nodes], sort_keys=True)
    return hashlib.blake2b(inputs.encode(), digest_size=16).hexdigest()


def check_targets(config: Config, nodes: Sequence[NodeConfig]) -> None:
    """Raises AlreadyOwned, WrongIdentity or Unavailable when there is anything in the way."""
    preflight.check_data_free(config)
    check_restored(config.data_path)
    taken = [str(node.data_dir) for node in nodes if not disks.is_empty_or_missing(node.data_dir)]
    if taken:
        raise Unavailable(f"there is data already: {', '.join(taken)}; move it away first, or choose another --data")


def check_free_space(directories: Sequence[Path], copy_bytes: int) -> None:
    """Raises IoFailed unless a copy fits into each of the directories, which need not exist yet."""
    needed: Counter[int] = Counter()
    for directory in directories:
        existing = nearest_existing(directory)
        needed[existing.stat().st_dev] += copy_bytes
        free_bytes, needed_bytes = disks.free_bytes(existing), needed[existing.stat().st_dev]
        if free_bytes < needed_bytes:
            raise IoFailed(f"{existing} has {free_bytes} bytes free; the copies need at least {needed_bytes}")


@contextlib.contextmanager
def _removed_on_failure(*directories: Path) -> Iterator[None]:
    try:
        yield
    except BaseException:
        for directory in directories:
            shutil.rmtree(directory, ignore_errors=True)
        raise


def _make_databases(places: Sequence[Path], nodes: Sequence[NodeConfig]) -> list[Path]:
    databases = [place / node.database_dir.name for place, node in zip(places, nodes, strict=True)]
    for database in databases:
        for directory in (database.parent, database):
            directory.mkdir(mode=0o700)
    return databases


def copy_verified(source: Path, manifest: Manifest, targets: list[Path], on_bytes: Callable[[int], None]) -> None:
    """Each file is read once and written to all. Raises CorruptData that names every file which is not as it should
    be.
    """
    there = disks.names_in(source) - {checkpoint.MANIFEST_NAME}
    faults = [f"{name} is not in the manifest" for name in sorted(there - {file.name for file in manifest.files})]
    for file in manifest.files:
        if file.name not in there:
            faults.append(f"{file.name} is missing")
        elif not _copy(source / file.name, file, targets, on_bytes):
            faults.append(f"{file.name} is damaged: it is not as the manifest describes it")
    if faults:
        raise CorruptData(f"{source}: " + "; ".join(faults))
    for target in targets:
        checkpoint.sync_directory(target)


def _copy(path: Path, file: ManifestFile, targets: list[Path], on_bytes: Callable[[int], None]) -> bool:
    """False: it is another file than the manifest describes."""
    digest = hashlib.sha256()
    size_bytes = 0
    with contextlib.ExitStack() as files:
        content = files.enter_context(path.open("rb", buffering=0))
        copies = [files.enter_context(open(target / file.name, "xb", opener=disks.open_private)) for target in targets]
        while chunk := content.read(_CHUNK_BYTES):
            digest.update(chunk)
            size_bytes += len(chunk)
            for copy in copies:
                copy.write(chunk)
            on_bytes(len(chunk))
        for copy in copies:
            copy.flush()
            os.fsync(copy.fileno())
    return (size_bytes, digest.hexdigest()) == (file.bytes, file.sha256)


def _bump_revision(database: Path, config: Config, manifest: Manifest, revisions_bump: int) -> Versions:
    """Move the revision on and void the tokens of the backup, durably: those that were revoked since must not come
    back. Returns the formats that the state needs. Raises CorruptData when the database stands elsewhere than the
    manifest says.
    """
    engine = Engine(database, config.storage)
    try:
        position = engine.position()
        if position != (manifest.index, manifest.revision, manifest.clock_ms):
            raise CorruptData(f"the database of the backup is at {position}, which is not what its manifest says")
        voided = dict.fromkeys(engine.existing((limits.TOKENS_KEY,)))
        bumped = position._replace(revision=position.revision + revisions_bump)
        gap = RestoreGap(position.revision, bumped.revision, clock.wall_ms())
        engine.write(voided, bumped, with_gap(engine, gap) if engine.retention.rules else {})
        engine.flush()
        return engine.in_use()
    finally:
        engine.close()
