"""Once a second, cuts the log and shares the durable positions of the members' logs.

The log is cut up to an index that local storage has flushed, and that all members, including learners, have in their
logs. The leader knows that index and announces it (FLOOR). Because a member may be away for long, entries older than
the newest `log.retain_bytes` are cut anyway, and a member that lacks them gets a snapshot. The same goes for
entries that the archiver has not archived yet. A leader keeps more for
peers that are receiving a snapshot or catching up, since they would otherwise need another snapshot. It never keeps
more than `log.disk_bytes_max`.

A large cut is done in steps, one in each iteration. Done at once, it could delay heartbeats long enough to cause an
election.

The leader also sends its table of durable positions to all members (DURABLE_POSITIONS).
"""

from __future__ import annotations

from vaultdb.config import LogSettings
from vaultdb.consensus.archiving import ArchiverState
from vaultdb.consensus.interfaces import Peers, SnapshotSending
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.peers.format import DurablePositions, Floor
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS

_INTERVAL_NS = 1_000 * NS_PER_MS


class LogRetention:
    """Decides how much of the log is kept, and cuts the rest."""

    def __init__(
        self,
        settings: LogSettings,
        raft: RaftNode,
        log: WriteAheadLog,
        storage: StorageStream,
        peers: Peers,
        admission: Admission,
        durable_positions: PositionTable,
        snapshots: SnapshotSending,
        archiver: ArchiverState,
    ) -> None:
        self._settings = settings
        self._raft = raft
        self._log = log
        self._storage = storage
        self._peers = peers
        self._admission = admission
        self._durable_positions = durable_positions
        self._snapshots = snapshots
        self._archiver = archiver
        self._floor = 0
        self._next_ns = 0
        self.is_cutting = False
        self._notes_are_due = False

    def on_floor(self, floor: Floor) -> None:
        """Record the index up to which, according to the current leader, all members have the log.

        It may be lower than before, if a learner was added.
        """
        if floor.term == self._raft.term:
            self._floor = floor.floor

    def on_durable_positions(self, durable_positions: DurablePositions) -> None:
        self._durable_positions.merge(durable_positions.rows)

    def membership_changed(self) -> None:
        """Make the next `update` recompute how much of the log must be kept, because a new member needs the whole
        log.
        """
        self._next_ns = 0

    def take_notes(self) -> bytes:
        """Return the encoded table of how far each member's log is durable, for the caller to store with the next entry
        or vote.

        Return b"" if the table is unchanged, or was returned within the current second and is not urgent.
        """
        if not (self._notes_are_due or self._durable_positions.is_urgent):
            return b""
        self._notes_are_due = False
        return self._durable_positions.notes()

    def update(self, now_ns: int) -> None:
        if now_ns >= self._next_ns:
            self._next_ns = now_ns + _INTERVAL_NS
            self._share_positions()
            self._cut()
        elif self.is_cutting:
            self._cut()

    def _share_positions(self) -> None:
        self._notes_are_due = self._durable_positions.is_changed
        raft = self._raft
        if raft.role is Role.LEADER:
            me = self._admission.me
            self._durable_positions.record(me.log_id, me.instance_id, raft.term, raft.stable_index)
            self._floor = min([raft.stable_index, *(progress.match_index for progress in raft.progress.values())])
            rows = self._durable_positions.rows()
            for peer in raft.progress:
                self._peers.send(peer, Floor(raft.term, self._floor))
                self._peers.send(peer, DurablePositions(raft.term, rows))

    def _cut(self) -> None:
        before = self._log.base_index
        base = self._log.cut(min(self._storage.flushed_index, self._unneeded_index))
        self._raft.compact(base)
        self.is_cutting = base > before

    @property
    def _unneeded_index(self) -> int:
        """The index up to which the log need not be kept for any peer, or for the archiver."""
        log, settings = self._log, self._settings
        archived = self._archiver.archived_index
        floor = self._floor if archived is None else min(self._floor, archived)
        unneeded = max(floor, log.index_below(settings.retain_bytes))
        held = self._held_index
        if held is not None and held < unneeded:
            unneeded = max(held, log.index_below(settings.disk_bytes_max - settings.segment_bytes))
        return unneeded

    @property
    def _held_index(self) -> int | None:
        """The index above which a leader's slowest live peer still needs the log, or None if there is no such peer."""
        if self._raft.role is not Role.LEADER:
            return None
        base = self._log.base_index
        behind = [
            progress.match_index
            for progress in self._raft.progress.values()
            if progress.is_alive and progress.match_index >= base
        ]
        needed = self._snapshots.needed_index
        return min(behind if needed is None else [*behind, needed], default=None)
