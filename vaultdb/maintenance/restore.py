"""Creates the data directories of a new cluster from a backup, while none of its nodes is running.

Every node gets its own copy of the database with a bumped revision, and a log that begins at the backup's index. The
configured nodes become the members of a cluster with a new id, so nodes of the old cluster are ignored. If the nodes
are on several machines or restored one by one, the id is derived from the backup, the options and the nodes, so that
each machine can restore its own node. Otherwise it is random, so that clients can tell two restores of a backup apart.

Everything is built under `.restoring` in the data directory, and then renamed into place node by node. No node starts
while that directory exists, because a partly restored cluster would have only part of the data. A node directory that
already exists may be a mount point or a link to another disk, so its data is built inside it instead.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import secrets
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from vaultdb.cluster import preflight, record
from vaultdb.config import Config, NodeConfig
from vaultdb.consensus.members.new_log import create_log
from vaultdb.errors import CorruptData, IoFailed, Unavailable
from vaultdb.maintenance import restored_tokens
from vaultdb.maintenance.owner import copy_owner
from vaultdb.maintenance.progress import size_text
from vaultdb.net import hosts
from vaultdb.runtime import checkpoint, clock, disks
from vaultdb.runtime.checkpoint import Manifest, ManifestFile
from vaultdb.runtime.failpoints import reach
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.history.key_history import RestoreGap, with_gap
from vaultdb.storage.snapshots.inspection import has_tapes
from vaultdb.supervisor import restore_note
from vaultdb.supervisor.ownership import DataLock, check_restored, make_data_dir, nearest_existing, restoring_dir
from vaultdb.versions import Versions

REVISIONS_BUMP = 1_000_000_000
"""The default increase of the revision, so that the old cluster's revisions are not reused. It covers 28 hours at
10,000 writes per second.
"""
_CHUNK_BYTES = 1 << 20
_TAPES_WARNING = (
    "Warning: if entries were appended to a tape after the restored state, their numbers will be assigned again."
    " External systems must identify an entry by its id (its key and revision), and not by its number."
)


class NewCluster(NamedTuple):
    cluster_id: str
    revision: int
    """The revision of the restored data. The next write gets a higher revision."""
    tokens: restored_tokens.RestoredTokens
    has_tapes: bool

    def notice(self, omitted_tokens: Collection[str] = ()) -> str:
        """Return what the operator must know about the cluster's tokens and tapes. It may be empty."""
        return "\n".join([_TAPES_WARNING] * self.has_tapes + self.tokens.notice(omitted_tokens))


def describe_backup(manifest: Manifest, keys: int) -> str:
    """Return the sentence from which the operator can tell whether this is the right backup."""
    return (
        f"The backup is of the cluster {manifest.cluster} (id {manifest.cluster_id or 'unknown'}) as of"
        f" {manifest.created or 'an unknown time'}, and contains {keys:,} key{'s' * (keys != 1)}."
    )


def restore(
    config: Config,
    source: Path,
    manifest: Manifest,
    revisions_bump: int,
    on_bytes: Callable[[int], None],
    *,
    only: Sequence[NodeConfig] = (),
    keep_tokens: bool = False,
) -> NewCluster:
    """Create the data directories of all nodes, or of those in `only`, from the backup in `source`.

    `on_bytes` is called with the size of each chunk that is read. The files are verified against their checksums.
    Checking the database itself is up to the caller (`verify.check_state`).

    Raises AlreadyOwned if the data is in use, Unavailable if there is data already, CorruptData if the backup is
    damaged, or IoFailed. Nothing is left behind then. Only if this process is killed, or fails during the final
    renames, does `.restoring` remain.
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
                made = make_nodes(
                    config, places, nodes, source, manifest, revisions_bump, on_bytes, keep_tokens=keep_tokens
                )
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
    return made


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
    *,
    keep_tokens: bool = False,
) -> NewCluster:
    """Durably create the data directories of `nodes` at `places`, for a new cluster.

    All nodes of `config` are its members. Raises CorruptData, IoFailed or OSError, and may leave partial data behind.
    """
    machines = {"" if hosts.is_loopback(address.host) else address.host for address in config.nodes}
    if len(nodes) == len(config.nodes) and len(machines) == 1:
        cluster_id = secrets.token_hex(16)
    else:
        cluster_id = new_cluster_id(config, manifest, revisions_bump, keep_tokens=keep_tokens)
    databases = _make_databases(places, nodes)
    copy_verified(source, manifest, databases, on_bytes)
    for node, database in zip(nodes, databases, strict=True):
        in_use, tokens, tapes = _bump_revision(database, config, manifest, revisions_bump, keep_tokens=keep_tokens)
        log_dir = database.parent / node.log_dir.name
        create_log(
            log_dir,
            config.cluster.name,
            node.id,
            config.nodes,
            cluster_id,
            manifest.index,
            in_use,
            learners=config.learners,
        )
        note = restore_note.render_note(manifest.created, manifest.revision)
        checkpoint.write_durably(database.parent / restore_note.NOTE_NAME, note)
        copy_owner(database.parent, config.data_path)
        checkpoint.sync_directory(database.parent)
        checkpoint.sync_directory(database.parent.parent)
    return NewCluster(cluster_id, manifest.revision + revisions_bump, tokens, tapes)


def new_cluster_id(config: Config, manifest: Manifest, revisions_bump: int, *, keep_tokens: bool = False) -> str:
    """Derive the restored cluster's id, 32 hexadecimal digits, from the backup and the configuration."""
    nodes = sorted((address.id, address.name) for address in config.nodes)  # addresses may differ between machines
    state = manifest.document() | {"files": []}  # two replays of an archive give the same state in different files
    inputs = json.dumps(
        [state, revisions_bump, config.cluster.name, nodes, keep_tokens, *sorted(config.learners)], sort_keys=True
    )
    return hashlib.blake2b(inputs.encode(), digest_size=16).hexdigest()


