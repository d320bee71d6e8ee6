"""Measures the latency of each stage of a write in consensus. The results are used for metrics only.

The node that received a write measures its time in the queue, and the leader measures its sync and its replication. So
across the cluster, each write is counted once in every stage.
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
    """An entry that this leader has appended, with the time and the number of writes in it."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    at_ns: int
    writes: int


class WriteLatencies:
    """Keeps a latency histogram for each stage, and the start times of entries that are not yet durable or
    committed.
    """

    def __init__(self, clock: Callable[[], int], request_timeout_ms: int) -> None:
        """Create empty histograms. `clock` returns monotonic nanoseconds, which is the unit of deadlines.

        The api sends each write `request_timeout_ms` before its deadline, so the deadline shows how long a write has
        waited.
        """
        self._clock = clock
        self._timeout_ns = request_timeout_ms * NS_PER_MS
        self._unsynced: deque[_ProposedEntry] = deque()
        self._uncommitted: deque[_ProposedEntry] = deque()
        self._queued = Histogram()
        self._synced = Histogram()
        self._replicated = Histogram()

    def sent(self, proposals: Iterable[PendingProposal]) -> None:
        """Record the queue time of local proposals that were appended or forwarded. Retries are not counted."""
        now_ns = self._clock()
        for proposal in proposals:
            if not proposal.is_counted:
                proposal.is_counted = True
                waited_ns = max(0, now_ns - (proposal.deadline_ns - self._timeout_ns))
                self._queued.observe(waited_ns, array_length(proposal.payload))

    def proposed(self, index: int, writes: int) -> None:
        """Start timing the entry at `index`, which this leader has appended with this number of writes."""
        entry = _ProposedEntry(index, self._clock(), writes)
        self._unsynced.append(entry)
        self._uncommitted.append(entry)

    def synced(self, index: int) -> None:
        """Record the sync latency of the entries up to `index`, which are now durable here."""
        self._observe(self._unsynced, index, self._synced)

    def committed(self, index: int) -> None:
        self._observe(self._uncommitted, index, self._replicated)

    def deposed(self) -> None:
        """Discard the pending measurements, because this node no longer leads."""
        self._unsynced.clear()
        self._uncommitted.clear()

    def stats(self) -> dict[str, dict[str, Any]]:
        return {
            "write_queued": self._queued.snapshot(),
            "write_synced": self._synced.snapshot(),
            "write_replicated": self._replicated.snapshot(),
        }

    def _observe(self, waiting: deque[_ProposedEntry], index: int, times: Histogram) -> None:
        while waiting and waiting[0].index <= index:
            entry = waiting.popleft()
            times.observe(self._clock() - entry.at_ns, entry.writes)
