"""Gives the state machine the wall-clock time, which differs from log time (log_time.py).

A leader's first entry records how far log time is behind the leader's wall clock. Later entries record it again when it
has changed by more than TOLERANCE_MS, because clocks drift and are set. Programs before version 3 of the commands
cannot read such entries, so none are written until that version is in use. This module does no I/O.
"""

from __future__ import annotations

from vaultdb.versions import COMMANDS_WITH_TIME, Versions

TOLERANCE_MS = 10


class TimeOfDay:
    """Decides which of a leader's entries record how far their timestamps are behind the wall clock."""

    def __init__(self) -> None:
        self._last_written: tuple[int, int] | None = None
        """The pair (term, offset in ms) of the last entry in which this node recorded how far its timestamps are behind
        the wall clock. It is None if this process has written no such entry.
        """

    def behind_ms(self, in_use: Versions, term: int, stamp_ms: int, wall_ms: int) -> int | None:
        """Return how far `stamp_ms` is behind the wall clock, or None if this leader's next entry need not record
        that.
        """
        if in_use.commands < COMMANDS_WITH_TIME:
            return None
        behind_ms = wall_ms - stamp_ms
        if (
            self._last_written is not None
            and self._last_written[0] == term
            and abs(behind_ms - self._last_written[1]) <= TOLERANCE_MS
        ):
            return None
        return behind_ms

    def record(self, term: int, behind_ms: int | None) -> None:
        """Remember that an entry of `term` with the offset `behind_ms` was appended."""
        if behind_ms is not None:
            self._last_written = term, behind_ms
