"""The history of keys, as clients were told it, is compared with what a watch has shown."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from bench.chaos.past import ReadThen
from bench.checkers import revisions
from bench.checkers.history import Comparison, Operation, Telling
from bench.checkers.past import Past
from bench.checkers.tellings import check

PAST = Past({}, 0)
for revision, value in enumerate(("1", "2", None, "4"), start=1):
    PAST.add(revision, {"a": value})


def at(second: int) -> datetime:
    return datetime(2026, 1, 1, second=second, tzinfo=UTC)


def test_what_the_watch_has_shown_is_right() -> None:
    told = [
        Telling("a", 4, [(4, "4"), (3, None)], 2, {4: at(2), 3: at(2)}),
        Telling("a", 2, [(2, "2"), (1, "1")], 3, {2: at(1), 1: at(0)}),
        Telling("b", 4, [], 3),
        Telling("a", 9, [(9, "later than all watches")], 3),
    ]
    assert [*check(PAST, told)] == []


@pytest.mark.parametrize(
    "changes",
    [[(4, "4"), (2, "2"), (1, "1")], [(3, None), (2, "2")], [(4, "4"), (3, "2"), (2, "2")], [(4, "4")], []],
    ids=["left out", "without the last", "a deletion with a value", "too few", "none"],
)
def test_another_history_is_wrong(changes: list[tuple[int, str | None]]) -> None:
    (found,) = check(PAST, [Telling("a", 4, changes, 3)])
    assert "the history of a up to revision 4 is told as" in found.sentence


def test_time_neither_goes_back_nor_depends_on_who_tells_it() -> None:
    def telling(revision: int, second: int) -> Telling:
        return Telling("b", 0, [], 3, {revision: at(second)})

    (back,) = check(PAST, [telling(2, 5), telling(3, 4)])
    assert back.sentence.startswith("revision 3 was written at")
    (differs,) = check(PAST, [telling(2, 5), telling(2, 6)])
    assert differs.sentence.startswith("the time of revision 2 is told as")


def test_differences_are_those_of_the_two_states() -> None:
    right = [("a", ("2", 2), (None, 0))]
    assert [*check(PAST, [Comparison("ab", 2, 3, right), Comparison("ab", 0, 3, [])])] == []
    for wrong in ([], [("a", ("1", 1), (None, 0))], [*right, ("b", (None, 0), ("1", 3))]):
        (found,) = check(PAST, [Comparison("ab", 2, 3, wrong)])
        assert found.sentence.startswith("the differences between the revisions 2 and 3 are told as")


def test_only_so_many_revisions_may_be_silent_as_rules_were_ordered() -> None:
    read = Operation(0, ReadThen("a", 2), 0)
    read.returned_ns, read.revision = 1, 2
    assert revisions.check([read], [], silent=2).violations == []
    (found,) = revisions.check([read], [], silent=1).violations
    assert found.sentence.startswith("nobody tells what revision 2 changed")
