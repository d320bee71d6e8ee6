"""The checker of read leases."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from tests.simulation.checkers import Checks, Violation
from tests.simulation.storage import key_bytes
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_US
from vaultdb.wire.codec import unpack

if TYPE_CHECKING:
    from tests.simulation.node import Member

_LEASES_OF_WAITING_MAX = 2


class ReadLeaseChecker:
    """No lease validates a value older than the key's last committed write, and no holder blocks writes for long."""

    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._index = 0
        self._written: dict[int, int] = {}
        """The index of the last committed write of each key."""
        self._waits: dict[NodeId, tuple[int, int, int]] = {}
        """For each leader that is holding up a commit: its term, its commit index, and since when."""

    def check_marks(self, members: Iterable[Member]) -> None:
        self._follow_commits()
        for member in members:
            if member.shown_index is None:
                continue
            for key, index in self._written.items():
                if member.shown.are_current([key_bytes(key)], [(b"", 1)], index - 1):
                    raise Violation(f"stale: the lease of n{member.id} hides the write of key {key} at {index}")

    def check_progress(self, member: Member) -> None:
        protocol = member.raft._protocol
        position = (protocol.term, protocol.log.commit_index)
        if protocol.replication is None or protocol.replication.quorum_index <= protocol.log.commit_index:
            return
        if self._waits.get(member.id, ())[:2] != position:
            self._waits[member.id] = (*position, protocol.now_us)
        longest_us = protocol.replication.lease_length.longest_us
        if protocol.now_us - self._waits[member.id][2] > _LEASES_OF_WAITING_MAX * longest_us:
            raise Violation(f"holders of leases have stopped the writes of n{member.id} at {position}")

    def check_promise(self, member: Member, others: Iterable[Member]) -> None:
        """Check that no lease depends on `member` once it is free to vote. Only a transfer overrides a promise."""
        if member.is_leader or member.is_lost or member.raft._protocol.timer.is_bound:
            return
        for other in others:
            if other.is_up and not (protocol := other.raft._protocol).has_handed_over:
                progress = other.raft.progress.get(member.id)
                until_us = progress.lease_until_us if progress else protocol.held.until_us
                if (progress or protocol.leader == member.id) and until_us > other.clock.now_ns() // NS_PER_US:
                    raise Violation(f"stale: n{member.id} may vote although the lease of n{other.id} relies on it")

    def _follow_commits(self) -> None:
        commits = self._checks.commits
        for index in range(self._index + 1, commits.commit_index + 1):
            for _, _, _, command in self._checks.matching.proposals(commits.term_at(index), index):
                self._written[unpack(command)[2]] = index
        self._index = commits.commit_index
