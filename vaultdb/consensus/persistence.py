"""Owns the components that monitor the disk, cut the log and feed the storage process."""

from __future__ import annotations

from vaultdb.config import NodeConfig
from vaultdb.consensus.apply_pacer import ApplyPacer
from vaultdb.consensus.archiving import ArchiverState
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.disk_speed import DiskSpeedMonitor
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import NO_READY, LogWrite
from vaultdb.consensus.members.owner import Members
from vaultdb.consensus.retention import LogRetention
from vaultdb.consensus.snapshots.installer import SnapshotInstaller
from vaultdb.raft.messages import NodeId
from vaultdb.raft.node import RaftNode


class Persistence:
    """Everything that concerns this node's disk: the log, the snapshots and the way to the database."""

    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: DriverInterfaces, members: Members
    ) -> None:
        self._raft = raft
        self._positions = members.durable_positions
        self.log = log
        self.writer = interfaces.writer
        self.scrub = interfaces.scrub
        self.storage = interfaces.storage
        self.snapshots = interfaces.snapshots
        self.snapshot_receiver = interfaces.snapshot_receiver
        self.space = DiskSpaceMonitor(node.id, interfaces.disk, interfaces.peers, node.config.disk.reserve_bytes)
        self.speed = DiskSpeedMonitor(node.name)
        self.archiver = ArchiverState(node.config.backup)
        self.retention = LogRetention(
            node.config.log,
            raft,
            log,
            self.storage,
            interfaces.peers,
            members.admission,
            self._positions,
            self.snapshots,
            self.archiver,
        )
        self.apply_pacer = ApplyPacer(self.storage, interfaces.has_recent_reads)
        self.installer = SnapshotInstaller(raft, log, self.snapshot_receiver)

    def tick(self, now_ns: int, wall_ms: int) -> None:
        """Run the periodic tasks. Call this once in each interval of housekeeping."""
        self.speed.update(now_ns, wall_ms, self.writer.busy_ms(now_ns))
        if self.speed.wants_sync:
            self.write_notes()
        self.space.update(now_ns)
        self.installer.retry(now_ns)
        self.archiver.update(now_ns)
        self.prune_received_snapshots()

    def on_connection(self, peer: NodeId, *, connected: bool) -> None:
        if connected:
            self.space.report_to(peer)
        else:
            self.space.disconnected(peer)

    def on_snapshot(self, number: int) -> None:
        """Begin to install the received snapshot that the Ready `number` writes to the log."""
        self.storage.reset()
        self.installer.begin(number)

    def write_notes(self) -> None:
        self.writer.submit(LogWrite(NO_READY, None, [], notes=self._positions.notes()))

    def prune_received_snapshots(self) -> None:
        self.snapshot_receiver.prune(self.storage.applied_index, self._raft.last_index)

    def roll_log(self, index: int) -> dict[str, int]:
        """Start a new log segment if that is needed before the entries up to `index` can be deleted.

        Return a dict of two log indexes. Entries up to `base_index` are already deleted. Entries up to `segment_index`
        can be deleted without starting a new segment.
        """
        if self.log.highest_cut_index < index <= self._raft.stable_index and not self.space.is_full:
            self.writer.submit(LogWrite(NO_READY, None, [], ends_segment=True))
        return {"base_index": self.log.base_index, "segment_index": self.log.highest_cut_index}

    def behind_reason(self) -> str | None:
        """Return an error message while a full disk keeps this node behind the leader."""
        return self.space.behind_reason if self.space.is_behind else None
