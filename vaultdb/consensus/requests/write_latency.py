"""How long writes take on their way through consensus, as figures: nothing is decided by them.

The node that was asked counts how long a write was queued; the leader counts its sync and its replication. So over all
nodes, each write is counted once in every stage.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from vaultdb.consensus.requests.proposals import PendingProposal
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.histograms import Histogram
from vaultdb.wire.codec import array_length


class _ProposedEntry(NamedTuple):
    """An entry of this leader."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs
    at_ns: int
    writes: int


class WriteLatencies:
    """Owns the times of entries that are not yet durable here, or not yet committed."""

    def __init__(self, clock: Callable[[], int], request_timeout_ms: int) -> None:
        """`clock`: monotonic nanoseconds, as deadlines have them. `request_timeout_ms`: so long before its deadline the
        api sent a write.
        """
        self._clock = clock
        self._timeout_ns = request_timeout_ms * NS_PER_MS
        self._unsynced: deque[_ProposedEntry] = deque()
        self._uncommitted: deque[_ProposedEntry] = deque()
        self._queued = Histogram()
        self._synced = Histogram()
        self._replicated = Histogram()

    def sent(self, proposals: Iterable[PendingProposal]) -> None:
        """These of this node's own are in an entry, or on their way to the leader. Only the first time counts."""
        now_ns = self._clock()
        for proposal in proposals:
            if not proposal.is_counted:
                proposal.is_counted = True
                waited_ns = max(0, now_ns - (proposal.deadline_ns - self._timeout_ns))
                self._queued.observe(waited_ns, array_length(proposal.payload))

    def proposed(self, index: int, payloads: Iterable[bytes]) -> None:
        """This leader has made an entry of them."""
        entry = _ProposedEntry(index, self._clock(), sum(map(array_length, payloads)))
        self._unsynced.append(entry)
        self._uncommitted.append(entry)

    def synced(self, index: int) -> None:
        """The log is durable here up to `index`."""
        self._observe(self._unsynced, index, self._synced)

    def committed(self, index: int) -> None:
        self._observe(self._uncommitted, index, self._replicated)

    def deposed(self) -> None:
        """This node does not lead any more: what becomes of its entries is another's to see."""
        self._unsynced.clear()
        self._uncommitted.clear()

    def stats(self) -> dict[str, dict[str, Any]]:
        return {
            "write_queued": self._queued.snapshot(),
            "write_synced": self._synced.snapshot(),
            "write_replicated": self._replicated.snapshot(),
        }

    def _observe(self, waiting: deque[_ProposedEntry], index: int, times: Histogram) -> None:
        if not waiting or waiting[0].index > index:
            return
        now_ns = self._clock()
        while waiting and waiting[0].index <= index:
            entry = waiting.popleft()
            times.observe(now_ns - entry.at_ns, entry.writes)
