"""Reads the full state of a stopped node without the rest of the cluster: its database, plus the log entries after it.

The state includes entries that the node did not know to be committed. A majority may have stored them, and their
clients may have been answered. Only the other nodes would know.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from vaultdb import __version__
from vaultdb.config import Config, NodeConfig, StorageSettings
from vaultdb.consensus import offline_log
from vaultdb.errors import AlreadyOwned, IoFailed, NotFound, Unavailable, VaultError
from vaultdb.maintenance import loginspect, progress
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.runtime import checkpoint, clock
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.storage.snapshots.replay import ReplayLog, replay
from vaultdb.supervisor.ownership import holder_of


class CapturedState(NamedTuple):
    """A checkpoint made from a stopped node's database and log."""

    manifest: Manifest
    term: int
    """The term of the last log entry."""
    unconfirmed: int
    """The number of entries at the end of the log that are not known to be committed."""


class StoppedNode(NamedTuple):
    """A node with data on this machine, and the end of its log."""

    node: NodeConfig
    end: LogEnd


def unconfirmed_text(entries: int) -> str:
    if entries == 0:
        return "All entries were committed."
    if entries == 1:
        return "It is not known whether the last entry was committed."
    return f"It is not known whether the last {entries} entries were committed."


def find_local(config: Config) -> tuple[list[StoppedNode], list[str]]:
    """Return the nodes of `config` that have a log on this machine, and an error message for each log that cannot be
    read.
    """
    found, faults = [], []
    for node in (config.node(address.id) for address in config.nodes):
        if node.log_dir.is_dir():
            try:
                found.append(StoppedNode(node, read_log_end(node.data_dir)))
            except VaultError as error:
                faults.append(f"Skipped {node.name}: {error}.")
    return found, faults


def check_one_cluster(nodes: list[StoppedNode], advice: str) -> None:
    """Raise Unavailable if the nodes belong to different clusters, whose logs cannot be compared."""
    names = {one.end.cluster_id: one.node.name for one in nodes if one.end.cluster_id}
    if len(names) > 1:
        raise Unavailable(f"{' and '.join(names.values())} belong to different clusters; {advice}")


def most_up_to_date(config: Config, warn: Callable[[str], None]) -> NodeConfig:
    """Return the local node with the newest log, and warn about each unreadable one. Raises Unavailable."""
    found, faults = find_local(config)
    if not found:
        message = f"no node has readable data in {config.data_path}; use --node to back up a running node."
        raise Unavailable(" ".join([message, *faults]))
    check_one_cluster(found, "choose a node with --node")
    for fault in faults:
        warn(f"{fault} It may have later writes.")
    return max(found, key=lambda one: one.end.position).node


def read_log_end(node_dir: Path) -> LogEnd:
    """Return the end of the log in the data directory `node_dir`.

    Raises Unavailable if the log is missing or empty, CorruptData, or IoFailed.
    """
    if not (node_dir / "log").is_dir():
        raise Unavailable(f"{node_dir} is not a node's data directory: it contains no log")
    try:
        end = loginspect.end_of(node_dir)
    except NotFound as error:
        raise Unavailable(str(error)) from error
    except OSError as error:
        raise IoFailed(f"{error.filename or node_dir}: {error.strerror}") from error
    if end.index == 0:
        raise Unavailable(f"the log in {node_dir} is empty, because the node was never part of a cluster")
    return end


@contextlib.contextmanager
def locked(node_dir: Path) -> Iterator[None]:
    """Hold a shared lock on `node_dir` during the block, so that no node can run on it. Raises AlreadyOwned or
    IoFailed.

    Nothing is written, so this also works on a read-only copy.
    """
    lock = node_dir / "lock"
    try:
        fd = os.open(lock, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:  # a copy of the data without the lock file
        yield
        return
    except OSError as error:
        raise IoFailed(f"{lock}: {error.strerror}") from error
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise AlreadyOwned(f"{node_dir} is in use by {holder_of(lock)}: stop that node first") from error
        yield
    finally:
        os.close(fd)


def capture(node_dir: Path, target: Path, settings: StorageSettings) -> CapturedState:
    """Write the full state of the stopped node in `node_dir` to `target`, as a database checkpoint with a manifest of
    checksums.

    Its table files may be hard links to the node's. Temporary files next to `target` are removed at the end. Raises
    CorruptData, WrongRelease or IoFailed.
    """
    end = read_log_end(node_dir)
    try:
        with offline_log.open_offline_log(node_dir / "log", end.cluster, end.node, target.parent) as log:
            entries = ReplayLog(log.base_index, log.last_index, log.payloads)
            with progress.display("log", log.last_index - log.base_index, "entries") as advance:
                replayed = replay(node_dir, entries, settings, target, advance)
        index, revision, clock_ms = replayed.position
        created = datetime.fromtimestamp(clock.wall_ms() // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        manifest = Manifest(
            cluster=end.cluster, node=end.node, index=index, revision=revision, clock_ms=clock_ms,
            cluster_id=end.cluster_id, created=created, version=__version__,
        )  # fmt: skip
        sealed = checkpoint.seal(target, manifest)
    except OSError as error:
        raise IoFailed(f"{error.filename or node_dir}: {error.strerror}") from error
    return CapturedState(sealed, end.term, index - max(log.commit_index, replayed.stored_index))
