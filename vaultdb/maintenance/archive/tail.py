"""Archives the end of the log from the disks of stopped nodes.

An archiver needs a quorum, and so cannot read the writes that are acknowledged while the nodes shut down. A node
applies a write before it acknowledges it, and flushes its database when it stops, so those writes are known to be
committed. Entries that may not be committed are left out, because the restarted cluster may replace them.
"""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from vaultdb import __version__, limits
from vaultdb.config import Config
from vaultdb.consensus.offline_log import OfflineLog, open_offline_log
from vaultdb.errors import Compacted, IoFailed, Lost, Unavailable, VaultError
from vaultdb.maintenance import stopped_node
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.replay import temporary_directory
from vaultdb.maintenance.archive.shipper import LogShipper
from vaultdb.maintenance.archive.source import LogPage
from vaultdb.maintenance.archive.store import Store
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.maintenance.stopped_node import StoppedNode
from vaultdb.runtime import checkpoint, clock
from vaultdb.storage.snapshots import inspection
from vaultdb.storage.snapshots.replay import ReplayLog, replay


class _StoppedLog(NamedTuple):
    """Implements `LogSource` for the committed part of a stopped node's log."""

    log: OfflineLog
    head: Position
    timeline: str
    cluster_id: str

    def read_log(self, after: int | None) -> LogPage:
        entries = []
        if after is not None and after < self.head.index:
            if after < self.log.base_index:
                raise Compacted(f"cannot archive log entry {after + 1}, because the node has already discarded it")
            entries = self.log.payloads(after + 1)[: min(self.head.index - after, limits.LOG_READ_ENTRIES_MAX)]
        return LogPage(entries, self.head, self.timeline, self.cluster_id)


def archive_tail(config: Config, store: Store) -> Position:
    """Make the newest committed state of the nodes on this machine restorable, and return its position.

    If the archived log cannot be continued, that state is uploaded as a base backup. Raises VaultError.
    """
    try:
        with contextlib.ExitStack() as cleanup:
            for address in config.nodes:
                cleanup.enter_context(stopped_node.locked(config.node(address.id).data_dir))
            committed, (node, end), faults = _last_committed(config)
            # On the nodes' file system, the copy of the database consists of hard links.
            state = cleanup.enter_context(temporary_directory(config.data_path)) / "state"
            log = cleanup.enter_context(open_offline_log(node.log_dir, end.cluster, end.node, state.parent))
            entries = ReplayLog(log.base_index, committed, lambda first: log.payloads(first)[: committed - first + 1])
            index, revision, clock_ms = replay(node.data_dir, entries, config.storage, state, lambda _: None).position
            head = Position(index, revision, inspection.recorded_ms(state))
            timeline = _timeline_of(state, end.cluster_id, store)
            _ship(_StoppedLog(log, head, timeline.name, end.cluster_id), timeline)
            if timeline.find_missing(index) is not None:
                created = f"{datetime.fromtimestamp(clock.wall_ms() // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
                manifest = checkpoint.Manifest(
                    cluster=end.cluster, node=end.node, index=index, revision=revision, clock_ms=clock_ms,
                    cluster_id=end.cluster_id, created=created, version=__version__,
                )  # fmt: skip
                checkpoint.seal(state, manifest)
                timeline.add_base(state)
                if missing := timeline.find_missing(index):
                    raise Unavailable(f"{store.location}: {missing}")
            if faults:
                raise Unavailable(
                    f"revision {revision} is archived, but later writes may exist on a node whose data could not be"
                    f" read. {' '.join(faults).rstrip('.')}"
                )
            return head
    except OSError as error:
        raise IoFailed(f"{error.filename or config.data_path}: {error.strerror}") from error


def _last_committed(config: Config) -> tuple[int, StoppedNode, list[str]]:
    """Return the highest log index that is known to be committed, a node on this machine that has it, and a message
    for each node that cannot be read.
    """
    nodes, faults = stopped_node.find_local(config)
    stopped_node.check_one_cluster(nodes, "move the data that you do not need out of the way")
    found = []
    for stopped in nodes:
        end = stopped.end
        # A log that all voters have cannot be replaced. This covers a database that was not flushed.
        copies = {
            one.end.node for one in nodes if (one.end.cluster_id, one.end.position) == (end.cluster_id, end.position)
        }
        committed = end.index if end.voters and end.voters <= copies else end.commit
        try:
            with inspection.open_read_only(stopped.node.data_dir / "db") as engine:
                found.append((max(committed, engine.position().applied_index), stopped))
        except VaultError as error:
            faults.append(f"Skipped {stopped.node.name}: {error}.")
    if not found:
        raise Unavailable("; ".join([f"no node has readable data in {config.data_path}", *faults]))
    return *max(found, key=lambda one: one[0]), faults


def _timeline_of(state: Path, cluster_id: str, store: Store) -> TimelineWriter:
    """Return the cluster's timeline, or a new one if no archiver has been active since it was created or restored."""
    with inspection.open_read_only(state) as engine:
        (stored,) = engine.read([limits.TIMELINE_KEY])
    stored_id, _, name = (stored[0].decode() if stored else "").partition(" ")
    return TimelineWriter(store, name) if name and stored_id == cluster_id else TimelineWriter.begin(store)


def _ship(source: _StoppedLog, timeline: TimelineWriter) -> None:
    shipper = LogShipper(source, timeline, renew=lambda: None)
    try:
        while not shipper.ship():
            pass
    except Lost:
        # The timeline may only be ahead, because nodes on other machines stopped later.
        before = source.head.index - 1
        with contextlib.closing(timeline.entries(before)) as archived:
            if next(archived, (0, []))[1][:1] != source.read_log(before).entries:
                raise
