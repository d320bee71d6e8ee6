"""Tests that the drill's records expose each kind of wrong recovery."""

from __future__ import annotations

import pytest

from bench.faults.drill.records import Changes, DrillFailed, Records, Write

HISTORY: dict[int, Changes] = {1: {"a": "1"}, 2: {"a": "2"}}


@pytest.fixture
def records() -> Records:
    """Three writes, the last of which a restore has rolled back."""
    made = Records()
    for number in (1, 2, 3):
        made.acknowledge(number, Write({"a": str(number)}, str(number), number))
    made.roll_back(2, 100)
    return made


@pytest.mark.parametrize(
    "history",
    [{2: {"a": "2"}}, HISTORY | {2: {"a": "9"}}, HISTORY | {3: {"a": "3"}}, HISTORY | {100: {"b": "4"}}],
    ids=["lost", "changed", "later than printed", "never written"],
)
def test_a_wrong_history_fails(records: Records, history: dict[int, Changes]) -> None:
    records.check_history(HISTORY)
    with pytest.raises(DrillFailed, match="retained history"):
        records.check_history(history)


def test_an_undecided_write_may_take_effect_once(records: Records) -> None:
    records.undecided.append(Write({"b": "4"}, "4"))
    records.check_history(HISTORY)
    records.check_history(HISTORY | {100: {"b": "4"}})
    assert (records.keys_at(100), records.tape_at(100)) == ({"a": "2", "b": "4"}, {1: "1", 2: "2", 3: "4"})
    with pytest.raises(DrillFailed):
        records.check_history(HISTORY | {100: {"b": "4"}, 101: {"b": "4"}})


def test_a_reused_revision_or_a_skipped_number_fails(records: Records) -> None:
    records.acknowledge(100, Write({"b": "4"}, "4", 4))
    with pytest.raises(DrillFailed, match="entry 3 of the tape was given number 4"):
        records.tape_at(100)
    with pytest.raises(DrillFailed, match="a client has seen 100"):
        records.roll_back(2, 100)
    with pytest.raises(DrillFailed, match="assigned twice"):
        records.acknowledge(3, Write({"b": "5"}))
