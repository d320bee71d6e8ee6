"""Tells the state machine the time of day, which log time is not (log_time.py).

A leader's first entry says how far log time is behind the leader's wall clock, and later ones say it again when that
has changed by more than TOLERANCE_MS: clocks drift, and are set. Programs before version 3 of the commands cannot read
such entries, so there are none until that version is in use. Pure.
"""

from __future__ import annotations

from vaultdb.versions import COMMANDS_WITH_TIME, Versions

TOLERANCE_MS = 10


class TimeOfDay:
    def __init__(self) -> None:
        self._last_written: tuple[int, int] | None = None
        """(term, behind_ms) of this node's last entry that said it."""

    def behind_ms(self, in_use: Versions, term: int, stamp_ms: int, wall_ms: int) -> int | None:
        """The difference that the next entry of this leader must tell, or None if it need not."""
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
        """An entry that says so is in the log."""
        if behind_ms is not None:
            self._last_written = term, behind_ms
