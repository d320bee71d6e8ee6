"""Decides when committed entries are sent to storage: immediately if a client is waiting, and otherwise in batches.

Each message wakes the storage process and causes a write to RocksDB, however little it holds. Clients wait for their
own writes and for read indexes, which is reported through `expedite`. Stale reads, watches and session reads bypass
consensus, so nothing is delayed on a node from which clients have read recently.

A follower's storage process may defer the delayed entries further (storage/apply/deferral.py). The leader's must not,
because the leader learns from it when keys expire.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.consensus.timers import NEVER
from vaultdb.raft.messages import Entry
from vaultdb.runtime.clock import NS_PER_MS

APPLY_DELAY_NS = 20 * NS_PER_MS
"""The longest time by which sending a committed entry to storage is delayed, on a node without readers."""
_READING_NS = 300 * NS_PER_MS
"""For this long after a read index was requested, committed entries are sent to storage without delay.

The api process may answer the following reads from the leader's lease (wire/lease.py), without asking consensus.
`has_recent_reads` reports those reads within this time.
"""


class ApplyPacer:
    """Delays and batches the entries for storage while no client is waiting for them."""

    def __init__(self, storage: StorageStream, has_recent_reads: Callable[[], bool]) -> None:
        """`has_recent_reads` returns whether clients have read from this node recently."""
        self._storage = storage
        self._has_recent_reads = has_recent_reads
        self._needed_index = 0
        self._reading_until_ns = 0
        """Until this time, committed entries are sent to storage without delay. The time is on the monotonic clock that
        also runs during suspend (`boot_ns`).
        """
        self._due_ns = NEVER
        """The time from which the delayed entries are sent. If storage has no room for all, the rest stay due."""
        self.wakes_at_ns = NEVER
        """The future time at which delayed entries are due."""

    def expedite(self, index: int) -> None:
        """Send the entries up to `index` as soon as they are committed, because a client is waiting for them."""
        self._needed_index = max(self._needed_index, index)

    def on_read(self, index: int, boot_ns: int) -> None:
        """Send the entries up to `index` as soon as they are committed, because a read is waiting for them.

        Later entries are not delayed for a while either, since more reads may follow that bypass consensus.
        """
        self.expedite(index)
        self._reading_until_ns = boot_ns + _READING_NS

    def pump(
        self, commit_index: int, entries: Callable[[int, int], list[Entry]], boot_ns: int, *, is_leader: bool
    ) -> None:
        """Send the committed entries to storage, unless no client is waiting for them and they may be delayed
        further.
        """
        next_index = self._storage.next_index
        if next_index <= commit_index:
            is_awaited = (
                next_index <= self._needed_index or boot_ns < self._reading_until_ns or self._has_recent_reads()
            )
            if not is_awaited:
                if self._due_ns == NEVER:
                    self._due_ns = boot_ns + APPLY_DELAY_NS
                if boot_ns < self._due_ns:
                    self.wakes_at_ns = self._due_ns
                    return
            self._storage.pump(commit_index, entries, is_deferrable=not (is_awaited or is_leader))
            next_index = self._storage.next_index
        if next_index > commit_index:
            self._due_ns = NEVER
        self.wakes_at_ns = NEVER
