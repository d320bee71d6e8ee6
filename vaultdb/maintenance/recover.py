"""Recovers from the loss of a majority by creating a new single-node cluster from the most up-to-date survivor.

The new data is built in `.recovering` in the data directory, and nothing else is touched, so a killed command can
simply start over. When that directory holds the new data and a file that lists the remaining renames, it is renamed to
`.restoring`, which keeps nodes from starting. Only then is the old data moved aside and the new data put in its place.
If that is interrupted, running the command again completes the listed renames.

The data of other survivors in the same directory is moved aside too. If those survivors were started, they would
announce the old cluster to new, empty nodes, and the new nodes would conclude that they had lost their data.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from vaultdb import config as configuration
from vaultdb.cluster import preflight, record
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import CorruptData, IoFailed, Unavailable, WrongIdentity
from vaultdb.maintenance import progress, restore, stopped_node, verify
from vaultdb.maintenance.archive import lineage
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.maintenance.owner import copy_owner
from vaultdb.runtime import checkpoint, clock, disks
from vaultdb.runtime.failpoints import reach
from vaultdb.supervisor.ownership import RECOVERY_NAME, DataLock, check_restored, make_data_dir, restoring_dir

_SOURCE = "recover"
_STATE = ".state"
"""The name of the temporary directory for the checkpoint of the surviving node's data. It cannot collide with a node's
name.
"""


@dataclass(frozen=True)
class RecoveryResult:
    """The outcome of a recovery. It is also saved before the final renames, so that an interrupted recovery can be
    completed; the field names are part of that file's format.
    """

    node: str
    moved: dict[str, str]
    """Maps each node of the old cluster to the new name of its data directory."""
    index: int
    revision: int
    """The revision of the recovered data. The next write gets a higher revision."""
    unconfirmed: int
    """The number of entries at the end of the surviving node's log that the node did not know to be committed."""
    old_revision: int | None = None
    """The revision of the data before it was raised. Earlier releases did not save it."""
    notice: str = ""
    """What the operator must know about the new cluster's tokens and tapes."""


@dataclass(frozen=True, kw_only=True)
class RecoveryOptions:
    revisions_bump: int | None
    """The operator's choice, or None for a number that avoids all archived revisions."""
    keep_tokens: bool
    is_listed: bool
    """True if the node is in the configuration file, and false if it joined later."""
    warn: Callable[[str], None]


def target_of(config: Config, source: Path, end: LogEnd, name: str | None) -> NodeConfig:
    """Return the node that will get the data of `source`. This is the node called `name` or, if `name` is None, the
    node that the data came from.

    Raises WrongIdentity if the data belongs to another cluster or to no node of `config`, and Unavailable if the node's
    directory cannot be replaced.
    """
    if end.cluster != config.cluster.name:
        raise WrongIdentity(f"{source} belongs to the cluster {end.cluster!r}, not to {config.cluster.name!r}")
    chosen = [one for one in config.nodes if one.name == name]
    chosen = chosen or [one for one in config.nodes if str(one.id) == (name or str(end.node))]
    if not chosen:
        names = ", ".join(address.name for address in config.nodes)
        raise WrongIdentity(
            f"{source} belongs to node {end.node}, which is not configured; use --node to recover it as one of {names}"
        )
    node = config.node(chosen[0].id)
    is_taken = not disks.is_empty_or_missing(node.data_dir)
    if is_taken and node.data_dir.resolve() != source.resolve():
        raise Unavailable(f"data already exists in {node.data_dir}; move it away first, or choose another --data")
    for directory in (node.data_dir, *(other.node.data_dir for other in stopped_node.find_local(config)[0])):
        if directory.is_mount() and not directory.is_symlink():
            raise Unavailable(f"recovery must rename {directory}, but it is a mount point; use another data directory")
    if not is_taken and node.data_dir.is_symlink():
        raise Unavailable(f"{node.data_dir} is a symbolic link; remove the link, or choose another --data")
    return node


