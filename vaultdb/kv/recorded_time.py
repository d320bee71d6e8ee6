"""Recorded time: the time of day of each revision, by the wall clocks of the leaders.

It is log time and what that is behind the wall clock. Entries say how much that is when it has changed, and a row keeps
it for the revisions from there on. Recorded time never goes back: when a clock was set back, or another leader's is
slower, it stands still until it is reached again.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv import rows
from vaultdb.kv.state import ReplicatedState


def record_clock_offset(state: ReplicatedState, behind_ms: int) -> None:
    """Log time is this much behind the wall clock from the present entry on, whose own time has not begun yet."""
    stored = state.row(rows.TIME)
    current = None if stored is None else rows.parse_time(stored)
    if current is not None and current.behind_ms == behind_ms:
        return
    packed = rows.TimeRow(behind_ms, 0 if current is None else current.recorded_ms(state.clock_ms)).packed()
    state.set_row(rows.TIME, packed)
    key = rows.time_from(state.revision + 1)
    if state.row(key) is None:
        if state.count(rows.TIMES) < limits.CLOCK_OFFSETS_MAX:
            state.add_to_count(rows.TIMES, 1)
        else:
            ((oldest, _),) = state.rows_in(rows.time_from(0), rows.TIMES_END, 1)
            state.set_row(oldest, None)
    state.set_row(key, packed)
