"""Log time is the timestamp in entries, in milliseconds, by which TTLs, leases and sessions expire.

Log time advances while there is a leader, and stands still while no node runs. Between two entries it never advances by
more than the real time between them, so nothing expires early. It is independent of all wall clocks, except that a new
cluster starts at its first leader's.

Why nothing expires early: let the *lag* of a timestamp be how far it is behind the real time at which it was made, up
to a constant. A node records when the newest COMMAND entry arrived in its log, and counts on from that entry's
timestamp. Since the entry was made before it arrived, the node's own timestamps lag at least as much as that entry's.
So the lag only grows along the log, whichever node leads. At a change of leader, it grows by the time that the newest
entry took to reach the successor. A process that has just started does not know when its entries were made, and counts
from its start. To limit that loss, a leader appends an empty entry after MARK_INTERVAL_MS without one, if anything has
an expiry time.

`now_ns` must come from a clock that also runs during suspend (clock.boot_ns), and be read after all input has arrived.
Otherwise an entry that arrived after a stall would seem to have been there during the stall. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vaultdb.raft.messages import COMMAND, Entry
from vaultdb.raft.state import LogReader
from vaultdb.runtime.clock import NS_PER_MS

MARK_INTERVAL_MS = 10_000
"""While anything has an expiry time, an idle leader appends an empty entry this often, to record the current time in
the log.

This bounds how much a TTL is extended, apart from replication latency, when a node that has just started becomes
leader.
"""
_LOOK_BACK_ENTRIES = 1_000
_ARRAYS = (0x92, 0x93)
"""The msgpack headers of arrays with two and three elements."""
_INTEGER_BYTES = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
_SMALL_INTEGER_MAX = 0x7F


class StampedEntry(NamedTuple):
    """The index and timestamp of a COMMAND entry."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    stamp_ms: int


NO_ENTRY = StampedEntry(0, 0)


class LogTime:
    """The clock by which keys expire ("log time"). It provides the timestamps of new entries, and says when an idle
    leader must append an empty entry. A new instance is created when a snapshot resets the log.

    The clock counts on from the last timestamp that it learned from another leader's entry or from storage. A leader's
    own entries update only the record of the newest COMMAND entry that may still be in the log. Counting on from them
    would make the clock run slow, because timestamps are rounded down to milliseconds.
    """

    def __init__(self, newest: StampedEntry = NO_ENTRY) -> None:
        """`newest` is the newest COMMAND entry in the log when the process starts."""
        self._newest_index, self._newest_ms = newest
        self._newest_ns = 0
        self._base: tuple[int, int] | None = None
        """The point from which this clock counts, as (timestamp in ms, local time in ns at which that timestamp was
        learned). It is None until the clock has been set.
        """
        self.offset_ns = 0
        """The offset of this clock from the local time, or 0 until it has been set."""
        self._pending_ms: int | None = newest.stamp_ms or None
        """A timestamp from the log or from storage that the next `update` may set this clock to, or None if none is
        waiting.
        """
        self._mark_index = 0
        """The index of the last empty entry that was appended only to advance the state machine's clock."""
        self._applied_index = 0
        self._next_due_ms = 0

    # Input.

    def reported(self, applied_index: int, clock_ms: int, next_due_ms: int) -> None:
        """Record the progress that the storage process has reported.

        `clock_ms` is the newest timestamp that it has applied, as of `applied_index`. `next_due_ms` is the time of the
        next expiry, or 0 if nothing will expire.
        """
        self._applied_index = applied_index
        self._next_due_ms = next_due_ms
        self._pending_ms = max(self._pending_ms or 0, clock_ms)

    def update(self, now_ns: int, wall_ms: int) -> None:
        """Set this clock from storage's last report, if that is ahead of all timestamps known here.

        `now_ns` must have been read after the report arrived. The clock of a new cluster starts at `wall_ms`.
        """
        pending_ms, self._pending_ms = self._pending_ms, None
        if pending_ms is None:
            return
        if self._base is None or pending_ms > max(self._newest_ms, self._base[0]):
            self._begin(pending_ms or wall_ms, now_ns)

    def appended(self, entries: Sequence[Entry], leader_term: int, now_ns: int) -> None:
        """Record that `entries` were appended, replacing the log from their first index on.

        `leader_term` is the term that this node leads, or 0. Entries of that term carry its own timestamps.
        """
        if not entries:
            return
        first = entries[0].index
        if self._mark_index >= first:
            self._mark_index = first - 1
        if self._newest_index >= first:
            self._newest_index = first - 1
        for entry in reversed(entries):
            if entry.kind == COMMAND and (stamp_ms := stamp_of(entry.payload)):
                if entry.term != leader_term:
                    self._begin(stamp_ms, now_ns)
                self._newest_index, self._newest_ms, self._newest_ns = entry.index, stamp_ms, now_ns
                return

    def marked(self, index: int) -> None:
        """Record that an empty entry was appended at `index` to advance the state machine's clock."""
        self._mark_index = index

    # The time.

    @property
    def is_known(self) -> bool:
        """Whether this clock has been set, by a report from storage or by a log entry. `now_ms` requires that."""
        return self._base is not None

    def now_ms(self, now_ns: int) -> int:
        """Return the timestamp for a new entry. It is never below that of an earlier entry. `is_known` must be true."""
        assert self._base is not None
        base_ms, base_ns = self._base
        return max(self._newest_ms, base_ms + (now_ns - base_ns) // NS_PER_MS)

    def due_ns(self) -> int | None:
        """Return the time, possibly in the past, at which an idle leader should append an empty entry.

        Keys expire only when an entry is applied. So an empty entry is due when the next key, lease or session expires,
        or at the latest MARK_INTERVAL_MS after the last entry. It is due at once if the last entry could not remove
        everything that had expired. Return None if nothing has an expiry time, or if a suitable entry is already
        waiting to be applied.
        """
        if self._base is None or not self._next_due_ms or self._mark_index > self._applied_index:
            return None
        base_ms, base_ns = self._base
        if self._newest_ms >= self._next_due_ms:
            return base_ns if self._newest_index <= self._applied_index else None
        due_ns = base_ns + (self._next_due_ms - base_ms) * NS_PER_MS
        return min(due_ns, self._newest_ns + MARK_INTERVAL_MS * NS_PER_MS)

    def _begin(self, clock_ms: int, now_ns: int) -> None:
        self._base, self.offset_ns = (clock_ms, now_ns), clock_ms * NS_PER_MS - now_ns
        self._newest_ns = now_ns


def newest_command(log: LogReader, base_index: int, last_index: int) -> StampedEntry:
    """Return the newest COMMAND entry in (base_index, last_index], or NO_ENTRY if there is none near the end."""
    for index in range(last_index, max(base_index, last_index - _LOOK_BACK_ENTRIES), -1):
        entry = log.entries(index, index, 1)[0]
        if entry.kind == COMMAND:
            return StampedEntry(index, stamp_of(entry.payload))
    return NO_ENTRY


def stamp_of(payload: bytes) -> int:
    """Return the timestamp of an ENTRY payload (wire/ipc.py) without unpacking the rest, or 0 for other bytes."""
    if len(payload) < 2 or payload[0] not in _ARRAYS:
        return 0
    if payload[1] <= _SMALL_INTEGER_MAX:
        return payload[1]
    return int.from_bytes(payload[2 : 2 + _INTEGER_BYTES.get(payload[1], 0)], "big")
