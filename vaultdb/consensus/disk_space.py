"""Space on the disks: this node's own, and that of the others as they report it.

A node counts as full before its disk is: a process whose write fails halfway (ENOSPC) can only exit.

The limit is `disk.reserve_bytes` of free space. Below it, a node takes no writes of its clients and, below half of
that, no new commands from the leader either. Down to a quarter it still takes commands of earlier terms: a leader can
commit nothing of its own term, and so answer no read, before those that lie below it. They are few: those that were
proposed before their leader heard of the full disks, UNCOMMITTED_BYTES_MAX and one entry at most. The quarter of the
reserve between the two bounds holds that normally, and the lower bound holds in any case. The last quarter is left for
votes and for RocksDB. Half of the reserve is what may be written between two looks.

Where the leader's disk is full too, or those of too many voters, nothing new is proposed. The entries that a node still
lacks then are as few, and without them it could answer no linearizable read. So it takes them down to a sixteenth of
the reserve, in portions that leave as much to every other member, for all of them may lie on this disk.

Everything else goes on, and all is well again when there is a quarter more than the reserve. Nodes repeat their report
every second, since one can get lost.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set
from itertools import takewhile

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.interfaces import Disk, Peers
from vaultdb.consensus.peers.format import Offer, PeerItem, SpaceReport
from vaultdb.errors import InsufficientStorage
from vaultdb.raft.messages import Append, Entry, EntryKind, NodeId
from vaultdb.raft.quorum import has_quorum
from vaultdb.runtime.clock import NS_PER_MS

_INTERVAL_NS = 100 * NS_PER_MS
_REPORT_INTERVAL_NS = 1_000 * NS_PER_MS
_BEHIND_AFTER_NS = 1_000 * NS_PER_MS
"""Entries that were dropped once may be taken when they come again: only then it is known whose disks are full."""


class DiskSpaceMonitor:
    """Looks at the disk ten times a second, and tells the peers what it saw: every second, and at once when that is
    another thing.
    """

    def __init__(self, me: NodeId, disk: Disk, peers: Peers, reserve_bytes: int) -> None:
        self._me = me
        self._disk = disk
        self._peers = peers
        self._reserve_bytes = reserve_bytes
        self._full: set[NodeId] = set()
        self._next_ns = self._next_report_ns = 0
        self._refuses_commands = self._refuses_earlier_terms = False
        self._spare_bytes = 0
        """Of what is missing while nobody can write, so much may be taken until the next look."""
        self._is_dropping = False
        """The last entries that came were not all taken."""
        self._dropping_since_ns: int | None = None
        self._now_ns = 0
        self.free_bytes = disk.free_bytes()
        self._full_condition = LoggedCondition(
            "the disk is full: writes are refused", "the disk has room again", level="error"
        )
        self._apply_limits()

    @property
    def is_full(self) -> bool:
        """This node takes no writes."""
        return self._me in self._full

    @property
    def full(self) -> Set[NodeId]:
        """Every node that is known to be full."""
        return self._full

    @property
    def is_behind(self) -> bool:
        """For some time it has not taken all that its leader sent, so it lacks entries until there is space."""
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
            self._next_report_ns = now_ns + _REPORT_INTERVAL_NS
            for peer in self._peers.connected:
                self.report_to(peer)

    def report_to(self, peer: NodeId) -> None:
        self._peers.send(peer, SpaceReport(not self.is_full))

    def on_space(self, peer: NodeId, space: SpaceReport) -> None:
        (self._full.discard if space.has_space else self._full.add)(peer)

    def disconnected(self, peer: NodeId) -> None:
        """Its last report is out of date: it reports again when it is connected."""
        self._full.discard(peer)

    def trim_to_fit(self, item: PeerItem, voter_sets: Collection[Collection[NodeId]] = ()) -> PeerItem | None:
        """The part of a peer's item for which there is space: all of it, the first entries of an append, or nothing. A
        leader sends the rest again. `voter_sets`: of the membership.
        """
        if type(item) is Append and item.entries:
            fits = self._entries_that_fit(item, voter_sets) if self._refuses_commands else item.entries
            self._is_dropping = len(fits) < len(item.entries)
            # Without any, it would only be acknowledged where it begins, and come again at once.
            return item._replace(entries=fits) if fits else None
        return None if self._refuses_commands and type(item) is Offer else item

    def _entries_that_fit(self, item: Append, voter_sets: Collection[Collection[NodeId]]) -> list[Entry]:
        writes_stopped = item.src in self._full or self._leaves_no_quorum(voter_sets)
        return list(
            takewhile(lambda entry: self._accepts(entry, item.term, writes_stopped=writes_stopped), item.entries)
        )

    def _accepts(self, entry: Entry, term: int, *, writes_stopped: bool) -> bool:
        """`writes_stopped`: nobody can write, so few others follow."""
        if entry.kind != EntryKind.COMMAND or (entry.term < term and not self._refuses_earlier_terms):
            return True
        if not writes_stopped or len(entry.payload) > self._spare_bytes:
            return False
        self._spare_bytes -= len(entry.payload)
        return True

    def _leaves_no_quorum(self, voter_sets: Collection[Collection[NodeId]]) -> bool:
        """Too few voters have space, however many of them can be reached."""
        return not has_quorum(voter_sets, {voter for voters in voter_sets for voter in voters} - self._full)

    def lacks_quorum(self, voter_sets: Iterable[tuple[NodeId, ...]]) -> bool:
        """The nodes that can be reached and are not full are no quorum, so no proposal would be committed."""
        return bool(self._full) and not has_quorum(voter_sets, {self._me, *self._peers.connected} - self._full)

    @property
    def behind_reason(self) -> str:
        """While `is_behind`."""
        return (
            f"the disk of node {self._me} has {self.free_bytes >> 20} MiB left, so it does not take the newest entries:"
            " it answers stale reads only, ask another node"
        )

    def refusal(self) -> InsufficientStorage:
        if self.is_full:
            return InsufficientStorage(
                f"the disk of node {self._me} has {self.free_bytes >> 20} MiB left;"
                f" below {self._reserve_bytes >> 20} MiB (disk.reserve_bytes) nothing is written"
            )
        return InsufficientStorage(f"the disks of the nodes {', '.join(map(str, sorted(self._full)))} are full")

    def _apply_limits(self) -> None:
        free_bytes, reserve_bytes = self.free_bytes, self._reserve_bytes
        if free_bytes < reserve_bytes:
            self._full.add(self._me)
        elif free_bytes >= reserve_bytes + reserve_bytes // 4:
            self._full.discard(self._me)
        self._refuses_commands = self.is_full and free_bytes < reserve_bytes // 2
        self._refuses_earlier_terms = self.is_full and free_bytes < reserve_bytes // 4
        self._spare_bytes = max(0, free_bytes - reserve_bytes // 16) // (1 + len(self._peers.connected))
        self._is_dropping = self._is_dropping and self._refuses_commands
