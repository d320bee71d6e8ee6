"""When storage gets what was committed: at once where somebody waits for it, else in steps, since each step wakes a
process and writes to RocksDB, however little it brings.

A client waits for its own writes and for a read index, and `expedite` tells of both. For stale reads, watches and
sessions consensus is not asked, so a node at which clients have read lately gets no steps either.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.raft.messages import Entry
from vaultdb.runtime.clock import NS_PER_MS

APPLY_DELAY_NS = 20 * NS_PER_MS
"""So much later at most a node applies what was committed, while nobody reads there."""
_READING_NS = 300 * NS_PER_MS
"""After a question for a read index the api may answer others by the lease alone (wire/lease.py). `has_recent_reads`
tells of reads within this time.
"""


class ApplyPacer:
    """Owns the time of the next step."""

    def __init__(self, storage: StorageStream, has_recent_reads: Callable[[], bool]) -> None:
        """`has_recent_reads`: whether clients read at this node."""
        self._storage = storage
        self._has_recent_reads = has_recent_reads
        self._needed_index = 0
        self._reading_until_ns = 0
        """On the clock of `boot_ns`, like the next."""
        self._due_ns: int | None = None
        """None while nothing waits."""

    def expedite(self, index: int) -> None:
        """Somebody waits for `index`, which may not be committed yet."""
        self._needed_index = max(self._needed_index, index)

    def on_read(self, index: int, boot_ns: int) -> None:
        """A read waits for `index`, and others may follow of which nobody hears here."""
        self.expedite(index)
        self._reading_until_ns = boot_ns + _READING_NS

    def pump(self, commit_index: int, entries: Callable[[int, int], list[Entry]], boot_ns: int) -> None:
        """As `StorageStream.pump`, when it is time for that."""
        next_index = self._storage.next_index
        if next_index is not None and next_index <= commit_index:
            if next_index > self._needed_index and boot_ns >= self._reading_until_ns and not self._has_recent_reads():
                if self._due_ns is None:
                    self._due_ns = boot_ns + APPLY_DELAY_NS
                if boot_ns < self._due_ns:
                    return
            self._storage.pump(commit_index, entries)
            next_index = self._storage.next_index
        if next_index is None or next_index > commit_index:
            self._due_ns = None  # else the rest follows as soon as storage takes it

    def wakes_at_ns(self, boot_ns: int) -> int | None:
        """The time of a step that is still to come."""
        return self._due_ns if self._due_ns is not None and self._due_ns > boot_ns else None
