"""The asynchronous (`ack=queued`) writes that a leader has acknowledged but not committed. This module does no I/O.

The first such write is appended at once. Those that follow within `raft.queued_collect_ms` are acknowledged and
*collected*, and then appended as one entry. The collection is in effect the end of the leader's log: its order is
fixed, no write is appended ahead of it, and it cannot time out or be refused. A leader that is deposed loses it like an
entry that it had not replicated, and the origins resend the writes by the usual rule (proposals.py).
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.consensus.requests.proposals import RoutedProposal
from vaultdb.runtime.clock import NS_PER_MS


class QueuedWrites:
    """Holds the collected writes, and keeps the size of all acknowledged, uncommitted ones within QUEUED_BYTES_MAX."""

    def __init__(self, collect_ms: int) -> None:
        self._collect_ns = collect_ms * NS_PER_MS
        self.collected: list[RoutedProposal] = []
        """The writes that are acknowledged but not in the log yet, in order. They all belong to one term."""
        self.collected_bytes = 0
        self.collects_until_ns = 0
        self._appended_bytes: dict[int, int] = {}
        """The size of the acknowledged writes in each uncommitted entry, by its index."""

    @property
    def awaits_commit(self) -> bool:
        return bool(self._appended_bytes)

    @property
    def room_bytes(self) -> int:
        """The size of the writes that may still be acknowledged before their commit."""
        return limits.QUEUED_BYTES_MAX - self.collected_bytes - sum(self._appended_bytes.values())

    def collect(self, proposal: RoutedProposal) -> None:
        self.collected.append(proposal)
        self.collected_bytes += len(proposal.payload)

    def appended(self, index: int, other_bytes: int, now_ns: int) -> None:
        """Record that the entry at `index` holds the collection, and `other_bytes` of further acknowledged writes."""
        if size_bytes := self.collected_bytes + other_bytes:
            self._appended_bytes[index] = size_bytes
            self.collects_until_ns = now_ns + self._collect_ns
        self.clear_collection()

    def clear_collection(self) -> None:
        self.collected, self.collected_bytes = [], 0

    def committed(self, index: int) -> None:
        self._appended_bytes.pop(index, None)

    def leadership_changed(self) -> None:
        self._appended_bytes.clear()