def recover(config: Config, node: NodeConfig, source: Path, options: RecoveryOptions) -> RecoveryResult:
    """Turn `node` into a single-node cluster with all the data of the data directory `source`.

    Raises AlreadyOwned if the data is in use, CorruptData if it is damaged, or IoFailed. The old data is then still in
    place, unless the final renames had begun, in which case `finish` completes them.
    """
    preflight.check_data_free(config)
    check_restored(config.data_path)
    make_data_dir(config.data_path)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(DataLock.acquire(record.lock_path(config)).release)
        cleanup.enter_context(stopped_node.locked(source))
        try:
            copy_owner(record.lock_path(config), config.data_path)
            work = _work_dir(config)
            if work.exists():
                shutil.rmtree(work)
            with _removed_on_failure(work):
                work.mkdir(mode=0o700)
                result = _build_data_dir(config, node, source, work, options)
                checkpoint.write_durably(work / RECOVERY_NAME, json.dumps(asdict(result)))
                copy_owner(work, config.data_path)
                reach("recover.made")
            work.rename(restoring_dir(config.data_path))
            checkpoint.sync_directory(config.data_path)
            reach("recover.planned")
            _put_in_place(config, result)
        except OSError as error:
            raise IoFailed(f"{error.filename or config.data_path}: {error.strerror}") from error
    return result


def finish(config: Config) -> RecoveryResult | None:
    """Complete a recovery that was interrupted in its final renames, or return None if there is none. Raises
    AlreadyOwned or IoFailed.
    """
    plan = restoring_dir(config.data_path) / RECOVERY_NAME
    if not plan.exists():
        return None
    lock = DataLock.acquire(record.lock_path(config))
    try:
        result = RecoveryResult(**json.loads(plan.read_text(encoding="utf-8")))
        _put_in_place(config, result)
    except OSError as error:
        raise IoFailed(f"{error.filename or plan}: {error.strerror}") from error
    except (ValueError, TypeError) as error:  # the file was written durably, so this is damage
        raise CorruptData(f"cannot finish the interrupted recovery, because the file {plan} is damaged") from error
    finally:
        lock.release()
    return result


def _build_data_dir(
    config: Config, node: NodeConfig, source: Path, work: Path, options: RecoveryOptions
) -> RecoveryResult:
    """Build the node's new data directory inside `work`. The result says which old directories must be moved aside to
    put it in place.
    """
    state = work / _STATE
    captured = stopped_node.capture(source, state, config.storage)
    manifest = captured.manifest
    bump = lineage.choose_bump(
        [config.backup.archive], manifest.revision, options.revisions_bump, must_agree=False, warn=options.warn
    )
    restore.check_free_space([config.data_path], manifest.total_bytes)
    verify.read_all(state, manifest)
    alone = configuration.with_nodes(replace(config, placement={}), (node.me,), _SOURCE)  # It must vote.
    with progress.display("recover", manifest.total_bytes) as advance:
        made = restore.make_nodes(
            alone, [work / node.name], [node], state, manifest, bump, advance, keep_tokens=options.keep_tokens
        )
    old_identity, identity = (directory / node.identity_path.name for directory in (source, work / node.name))
    if has_joined := manifest.node == node.id and old_identity.exists():
        shutil.copyfile(old_identity, identity)  # the new identity keeps its listen address
    if has_joined or not options.is_listed:  # without this file, `node --join` would try to join the lost cluster
        JoinedIdentity(config.cluster.name, made.cluster_id, node.me, (node.me,)).write(identity)
    shutil.rmtree(state)
    others, _ = stopped_node.find_local(config)
    return RecoveryResult(
        node=node.name,
        moved={other.node.name: _unused_aside_name(other.node) for other in others},
        index=manifest.index,
        revision=made.revision,
        unconfirmed=captured.unconfirmed,
        old_revision=manifest.revision,
        notice=made.notice(),
    )


def _put_in_place(config: Config, result: RecoveryResult) -> None:
    """Move the old data aside and the new data into its place. Steps that are already done are skipped."""
    staging, work = restoring_dir(config.data_path), _work_dir(config)
    new, place = staging / result.node, config.data_path / result.node
    if new.exists():
        with contextlib.suppress(OSError):
            place.rmdir()  # an empty one is not worth keeping
        for name, aside in result.moved.items():
            if not (config.data_path / aside).exists():
                (config.data_path / name).rename(config.data_path / aside)
        checkpoint.sync_directory(config.data_path)
        reach("recover.moved")
        new.rename(place)
        checkpoint.sync_directory(config.data_path)
        reach("recover.placed")
    staging.rename(work)
    checkpoint.sync_directory(config.data_path)
    shutil.rmtree(work)


def _unused_aside_name(node: NodeConfig) -> str:
    stamp = clock.wall_ms() // 1000
    while os.path.lexists(node.data_dir.with_name(name := f"{node.name}.old-{stamp}")):
        stamp += 1
    return name


def _work_dir(config: Config) -> Path:
    return config.data_path / ".recovering"


@contextlib.contextmanager
def _removed_on_failure(work: Path) -> Iterator[None]:
    try:
        yield
    except BaseException:
        shutil.rmtree(work, ignore_errors=True)
        raise
