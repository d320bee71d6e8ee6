"""A cluster whose majority is lost goes on as a new one, of one node, with what the best survivor has.

All is made in `.recovering` in the data directory, and nothing else is touched until then: a command that was killed is
given again, and begins anew. At the end that directory holds the node's new data and a plan, and takes the name
`.restoring`, with which no node starts. Only then the old data moves aside and the new into its place. Broken off
there, the same command goes on with the plan.

Data of other survivors in the same place moves aside, too. Started with it, they would tell new, empty nodes of the old
cluster, and those would believe that they had lost a disk.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from vaultdb import config as configuration
from vaultdb.cluster import discovery, preflight, record
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import CorruptData, IoFailed, Unavailable, WrongIdentity
from vaultdb.maintenance import progress, restore, stopped_node, verify
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.maintenance.owner import copy_owner
from vaultdb.runtime import checkpoint, clock, disks
from vaultdb.runtime.failpoints import reach
from vaultdb.supervisor.ownership import RECOVERY_NAME, DataLock, check_restored, make_data_dir, restoring_dir

_SOURCE = "recover"
_STATE = ".state"
"""No node has such a name."""


@dataclass(frozen=True)
class RecoveryResult:
    """The new cluster."""

    node: str
    moved: dict[str, str]
    """How the data directories are called now that belong to the old cluster, by the names of their nodes."""
    index: int
    revision: int
    """Of the new data; the next write gets a higher one."""
    unconfirmed: int
    """Entries at its end of which the survivor did not know that they were committed."""


# Which survivor is the right one.


@dataclass(frozen=True)
class Survivor:
    """Another node that is still there."""

    name: str
    end: LogEnd


def local_survivors(config: Config, source: Path) -> tuple[list[Survivor], list[str]]:
    """The nodes of `config` whose data lies on this machine, but for `source`; and a sentence for each that cannot be
    read.
    """
    found, faults = stopped_node.find_local(config)
    others = [one for one in found if one.node.data_dir.resolve() != source.resolve()]
    return [Survivor(str(one.node.data_dir), one.end) for one in others], faults


def running_survivors(config: Config, mine: LogEnd) -> list[Survivor]:
    """Those that answer. Raises Unavailable when one serves, for then there is a cluster, and when one does not tell
    how far it is.
    """
    found = []
    for observed in discovery.discover(config).nodes:
        if observed.serves and observed.cluster_id == mine.cluster_id:
            raise Unavailable(
                f"{observed.node.name} serves, so the cluster is there, and nothing has to be recovered; `rebuild` gives a"
                " damaged node its data anew"
            )
        if observed.serves:
            raise Unavailable(
                f"{observed.node.name} serves in another cluster of this name: let this node join that without its old"
                " data, or, if that is the one without the data you need, stop all its nodes first"
            )
        consensus = (observed.answer or {}).get("consensus") or {}
        if observed.cluster_id is None or observed.node.id == mine.node:
            continue
        if "last_term" not in consensus:
            raise Unavailable(
                f"{observed.node.name} runs a release that does not tell the term of its last entry: stop it, and compare"
                " the two with `log verify`"
            )
        position = {"term": consensus["last_term"], "index": consensus["stable_index"]}
        end = replace(mine, node=observed.node.id, cluster_id=observed.cluster_id, **position)
        found.append(Survivor(f"{observed.node.name} (running)", end))
    return found


def check_best(source: Path, mine: LogEnd, others: Sequence[Survivor]) -> None:
    """Raises Unavailable when one of the others has a newer log, when they are a majority together, and when one is of
    another cluster, which may have been recovered already.
    """
    foreign = next((other for other in others if other.end.cluster_id != mine.cluster_id), None)
    if foreign is not None:
        raise Unavailable(
            f"{foreign.name} belongs to another cluster of this name, perhaps to one that was recovered before: start"
            " that, or move the data of which you have no use away"
        )
    best = max(others, key=lambda other: other.end.position, default=None)
    if best is not None and best.end.position > mine.position:
        raise Unavailable(
            f"{best.name} has more: its last entry has term {best.end.term} and index {best.end.index}, that of"
            f" {source} term {mine.term} and index {mine.index}; recover from that node"
        )
    left = mine.voters & {mine.node, *(other.end.node for other in others)}
    if len(left) > len(mine.voters) // 2:
        raise Unavailable(
            f"{len(left)} of the {len(mine.voters)} voters are left, which is a majority: start them, and nothing is"
            " lost. Data that is of no use any more has to be moved away first"
        )


# Making the new cluster.


def target_of(config: Config, source: Path, end: LogEnd, name: str | None) -> NodeConfig:
    """The node that gets the data of `source`: the one called `name`, or else the one whose it was.

    Raises WrongIdentity when the data is of another cluster, or of no node of `config`; Unavailable when something is
    in its place.
    """
    if end.cluster != config.cluster.name:
        raise WrongIdentity(f"{source} belongs to the cluster {end.cluster!r}, not to {config.cluster.name!r}")
    chosen = [address for address in config.nodes if (address.id == end.node if name is None else address.name == name)]
    if not chosen:
        names = ", ".join(address.name for address in config.nodes)
        raise WrongIdentity(f"{source} is of node {end.node}, which the configuration lacks; choose --node of {names}")
    node = config.node(chosen[0].id)
    is_taken = not disks.is_empty_or_missing(node.data_dir)
    if is_taken and node.data_dir.resolve() != source.resolve():
        raise Unavailable(f"there is data already: {node.data_dir}; move it away first, or choose another --data")
    for directory in (node.data_dir, *(other.node.data_dir for other in stopped_node.find_local(config)[0])):
        if directory.is_mount() and not directory.is_symlink():
            raise Unavailable(f"{directory} is a mount point, which cannot be moved aside; choose another --data")
    if not is_taken and node.data_dir.is_symlink():
        raise Unavailable(f"{node.data_dir} is a link, which cannot be replaced; remove it, or choose another --data")
    return node


def recover(config: Config, node: NodeConfig, source: Path, revisions_bump: int, *, is_listed: bool) -> RecoveryResult:
    """Make `node` a cluster of its own, with all that the data directory `source` holds. `is_listed`: the configuration
    file has it; it did not join.

    Raises AlreadyOwned when anything runs on the data, CorruptData when that is damaged, IoFailed. Then the old data is
    where it was, unless the last steps were begun: those are for `finish`.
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
                result = _build_data_dir(config, node, source, revisions_bump, work, is_listed=is_listed)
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
    """End a recovery that was broken off in its last steps. None: there is none. Raises AlreadyOwned, IoFailed."""
    plan = restoring_dir(config.data_path) / RECOVERY_NAME
    if not plan.exists():
        return None
    lock = DataLock.acquire(record.lock_path(config))
    try:
        result = RecoveryResult(**json.loads(plan.read_text(encoding="utf-8")))
        _put_in_place(config, result)
    except OSError as error:
        raise IoFailed(f"{error.filename or plan}: {error.strerror}") from error
    except (ValueError, TypeError) as error:  # it was written durably
        raise CorruptData(f"{plan} is no plan of a recovery: {error}") from error
    finally:
        lock.release()
    return result


