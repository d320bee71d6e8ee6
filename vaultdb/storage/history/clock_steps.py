"""Decides whether a time of day identifies one state, for historical reads and for restores from an archive.

The log records how far log time is behind the leader's wall clock (kv/state/recorded_time.py). With correct clocks,
that offset never shrinks, and it grows while the cluster is down. If it shrinks, one of the two clocks was wrong, and
it is unknown which. A time is then ambiguous if the two clocks select different states, and one of the following holds:

- The writes in question were made at times of day that occurred twice.
- They were made between a step forward and a step back, in either order, within HORIZON_MS of the requested time.

All other times are taken as the leader's clock showed them. Otherwise, one correction would affect the whole history.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from vaultdb import limits
from vaultdb.kv.encoding import rows
from vaultdb.storage.db.iterators import DatabaseView

HORIZON_MS = 86_400_000
_STEP_MS = 1_000
"""The largest decrease of the offset that is ignored. Scheduling delays cause smaller ones."""
_SKEW_MS = 5_000
"""The largest difference between the clocks of two leaders at which each is trusted for its time in office."""

StartOf = Callable[[int], int]
"""Returns the log time at which the period that begins with the given revision began, or 0 if that is unknown."""


class ClockPeriod(NamedTuple):
    """A part of the log in which the offset is constant. The first two fields are those of its TimeRow."""

    behind_ms: int
    minimum_ms: int
    start_ms: Callable[[], int]
    """Returns the log time of the period's first write, or 0 if it is unknown. It may have to read the history."""


def periods_until(view: DatabaseView, revision: int, last_ms: int, start_of: StartOf) -> list[ClockPeriod]:
    """Return the periods of the HORIZON_MS up to `revision`, oldest first. `last_ms` is the revision's log time."""
    found: list[ClockPeriod] = []
    for period in _stored(view, 0, revision, start_of):
        found.append(period)
        if period.minimum_ms < max(last_ms + found[0].behind_ms, found[0].minimum_ms) - HORIZON_MS:
            break
    return found[::-1]


def periods_between(view: DatabaseView, first: int, last: int, start_of: StartOf) -> list[ClockPeriod]:
    """Return the periods that begin at the revisions from `first` to `last`, oldest first."""
    return [*_stored(view, first, last, start_of)][::-1]


def is_ambiguous(
    time_ms: int, last_ms: int, next_ms: int, earlier: Sequence[ClockPeriod], later: Sequence[ClockPeriod]
) -> bool:
    """Return whether the recorded times may select the wrong state for the wall-clock time `time_ms`.

    `last_ms` is the log time of the last write whose recorded time is at or before `time_ms`, and `next_ms` is that of
    the next write. `earlier` ends with the period of the last write, and `later` has the following periods.
    """
    return bool(
        (later and _may_omit_write(time_ms, next_ms, earlier, later))
        or (earlier and _may_include_later_write(time_ms, last_ms, earlier, later))
    )


def _may_omit_write(time_ms: int, next_ms: int, earlier: Sequence[ClockPeriod], later: Sequence[ClockPeriod]) -> bool:
    """Return whether the next write may have been made by `time_ms`, and recorded by a clock that was ahead."""
    behind_ms = (earlier[-1] if earlier and later[0].start_ms() > next_ms else later[0]).behind_ms
    lowest_ms = min((period.behind_ms for period in earlier), default=behind_ms)
    start_ms = next_ms  # a lower bound, which saves looking up most starts
    for period in later:
        undoes_step = (
            max(lowest_ms, period.behind_ms) < behind_ms - _SKEW_MS and lowest_ms <= period.behind_ms + _SKEW_MS
        )
        if undoes_step and next_ms + period.behind_ms <= time_ms and start_ms <= next_ms + HORIZON_MS:
            start_ms = period.start_ms()
            if start_ms <= next_ms + HORIZON_MS:
                return True
        if start_ms + period.behind_ms <= time_ms:
            start_ms = period.start_ms()
            if start_ms + period.behind_ms <= min(time_ms, period.minimum_ms - _STEP_MS):
                return True
    return False


def _may_include_later_write(
    time_ms: int, last_ms: int, earlier: Sequence[ClockPeriod], later: Sequence[ClockPeriod]
) -> bool:
    """Return whether the last write may have been made after `time_ms`, and recorded by a clock that was behind."""
    behind_ms = earlier[-1].behind_ms
    first = next((at for at, period in enumerate(earlier) if period.behind_ms > behind_ms + _STEP_MS), None)
    if first is None or (first and abs(earlier[first - 1].behind_ms - behind_ms) <= _STEP_MS):
        return False  # The clock was never set back, or only to where it had been before.
    for before, after in pairwise(earlier):
        step_ms = before.behind_ms - behind_ms
        if min(step_ms, before.behind_ms - after.behind_ms) <= _STEP_MS or last_ms + before.behind_ms <= time_ms:
            continue
        if last_ms < (after.start_ms() or after.minimum_ms - before.behind_ms) + step_ms:
            return True
        undoing = (one for one in later if one.behind_ms > max(before.behind_ms - _SKEW_MS, behind_ms + _SKEW_MS))
        if step_ms > _SKEW_MS and (period := next(undoing, None)) and period.start_ms() <= last_ms + HORIZON_MS:
            return True
    return False


def _stored(view: DatabaseView, first: int, last: int, start_of: StartOf) -> Iterator[ClockPeriod]:
    """Yield the periods that begin at the revisions from `first` to `last`, newest first."""
    high, is_all = rows.time_from(last + 1), False
    while not is_all:
        found, is_all = view.take(rows.time_from(first), high, limits.STEP_ROWS, limits.MIB, reverse=True)
        for high, packed in found:
            revision = int.from_bytes(high[rows.TIME_REVISION_AT :], "big")
            yield ClockPeriod(*rows.parse_time(packed), partial(start_of, revision))
