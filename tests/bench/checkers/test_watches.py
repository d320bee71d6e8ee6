"""The watch checker accepts a correct trace, and each planted bug fails the property that covers it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from bench.checkers.history import Changes
from bench.checkers.watches import (
    CHANGE,
    COMPACTED,
    COMPACTED_ID,
    DROPPED,
    PROGRESS,
    PROPERTIES,
    WatchFrame,
    WatchSegment,
    WatchTrace,
    violations,
)

HISTORY: dict[int, Changes] = {
    revision: {f"a/{revision}": str(revision), f"b/{revision}": None}
    if revision % 3 == 0
    else {("a/x" if revision % 3 == 1 else "b/y"): str(revision)}
    for revision in range(1, 61)
}
"""Every third revision writes into both ranges, the others into one of them in turn."""


def change(revision: int, previous: int) -> WatchFrame:
    changes = {key: value for key, value in HISTORY[revision].items() if key.startswith("a/")}
    return WatchFrame(CHANGE, revision, revision, previous, changes)


def mark(revision: int, previous: int) -> WatchFrame:
    return WatchFrame(PROGRESS, revision, revision, previous)


def correct_trace() -> WatchTrace:
    """Returns a trace of the prefix a/ that starts at revision 4, resumes, is compacted, and starts over at 40."""
    return WatchTrace(
        "w",
        "a/",
        "a0",
        [
            WatchSegment(None, [mark(4, 4), change(6, 4), change(7, 6), change(9, 7), change(10, 9), mark(11, 10)]),
            WatchSegment(11, [mark(11, 11), change(12, 11), change(13, 12), WatchFrame(DROPPED, None)]),
            WatchSegment(13, []),
            WatchSegment(13, [mark(13, 13), change(15, 13), change(16, 15), mark(17, 16)]),
            WatchSegment(17, [WatchFrame(COMPACTED, COMPACTED_ID, 30)]),
            WatchSegment(None, [mark(40, 40), change(42, 40), change(43, 42)]),
        ],
        HISTORY,
    )


def test_a_correct_trace_passes() -> None:
    assert violations(correct_trace()) == []


def swapped(trace: WatchTrace) -> None:
    frames = trace.segments[0].frames
    frames[1], frames[2] = frames[2], frames[1]


def delivered_twice(trace: WatchTrace) -> None:
    trace.segments[1].frames.insert(1, change(9, 11))


def torn(trace: WatchTrace) -> None:
    """Makes an event lack one key of its revision."""
    trace.history = HISTORY | {6: {"a/1": "1", **HISTORY[6]}}


def foreign_key(trace: WatchTrace) -> None:
    frame = trace.segments[0].frames[1]
    trace.segments[0].frames[1] = WatchFrame(CHANGE, 6, 6, 4, {**frame.changes, "b/6": None})


def lost(trace: WatchTrace) -> None:
    """Drops one revision, and adjusts `previous` so that the chain is intact."""
    trace.segments[0].frames[2:4] = [change(9, 6)]


def lost_at_reconnect(trace: WatchTrace) -> None:
    trace.segments[1].frames[1:3] = [change(13, 11)]


def resumed_too_early(trace: WatchTrace) -> None:
    trace.segments[3].frames.insert(1, change(13, 13))


def id_goes_back(trace: WatchTrace) -> None:
    trace.segments[0].frames.append(mark(9, 9))


def no_id(trace: WatchTrace) -> None:
    frame = trace.segments[0].frames[2]
    trace.segments[0].frames[2] = WatchFrame(CHANGE, None, frame.revision, frame.previous, frame.changes)


def mark_too_early(trace: WatchTrace) -> None:
    trace.segments[0].frames.insert(2, mark(9, 6))


def unchained(trace: WatchTrace) -> None:
    trace.segments[0].frames[3] = WatchFrame(CHANGE, 9, 9, 6, change(9, 6).changes)


def silent_gap(trace: WatchTrace) -> None:
    """Makes the watch start over without a `compacted` event."""
    del trace.segments[4]


def resumed_elsewhere(trace: WatchTrace) -> None:
    trace.segments[3].position = 14


def compacted_needlessly(trace: WatchTrace) -> None:
    trace.segments[4].frames[0] = WatchFrame(COMPACTED, COMPACTED_ID, 18)


def compacted_with_a_revision_as_id(trace: WatchTrace) -> None:
    trace.segments[4].frames[0] = WatchFrame(COMPACTED, 30, 30)


def compacted_without_an_id(trace: WatchTrace) -> None:
    trace.segments[4].frames[0] = WatchFrame(COMPACTED, None, 30)


def continues_after_compaction(trace: WatchTrace) -> None:
    trace.segments[4].frames.append(change(30, 17))


@pytest.mark.parametrize(
    ("property_name", "fault"),
    [
        ("ordered", swapped),
        ("unique", delivered_twice),
        ("unique", resumed_too_early),
        ("atomic", torn),
        ("atomic", foreign_key),
        ("reliable", lost),
        ("reliable", lost_at_reconnect),
        ("resumable", lost_at_reconnect),
        ("resumable", resumed_too_early),
        ("bookmarkable", id_goes_back),
        ("bookmarkable", no_id),
        ("progress", mark_too_early),
        ("chained", unchained),
        ("explicit", silent_gap),
        ("explicit", resumed_elsewhere),
        ("explicit", compacted_needlessly),
        ("explicit", compacted_with_a_revision_as_id),
        ("explicit", compacted_without_an_id),
        ("explicit", continues_after_compaction),
    ],
)
def test_each_fault_fails_its_property(property_name: str, fault: Callable[[WatchTrace], None]) -> None:
    trace = correct_trace()
    fault(trace)
    failures = {check.__name__: check(trace) for check in PROPERTIES}
    assert failures[property_name], failures
    assert any(f"w: {property_name}: " in violation.message for violation in violations(trace))
