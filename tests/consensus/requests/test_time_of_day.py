"""Tests that the leader logs its wall clock as rarely as possible, and never while an older release may read it."""

from __future__ import annotations

from vaultdb.consensus.requests.time_of_day import TOLERANCE_MS, TimeOfDay
from vaultdb.versions import FIRST, NEWEST


def test_the_time_of_day_is_not_recorded_before_all_nodes_support_it() -> None:
    """Planted bug: writing an entry that the previous release treats as corrupt."""
    assert TimeOfDay().behind_ms(FIRST, 1, 1_000, 5_000) is None


def test_a_leader_records_the_time_of_day_initially_and_on_change() -> None:
    time = TimeOfDay()
    assert time.behind_ms(NEWEST, 1, 1_000, 5_000) == 4_000
    assert time.behind_ms(NEWEST, 1, 1_000, 5_001) == 4_001, "no entry has told it yet"
    time.record(1, 4_000)
    assert time.behind_ms(NEWEST, 1, 2_000, 6_000 + TOLERANCE_MS) is None
    assert time.behind_ms(NEWEST, 1, 2_000, 6_001 + TOLERANCE_MS) == 4_001 + TOLERANCE_MS
    assert time.behind_ms(NEWEST, 1, 2_000, 1_000) == -1_000, "the clock was set back"
    time.record(1, None)
    assert time.behind_ms(NEWEST, 1, 2_000, 6_000) is None
    assert time.behind_ms(NEWEST, 3, 2_000, 6_000) == 4_000, "others have led, with clocks of their own"
