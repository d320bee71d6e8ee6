"""Recorded time: the time of day of each revision, by the wall clocks of the leaders.

It is log time plus the offset by which log time is behind the wall clock. An entry carries the offset when it has
changed, and a row stores it for the following revisions. Recorded time never goes back. If a clock was set back, or a
new leader's clock is behind, it stands still until that clock has caught up.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv.encoding import rows
from vaultdb.kv.state.overlay import ReplicatedState


def record_clock_offset(state: ReplicatedState, behind_ms: int) -> None:
    """Record that from the current entry on, the timestamps in the log are `behind_ms` behind the wall clock.

    Call this before the entry advances the state's clock.
    """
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
