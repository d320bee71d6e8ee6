"""Tracks the free space of this node's disk, and which peers report that their disks are full.

A node counts as full before its disk really is, because a process whose write fails halfway (ENOSPC) can only exit. The
thresholds are fractions of `disk.reserve_bytes` of free space:

    below the reserve   the node refuses the writes of its clients
    below 1/2           it also refuses new commands from the leader
    below 1/4           it also refuses commands of earlier terms

Commands of earlier terms are accepted for longer because a leader cannot commit anything of its own term, and so cannot
answer reads, until they are replicated. They are few: those proposed before their leader learned of the full disks, at
most UNCOMMITTED_BYTES_MAX plus one entry. They normally fit between the two thresholds, and the lower one applies in
any case. The last quarter is kept for votes and for RocksDB. Up to half of the reserve may be written between two
checks.

If the leader's disk is full too, or those of too many voters, nothing new is proposed. A node then lacks equally few
entries, and cannot answer linearizable reads without them. So it accepts them down to 1/16 of the reserve, in portions
that leave an equal share for every other member, since all members may share this disk.

Everything else keeps working. The node stops counting as full at 5/4 of the reserve. Nodes repeat their report, because
one can get lost: every second once the disk has been full, and until then every ten seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set
from itertools import takewhile

from msgspec import structs

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.interfaces import Disk, Peers
from vaultdb.consensus.peers.format import Offer, PeerItem, SpaceReport
from vaultdb.errors import InsufficientStorage
from vaultdb.raft.messages import Append, Entry, EntryKind, NodeId
from vaultdb.raft.quorum import has_quorum
from vaultdb.runtime.clock import NS_PER_MS

_INTERVAL_NS = 100 * NS_PER_MS
_REPORT_INTERVAL_NS = 1_000 * NS_PER_MS
_QUIET_REPORT_INTERVAL_NS = 10_000 * NS_PER_MS
_BEHIND_AFTER_NS = 1_000 * NS_PER_MS
"""A node counts as behind once its full disk has made it drop the leader's entries for this long.

