"""Log time: the milliseconds that entries are stamped with, by which ttls, leases and sessions expire. Pure.

Log time passes while a leader leads and stands still while nobody runs; between two entries it moves by no more than
what really passed between them, so nothing that lasts for a ttl expires early. It has nothing to do with any node's
wall clock, except that a new cluster begins at its first leader's.

Why never early: call *lag* of a stamp how far it is behind the true time of its making, up to a constant. A node
notes when the newest COMMAND entry came into its log, and counts on from that entry's stamp: what it would stamp now
lags by at least as much as that entry does, since the entry was made before it arrived. So along the log the lag only
grows, whoever leads. By how much, at a change of leader: what the newest entry took to reach the successor. A process
that has just started does not know when the entries of its log were made, and counts from its start. So that this
costs little, a leader makes an entry without commands when none was made for MARK_INTERVAL_MS and something is to
expire one day.

`now_ns` is a clock that never stands still (clock.boot_ns), read after everything that was handed in had arrived: read
before, an entry that came after a stall would seem to have been there for as long as the stall took.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import LogReader
from vaultdb.runtime.clock import NS_PER_MS

MARK_INTERVAL_MS = 10_000
"""The most that a change of leader adds to a ttl, beside the way of an entry, where the successor has just started and
the log was idle."""
_LOOK_BACK_ENTRIES = 1_000
_ARRAYS = (0x92, 0x93)
"""With two elements, and with three."""
_INTEGER_BYTES = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
_SMALL_INTEGER_MAX = 0x7F


class StampedEntry(NamedTuple):
    """A COMMAND entry of the log."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs
    stamp_ms: int


NO_ENTRY = StampedEntry(0, 0)


class LogTime:
    """The log time of one log; a log that begins anew, with another state, gets a new one. Owns the base that this node
    counts from, and knows when an entry without commands is due.

    `newest` is the newest COMMAND entry of the log that might still be in it; entries of this leader count for it, but
    they do not move the base: whole milliseconds are cut off from every stamp, and the clock would go slow.
    """

    def __init__(self, newest: StampedEntry = NO_ENTRY) -> None:
        """`newest`: that of the log at the start of the process."""
        self._newest = newest
        self._newest_ns = 0
        self._base: tuple[int, int] | None = None
        """(log time, when it was that at the latest)."""
        self._pending_ms: int | None = newest.stamp_ms or None
        """Heard of since the last `update`."""
        self._mark_index = 0
        """The last entry that was made because it was due."""
        self._applied_index = 0
        self._next_due_ms = 0

    # Input.

    def reported(self, applied_index: int, clock_ms: int, next_due_ms: int) -> None:
        """Storage tells of the state at `applied_index`: its log time, and that of the next expiry (0: none)."""
        self._applied_index = applied_index
        self._next_due_ms = next_due_ms
        self._pending_ms = max(self._pending_ms or 0, clock_ms)

    def update(self, now_ns: int, wall_ms: int) -> None:
        """It is `now_ns`, later than whatever was reported. Where there never was a stamp, log time begins."""
        pending_ms, self._pending_ms = self._pending_ms, None
        if pending_ms is None:
            return
        if self._base is None or pending_ms > max(self._newest.stamp_ms, self._base[0]):
            self._begin(pending_ms or wall_ms, now_ns)

    def appended(self, entries: Sequence[Entry], leader_term: int, now_ns: int) -> None:
        """These are in the log now, in place of what was there from the first of them on. `leader_term`: the term that
        this node leads, 0 if none: its own entries it has stamped itself.
        """
        if not entries:
            return
        before = entries[0].index - 1
        self._mark_index = min(self._mark_index, before)
        self._newest = StampedEntry(min(self._newest.index, before), self._newest.stamp_ms)
        for entry in reversed(entries):
            if entry.kind == EntryKind.COMMAND and (stamp_ms := stamp_of(entry.payload)):
                if entry.term != leader_term:
                    self._begin(stamp_ms, now_ns)
                self._newest, self._newest_ns = StampedEntry(entry.index, stamp_ms), now_ns
                return

    def marked(self, index: int) -> None:
        """The entry at `index` was made because it was due."""
        self._mark_index = index

    # The time.

    @property
    def is_known(self) -> bool:
        """Not until storage reported, or an entry came: until then nothing may be stamped."""
        return self._base is not None

    def now_ms(self, now_ns: int) -> int:
        """The stamp of an entry that is made now, if it is known. Never below that of an earlier one."""
        assert self._base is not None
        base_ms, base_ns = self._base
        return max(self._newest.stamp_ms, base_ms + (now_ns - base_ns) // NS_PER_MS)

    def due_ns(self) -> int | None:
        """When a leader should make an entry without commands, if nothing else happens; possibly in the past.

        Because something expires then, or more than one entry may expire at once is due; or because the time should be
        written down again. None while nothing is to expire, or while the last such entry, or one with a late enough
        stamp, is not applied here.
        """
        if self._base is None or not self._next_due_ms or self._mark_index > self._applied_index:
            return None
        base_ms, base_ns = self._base
        if self._newest.stamp_ms >= self._next_due_ms:
            return base_ns if self._newest.index <= self._applied_index else None
        due_ns = base_ns + (self._next_due_ms - base_ms) * NS_PER_MS
        return min(due_ns, self._newest_ns + MARK_INTERVAL_MS * NS_PER_MS)

    def _begin(self, clock_ms: int, now_ns: int) -> None:
        self._base = clock_ms, now_ns
        self._newest_ns = now_ns


def newest_command(log: LogReader, base_index: int, last_index: int) -> StampedEntry:
    """The newest COMMAND entry of a durable log (base_index, last_index], if it is not far from the end."""
    for index in range(last_index, max(base_index, last_index - _LOOK_BACK_ENTRIES), -1):
        entry = log.entries(index, index, 1)[0]
        if entry.kind == EntryKind.COMMAND:
            return StampedEntry(index, stamp_of(entry.payload))
    return NO_ENTRY


def stamp_of(payload: bytes) -> int:
    """The stamp of an ENTRY (wire/ipc.py), without unpacking the rest of it; 0 for other bytes."""
    if len(payload) < 2 or payload[0] not in _ARRAYS:
        return 0
    if payload[1] <= _SMALL_INTEGER_MAX:
        return payload[1]
    return int.from_bytes(payload[2 : 2 + _INTEGER_BYTES.get(payload[1], 0)], "big")
