"""The results of history and diff queries are compared with the replayed states."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from bench.chaos.workload.historical import ReadThenOp
from bench.checkers import revisions
from bench.checkers.history import DiffResult, KeyHistoryResult, RangeHistoryResult, RecordedOp
from bench.checkers.key_history import check
from bench.checkers.states import VersionedState

STATES = VersionedState({}, 0)
for revision, value in enumerate(("1", "2", None, "4"), start=1):
    STATES.add(revision, {"a": value})


def at(second: int) -> datetime:
    return datetime(2026, 1, 1, second=second, tzinfo=UTC)


def test_a_matching_history_passes() -> None:
    results = [
        KeyHistoryResult("a", 4, [(4, "4"), (3, None)], 2, {4: at(2), 3: at(2)}),
        KeyHistoryResult("a", 2, [(2, "2"), (1, "1")], 3, {2: at(1), 1: at(0)}),
        KeyHistoryResult("b", 4, [], 3),
        KeyHistoryResult("a", 9, [(9, "later than all watches")], 3),
    ]
    assert [*check(STATES, results)] == []


@pytest.mark.parametrize(
    "changes",
    [[(4, "4"), (2, "2"), (1, "1")], [(3, None), (2, "2")], [(4, "4"), (3, "2"), (2, "2")], [(4, "4")], []],
    ids=["left out", "without the last", "a deletion with a value", "too few", "none"],
)
def test_a_different_history_is_reported(changes: list[tuple[int, str | None]]) -> None:
    (violation,) = check(STATES, [KeyHistoryResult("a", 4, changes, 3)])
    assert "the history of a up to revision 4 is reported as" in violation.message


def test_revision_times_are_monotonic_and_the_same_on_all_nodes() -> None:
    def timed(revision: int, second: int) -> KeyHistoryResult:
        return KeyHistoryResult("b", 0, [], 3, {revision: at(second)})

    (back,) = check(STATES, [timed(2, 5), timed(3, 4)])
    assert back.message.startswith("revision 3 was written at")
    (differs,) = check(STATES, [timed(2, 5), timed(2, 6)])
    assert differs.message.startswith("the time of revision 2 is reported as")


def test_differences_are_those_of_the_two_states() -> None:
    right = [("a", ("2", 2), (None, 0))]
    assert [*check(STATES, [DiffResult("ab", 2, 3, right), DiffResult("ab", 0, 3, [])])] == []
    for wrong in ([], [("a", ("1", 1), (None, 0))], [*right, ("b", (None, 0), ("1", 3))]):
        (violation,) = check(STATES, [DiffResult("ab", 2, 3, wrong)])
        assert violation.message.startswith("the differences between the revisions 2 and 3 are reported as")


def test_the_history_of_a_range_has_all_its_changes_in_order() -> None:
    right = [(2, "a", "2"), (3, "a", None)]
    assert [*check(STATES, [RangeHistoryResult("ab", 2, 3, right)])] == []
    for wrong, missing_before in ((right[1:], None), (right[::-1], None), ([(1, "a", "1"), *right], None), (right, 3)):
        (violation,) = check(STATES, [RangeHistoryResult("ab", 2, 3, wrong, missing_before)])
        assert violation.message.startswith("the changes from revision 2 to 3 are reported as")


def test_silent_revisions_are_limited() -> None:
    read = RecordedOp(0, ReadThenOp("a", 2), 0)
    read.returned_ns, read.revision = 1, 2
    assert revisions.check([read], [], max_silent=2).violations == []
    (violation,) = revisions.check([read], [], max_silent=1).violations
    assert violation.message.startswith("nobody tells what revision 2 changed")