A single drop is not enough. When the entries are resent, the node may have learned that full disks stop all new writes
in the cluster, and in that case it accepts the few entries that it lacks.
"""


class DiskSpaceMonitor:
    """Checks the free space ten times a second. Reports to the peers periodically, and immediately after a change."""

    def __init__(self, me: NodeId, disk: Disk, peers: Peers, reserve_bytes: int) -> None:
        self._me = me
        self._disk = disk
        self._peers = peers
        self._reserve_bytes = reserve_bytes
        self._full: set[NodeId] = set()
        self._next_ns = self._next_report_ns = 0
        self._report_interval_ns = _QUIET_REPORT_INTERVAL_NS
        self.refuses_commands = self._refuses_earlier_terms = False
        self._spare_bytes = 0
        """The bytes of entries that this node may still accept despite its full disk, until the next check of the free
        space.

        This allowance applies only while full disks keep the whole cluster from taking writes.
        """
        self._is_dropping = False
        """Whether some entries of the last Append message were dropped for lack of disk space."""
        self._dropping_since_ns: int | None = None
        self._now_ns = 0
        self.free_bytes = disk.free_bytes()
        self._full_condition = LoggedCondition(
            "the disk is full: writes are refused", "the disk is no longer full", level="error"
        )
        self._apply_limits()

    @property
    def is_full(self) -> bool:
        """Whether this node refuses writes for lack of space."""
        return self._me in self._full

    @property
    def full(self) -> Set[NodeId]:
        """The nodes whose disks are known to be full."""
        return self._full

    @property
    def is_behind(self) -> bool:
        """Whether this node has been dropping its leader's entries for a while, and so lags until there is space."""
        return self._dropping_since_ns is not None and self._now_ns - self._dropping_since_ns >= _BEHIND_AFTER_NS

    def update(self, now_ns: int) -> None:
        self._now_ns = now_ns
        if not self._is_dropping:
            self._dropping_since_ns = None
        elif self._dropping_since_ns is None:
            self._dropping_since_ns = now_ns
        if now_ns < self._next_ns:
            return
        self._next_ns = now_ns + _INTERVAL_NS
        was_full = self.is_full
        self.free_bytes = self._disk.free_bytes()
        self._apply_limits()
        self._full_condition.report(self.is_full, now_ns, free_bytes=self.free_bytes, reserve_bytes=self._reserve_bytes)
        if self.is_full != was_full or now_ns >= self._next_report_ns:
            self._next_report_ns = now_ns + self._report_interval_ns
            for peer in self._peers.connected:
                self.report_to(peer)

    def report_to(self, peer: NodeId) -> None:
        self._peers.send(peer, SpaceReport(not self.is_full))

    def on_space(self, peer: NodeId, space: SpaceReport) -> None:
        (self._full.discard if space.has_space else self._full.add)(peer)

    def disconnected(self, peer: NodeId) -> None:
        """Forget the peer's last report. It sends a new one when it reconnects."""
        self._full.discard(peer)

    def trim_to_fit(self, item: PeerItem, voter_sets: Collection[Collection[NodeId]] = ()) -> PeerItem | None:
        """Return as much of a peer's message as the disk has space for.

        That is the whole message, an Append with only its first entries, or None if nothing fits. The leader resends
        the rest. `voter_sets` are those of the current membership.
        """
        if type(item) is Append and item.entries:
            fits = self._entries_that_fit(item, voter_sets) if self.refuses_commands else item.entries
            self._is_dropping = len(fits) < len(item.entries)
            # An append without entries would be acknowledged at its start, and the leader would resend it immediately.
            return structs.replace(item, entries=fits) if fits else None
        return None if self.refuses_commands and type(item) is Offer else item

    def _entries_that_fit(self, item: Append, voter_sets: Collection[Collection[NodeId]]) -> list[Entry]:
        writes_stopped = item.src in self._full or self._leaves_no_quorum(voter_sets)
        return list(
            takewhile(lambda entry: self._accepts(entry, item.term, writes_stopped=writes_stopped), item.entries)
        )

    def _accepts(self, entry: Entry, term: int, *, writes_stopped: bool) -> bool:
        """Return whether the disk has space for `entry`, which the leader of `term` has sent.

        `writes_stopped` means that full disks make the cluster refuse new writes. Only a few more entries can follow
        then, so they may use space that is otherwise kept free.
        """
        if entry.kind != EntryKind.COMMAND or (entry.term < term and not self._refuses_earlier_terms):
            return True
        if not writes_stopped or len(entry.payload) > self._spare_bytes:
            return False
        self._spare_bytes -= len(entry.payload)
        return True

    def _leaves_no_quorum(self, voter_sets: Collection[Collection[NodeId]]) -> bool:
        """Return whether too few voters have space to form a quorum, even if all of them are reachable."""
        return not has_quorum(voter_sets, {voter for voters in voter_sets for voter in voters} - self._full)

    def lacks_quorum(self, voter_sets: Iterable[tuple[NodeId, ...]]) -> bool:
        """Return whether some disks are full, and the reachable nodes with free space are too few to commit a
        proposal.
        """
        return bool(self._full) and not has_quorum(voter_sets, {self._me, *self._peers.connected} - self._full)

    @property
    def behind_reason(self) -> str:
        """The error message for reads that are refused while `is_behind`."""
        return (
            f"the disk of node {self._me} has {self.free_bytes >> 20} MiB left, so the node has stopped replicating"
            " and serves only stale reads; use another node, or free some disk space"
        )

    def refusal(self) -> InsufficientStorage:
        """Return the error with which a write is refused for lack of space."""
        if self.is_full:
            return InsufficientStorage(
                f"the disk of node {self._me} has {self.free_bytes >> 20} MiB left, and writes are refused below"
                f" {self._reserve_bytes >> 20} MiB (disk.reserve_bytes); free some disk space"
            )
        return InsufficientStorage(
            f"writes are refused because the disks of these nodes are full: {', '.join(map(str, sorted(self._full)))};"
            " free some disk space"
        )

    def _apply_limits(self) -> None:
        free_bytes, reserve_bytes = self.free_bytes, self._reserve_bytes
        if free_bytes < reserve_bytes:
            self._full.add(self._me)
            self._report_interval_ns = _REPORT_INTERVAL_NS
        elif free_bytes >= reserve_bytes + reserve_bytes // 4:
            self._full.discard(self._me)
        self.refuses_commands = self.is_full and free_bytes < reserve_bytes // 2
        self._refuses_earlier_terms = self.is_full and free_bytes < reserve_bytes // 4
        self._spare_bytes = max(0, free_bytes - reserve_bytes // 16) // (1 + len(self._peers.connected))
        self._is_dropping = self._is_dropping and self.refuses_commands
