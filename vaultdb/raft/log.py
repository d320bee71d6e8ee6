"""The core's view of the log: older entries are on disk, and a window of recent ones is in memory.

Invariants: base ≤ commit ≤ last, stable ≤ offered ≤ last, and `[base, start)` is readable through the LogReader.

    base_index     everything up to it is cut off; its term stays known
    start          the first entry held in memory
    stable_index   the last entry that is durable, and still part of the log
    offered        the last entry handed out to be written; writes between stable and offered are in flight

From `restore` until the snapshot is durable, stable lies below base.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence

from vaultdb.errors import BrokenInvariant, CorruptData
from vaultdb.raft import membership
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import MEMBERSHIP, Entry
from vaultdb.raft.state import LogReader, RestoredState, Snapshot


class RaftLog:
    """The Raft log, with its recent entries in memory and its commit, durable and applied indexes.

    No operation gets slower as the log grows, because sizes are computed from running totals. `_sums[i]` is the total
    payload size of the entries appended since the node started, up to the i-th entry in memory.
    """

    def __init__(self, restored: RestoredState, reader: LogReader, memory_bytes: int) -> None:
        """Create the log from the state that was `restored` from disk. Raises CorruptData if that state is
        inconsistent, because voting with such a log would be unsafe.
        """
        commit = restored.hard_state.commit
        if not 0 <= restored.base_index <= restored.last_index or commit > restored.last_index:
            raise CorruptData(
                f"the stored log is inconsistent: it ends at index {restored.last_index}, but is recorded as committed"
                f" up to index {commit} and compacted up to index {restored.base_index}"
            )
        if restored.last_term > restored.hard_state.term:
            raise CorruptData(
                f"the stored log is inconsistent: the last log entry has term {restored.last_term}, which is later"
                f" than the stored current term {restored.hard_state.term}"
            )
        self._reader = reader
        self._memory_bytes = memory_bytes
        self.base_index = restored.base_index
        self.base_term = restored.base_term
        self.last_index = self.stable_index = self._offered = restored.last_index
        self.last_term = restored.last_term
        self.commit_index = max(commit, restored.base_index)
        self.applied_index = restored.base_index
        self._start = restored.last_index + 1
        self._entries: list[Entry] = []
        self._sums: list[int] = []
        self._sum_before = 0
        """The running total of payload bytes up to the entry before the first one in memory."""
        self._term_before = restored.last_term
        """The term of the entry before the first one in memory, so that an append need not read it from the disk."""
        self._writes: deque[tuple[int, int]] = deque()
        """(Ready number, last index that it makes durable) for each write in flight."""
        self._memberships = list(restored.memberships)
        """The membership at the base, followed by all later ones, as (index, membership) in ascending order."""
        self.membership_index, self.membership = self._memberships[-1]
        """The newest membership in the log, which is in force whether or not it is committed (paper §6)."""
        self._unwritten_snapshot: Snapshot | None = None
        self.has_unwritten = False
        """Whether `take_unwritten` would return a snapshot or entries."""

    # Reading.

    @property
    def durable_commit_index(self) -> int:
        return self.commit_index if self.commit_index < self.stable_index else self.stable_index

    @property
    def uncommitted_bytes(self) -> int:
        """The payload bytes of the entries that are not yet both committed and durable on this node."""
        return self._sum_to(self.last_index) - self._sum_to(self.durable_commit_index)

    @property
    def memory_bytes(self) -> int:
        return self._sums[-1] - self._sum_before if self._sums else 0

    def term(self, index: int) -> int:
        """Return the term at `index`, which must lie in [base, last]."""
        if index == self.last_index:
            return self.last_term
        if self._start <= index < self.last_index:
            return self._entries[index - self._start].term
        if index == self._start - 1:
            return self._term_before
        if index == self.base_index:
            return self.base_term
        if self.base_index < index < self._start:
            return self._reader.term(index)
        raise BrokenInvariant(
            f"internal error: cannot look up the term of entry {index}: the log covers only indexes {self.base_index}"
            f" to {self.last_index}"
        )

    def slice(self, first: int, last: int, bytes_max: int) -> tuple[list[Entry], int]:
        """Return the entries from `first` to at most `last`, and the total size of their payloads.

        The list ends before it would exceed `bytes_max`, but has at least one entry unless the range is empty. It also
        ends where the entries on disk meet those in memory, so it may be shorter than the limits allow.
        """
        if first > last:
            return [], 0
        if first <= self.base_index:
            raise BrokenInvariant(
                f"internal error: cannot read entry {first}: the log has been compacted up to index {self.base_index}"
            )
        if first < self._start:
            return self._read(first, min(last, self._start - 1), bytes_max)
        low = first - self._start
        before = self._sums[low - 1] if low else self._sum_before
        high = bisect_right(self._sums, before + bytes_max, low + 1, last - self._start + 1)
        return self._entries[low:high], self._sums[high - 1] - before

    def last_at_most(self, term: int, low: int, high: int) -> int:
        """The highest index in [low, high] whose term is at most `term`; `low` if there is none."""
        return max(low, low + bisect_right(range(low, high + 1), term, key=self.term) - 1)

    def matches(self, index: int, term: int) -> bool:
        """Return whether this log has an entry of `term` at `index`, which must be at least `base_index`."""
        return index <= self.last_index and self.term(index) == term

    def membership_at(self, index: int) -> Membership:
        """Return the membership in force at `index`, which must be at least `base_index`."""
        return self._memberships[bisect_right(self._memberships, index, key=lambda held: held[0]) - 1][1]

    # Appending.

    def append(self, entries: Sequence[Entry]) -> None:
        """Add `entries` after the last one."""
        if not entries:
            return
        if entries[0].index != self.last_index + 1:
            raise BrokenInvariant(
                f"internal error: cannot append entry {entries[0].index} to a log that ends at index {self.last_index}"
            )
        total = self._sums[-1] if self._sums else self._sum_before
        for entry in entries:
            if entry.kind == MEMBERSHIP:
                self.membership_index, self.membership = entry.index, membership.decode(entry.payload)
                self._memberships.append((entry.index, self.membership))
            total += len(entry.payload)
            self._sums.append(total)
        self._entries += entries
        self.last_index, self.last_term, self.has_unwritten = entry.index, entry.term, True

    def merge(self, entries: Sequence[Entry]) -> None:
        """Merge a leader's `entries` into the log (paper §5.3).

        The entry before them must match this log, and be at or above the commit index. The log is truncated only where
        an entry has a different term than the leader's. Otherwise all existing entries are kept.
        """
        if entries and (first := entries[0].index) <= self.last_index:
            # Equal terms at one index mean equal logs up to it, so binary search finds the first conflict.
            common = min(len(entries), self.last_index - first + 1)
            known = bisect_left(range(common), True, key=lambda n: entries[n].term != self.term(first + n))
            if known < common:
                self._truncate(first + known - 1)
            entries = entries[known:]
        self.append(entries)

    def commit_to(self, index: int) -> None:
        """Raise the commit index; lower values change nothing."""
        if index > self.last_index:
            raise BrokenInvariant(
                f"internal error: cannot commit entry {index}: the log ends at index {self.last_index}"
            )
        if index > self.commit_index:
            self.commit_index = index

    def restore(self, snapshot: Snapshot) -> None:
        """Discard the whole log and restart it after `snapshot`, which must be above the commit index."""
        if snapshot.index <= self.commit_index:
            raise BrokenInvariant(
                f"internal error: cannot install a snapshot at index {snapshot.index}: entries up to"
                f" {self.commit_index} are already committed"
            )
        self.stable_index = min(self.stable_index, self.commit_index)
        self._writes = deque((number, 0) for number, _ in self._writes)
        self._entries.clear()
        self._sums.clear()
        self.base_index = self.commit_index = self.last_index = self._offered = snapshot.index
        self.base_term = self.last_term = self._term_before = snapshot.term
        self._start = snapshot.index + 1
        self._memberships = [(snapshot.index, snapshot.membership)]
        self.membership_index, self.membership = self._memberships[-1]
        self._unwritten_snapshot, self.has_unwritten = snapshot, True

    # Durability.

    @property
    def writes_outstanding(self) -> bool:
        return bool(self._writes)

    def is_in_flight(self, number: int) -> bool:
        """Return whether the write of the Ready `number`, which has been handed out, is not durable yet."""
        return bool(self._writes) and self._writes[0][0] <= number

    @property
    def unwritten(self) -> list[Entry]:
        """The entries that have not yet been handed to the driver for writing. They replace whatever the disk holds
        from their first index on.
        """
        return self._entries[self._offered + 1 - self._start :] if self._offered < self.last_index else []

    def take_unwritten(self) -> tuple[Snapshot | None, list[Entry]]:
        """Hand out the snapshot, if any, and the entries that the driver must write next, in this order."""
        unwritten = self._unwritten_snapshot, self.unwritten
        self._unwritten_snapshot, self._offered, self.has_unwritten = None, self.last_index, False
        return unwritten

    def written(self, number: int) -> None:
        """Record that the Ready `number` writes all entries that `take_unwritten` has returned so far."""
        self._writes.append((number, self._offered))

    def persisted(self, number: int) -> None:
        """Mark the writes of the Readys up to `number` as durable. A number that is not in flight is ignored.

        If the log was truncated while a write was in flight, that write counts only for the entries that remain. The
        entries that replaced the others need their own write.
        """
        writes = self._writes
        if number not in dict(writes):
            return
        while writes and writes[0][0] <= number:
            self.stable_index = max(self.stable_index, writes.popleft()[1])
        self._evict()

    # Compaction and eviction.

    def applied_to(self, index: int) -> None:
        if index > self.last_index:
            raise BrokenInvariant(
                f"internal error: entry {index} was applied, but the log ends at index {self.last_index}"
            )
        self.applied_index = max(self.applied_index, index)
        self._evict()

    def compact(self, index: int) -> None:
        """Cut everything up to `index`; only its term stays known. An index that was cut before changes nothing."""
        if index <= self.base_index:
            return
        if index > min(self.applied_index, self.stable_index):
            raise BrokenInvariant(
                f"internal error: cannot compact the log up to index {index}: it is applied up to {self.applied_index}"
                f" and synced up to {self.stable_index}"
            )
        self.base_term = self.term(index)
        self.base_index = index
        self.commit_index = max(self.commit_index, index)
        while len(self._memberships) > 1 and self._memberships[1][0] <= index:
            del self._memberships[0]
        if index >= self._start:
            self._drop(index)

    def _evict(self) -> None:
        """Evict the oldest durable and committed entries from memory if it is over its budget. They stay on disk.

        Eviction goes down to three quarters of the budget, so that the list is not shifted for every entry.
        """
        if self.memory_bytes <= self._memory_bytes:
            return
        excess = self.memory_bytes - self._memory_bytes * 3 // 4
        last = self._start + bisect_left(self._sums, self._sum_before + excess)
        last = min(last, self.stable_index, self.commit_index)
        if last >= self._start:
            self._drop(last)

    def _drop(self, last: int) -> None:
        """Forget the entries up to `last` in memory."""
        count = last - self._start + 1
        self._term_before, self._sum_before = self._entries[count - 1].term, self._sums[count - 1]
        del self._entries[:count], self._sums[:count]
        self._start = last + 1

    def _truncate(self, last: int) -> None:
        """Remove the entries after `last`, which conflict with the leader's."""
        if last < self.commit_index:
            raise BrokenInvariant(
                f"internal error: cannot truncate the log to index {last}, which is below the commit index"
                f" {self.commit_index}"
            )
        term = self.term(last)
        if last + 1 >= self._start:
            del self._entries[last + 1 - self._start :], self._sums[last + 1 - self._start :]
        else:
            self._entries.clear()
            self._sums.clear()
            self._start, self._term_before = last + 1, term
        self.last_index, self.last_term = last, term
        self.stable_index = min(self.stable_index, last)
        self._offered = min(self._offered, last)
        self._writes = deque((number, min(mark, last)) for number, mark in self._writes)
        while self._memberships[-1][0] > last:
            self._memberships.pop()
        self.membership_index, self.membership = self._memberships[-1]

    def _sum_to(self, index: int) -> int:
        """Return the running total of payload bytes up to `index`. Only differences between two totals are meaningful.

        All indexes below the first entry in memory give the same total.
        """
        return self._sums[index - self._start] if index >= self._start else self._sum_before

    def _read(self, first: int, last: int, bytes_max: int) -> tuple[list[Entry], int]:
        entries = self._reader.entries(first, last, bytes_max)
        if not entries or entries[0].index != first or entries[-1].index != first + len(entries) - 1:
            served = f"{entries[0].index} to {entries[-1].index}" if entries else "none"
            raise BrokenInvariant(
                f"internal error: reading log entries {first} to {last} returned the wrong entries ({served})"
            )
        return entries, sum(len(entry.payload) for entry in entries)