def check_targets(config: Config, nodes: Sequence[NodeConfig]) -> None:
    """Raise AlreadyOwned, WrongIdentity or Unavailable unless the nodes' data directories are unused and empty."""
    preflight.check_data_free(config)
    check_restored(config.data_path)
    taken = [str(node.data_dir) for node in nodes if not disks.is_empty_or_missing(node.data_dir)]
    if taken:
        raise Unavailable(f"data already exists in {', '.join(taken)}; move it away first, or choose another --data")


def check_free_space(directories: Sequence[Path], copy_bytes: int) -> None:
    """Raise IoFailed unless there is enough free space to put a copy of the backup, of `copy_bytes`, into every one of
    the directories. They need not exist yet.
    """
    needed: Counter[int] = Counter()
    for directory in directories:
        existing = nearest_existing(directory)
        needed[existing.stat().st_dev] += copy_bytes
        free_bytes, needed_bytes = disks.free_bytes(existing), needed[existing.stat().st_dev]
        if free_bytes < needed_bytes:
            raise IoFailed(
                f"not enough disk space in {existing}: the restore needs at least {size_text(needed_bytes)}, but only"
                f" {size_text(free_bytes)} is free"
            )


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
    """Copy the files of a backup to all `targets`, reading each file once.

    Raises CorruptData, naming every file that is missing, unexpected or damaged.
    """
    there = disks.names_in(source) - {checkpoint.MANIFEST_NAME}
    faults = [f"{name} is not in the manifest" for name in sorted(there - {file.name for file in manifest.files})]
    for file in manifest.files:
        if file.name not in there:
            faults.append(f"{file.name} is missing")
        elif not _copy(source / file.name, file, targets, on_bytes):
            faults.append(f"{file.name} is damaged: its size or checksum does not match the manifest")
    if faults:
        raise CorruptData(f"{source}: " + "; ".join(faults))
    for target in targets:
        checkpoint.sync_directory(target)


def _copy(path: Path, file: ManifestFile, targets: list[Path], on_bytes: Callable[[int], None]) -> bool:
    """Copy one file to all `targets`, and return whether its size and checksum match the manifest."""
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


def _bump_revision(
    database: Path, config: Config, manifest: Manifest, revisions_bump: int, *, keep_tokens: bool
) -> tuple[Versions, restored_tokens.RestoredTokens, bool]:
    """Durably raise the database's revision by `revisions_bump`, and remove its tokens (restored_tokens.py).

    Return the format versions that the data needs, what became of its tokens, and whether it has tapes. Raises
    CorruptData if the database's log index, revision or clock differs from the manifest.
    """
    engine = Engine(database, config.storage, auto_compaction=False)  # There may be no space for a compaction.
    try:
        position = engine.position()
        if position != (manifest.index, manifest.revision, manifest.clock_ms):
            raise CorruptData(
                f"the backup is damaged: its database (log index {position.applied_index}, revision"
                f" {position.revision}) does not match its manifest; restore another backup"
            )
        tokens = restored_tokens.plan(engine, keep_tokens=keep_tokens)
        bumped = position._replace(revision=position.revision + revisions_bump)
        gap = RestoreGap(position.revision, bumped.revision, clock.wall_ms())
        engine.write(tokens.changes, bumped, with_gap(engine, gap) if engine.retention.rules else {})
        engine.flush()
        return engine.in_use(), tokens, has_tapes(engine)
    finally:
        engine.close()