def _build_data_dir(
    config: Config, node: NodeConfig, source: Path, revisions_bump: int, work: Path, *, is_listed: bool
) -> RecoveryResult:
    """The node's new data directory, in `work`."""
    state = work / _STATE
    captured = stopped_node.capture(source, state, config.storage)
    manifest = captured.manifest
    restore.check_free_space([config.data_path], manifest.total_bytes)
    verify.read_all(state, manifest)
    alone = configuration.with_nodes(config, (node.me,), _SOURCE)
    with progress.display("recover", manifest.total_bytes) as advance:
        cluster_id = restore.make_nodes(alone, [work / node.name], [node], state, manifest, revisions_bump, advance)
    if not is_listed:
        identity = JoinedIdentity(config.cluster.name, cluster_id, node.me, (node.me,))
        identity.write(work / node.name / node.identity_path.name)
    shutil.rmtree(state)
    others, _ = stopped_node.find_local(config)
    return RecoveryResult(
        node=node.name,
        moved={other.node.name: _unused_aside_name(other.node) for other in others},
        index=manifest.index,
        revision=manifest.revision + revisions_bump,
        unconfirmed=captured.unconfirmed,
    )


def _put_in_place(config: Config, result: RecoveryResult) -> None:
    """Each step finds out whether it is done already."""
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
