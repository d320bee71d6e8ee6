"""Checks the guarantees of a watch by comparing the received events with the writes. This module does no I/O.

A watcher's trace is a list of its connections, in order. Each started after a position (None: with new changes only)
and received frames. The watcher's position is the id of the last frame that had one. The history must be complete:
every revision that took effect, with all its keys.

Each property is a function that takes a `WatchTrace` and returns the failures of that property:

    ordered       revisions increase
    unique        no revision is delivered twice, even across reconnections
    atomic        a change has exactly the matching keys of its revision, with the values that were written
    reliable      no matching revision between the first and the last position is missing, except in announced gaps
    resumable     a connection continues directly after the requested position
    bookmarkable  ids never decrease, and every change and progress mark has an id to resume from
    progress      a progress mark arrives only after all changes up to its revision
    chained       `previous` of each change is the change before it on the connection, or the starting position
    explicit      every gap is announced by `compacted`, which names the oldest available revision, has the id that
                  stops an EventSource, and ends the connection
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from bench.checkers.history import Changes
from bench.checkers.violations import ConsistencyViolation, TimelineSpan, format_changes

CHANGE = "change"
PROGRESS = "progress"
COMPACTED = "compacted"
DROPPED = "dropped"
COMPACTED_ID = -1
_SHOWN_MAX = 3
"""The number of failures of each property that are reported in full."""


@dataclass(frozen=True, slots=True)
class WatchFrame:
    """One event of a watch."""

    kind: str
    id: int | None
    revision: int = 0
    """For a change or a progress notification, its revision. For a `compacted` event, the oldest revision that still
    exists.
    """
    previous: int = 0
    changes: Changes = field(default_factory=dict)
    at_ns: int = 0
    """The arrival time, on the machine's monotonic clock."""


@dataclass(slots=True)
class WatchSegment:
    """The events that a watcher received on one connection. `position` is the revision after which it asked to resume,
    or None if it asked for new changes only.
    """

    position: int | None
    frames: list[WatchFrame] = field(default_factory=list)

    @property
    def first_position(self) -> int | None:
        """The revision after which the connection actually started, according to its first change or progress event.
        None if it has no such event.
        """
        return next((frame.previous for frame in self.frames if frame.kind in (CHANGE, PROGRESS)), None)


@dataclass
class WatchTrace:
    """The events received by one watcher of the keys from `start` up to but excluding `end`. An empty `end` means no
    limit.
    """

    name: str
    start: str
    end: str
    segments: list[WatchSegment]
    history: Mapping[int, Changes] = field(default_factory=dict)
    """The changes that each revision really made, against which the received events are checked."""

    def matching(self, changes: Changes) -> Changes:
        return {key: value for key, value in changes.items() if key >= self.start and (not self.end or key < self.end)}

    @cached_property
    def expected(self) -> list[int]:
        """The revisions that this watcher must receive, in ascending order."""
        return sorted(revision for revision, changes in self.history.items() if self.matching(changes))

    def expected_between(self, after: int, last: int) -> list[int]:
        return self.expected[bisect_right(self.expected, after) : bisect_right(self.expected, last)]

    @property
    def change_events(self) -> list[WatchFrame]:
        """The change events from all connections."""
        return [frame for segment in self.segments for frame in segment.frames if frame.kind == CHANGE]


class PropertyFailure(NamedTuple):
    message: str
    frame: WatchFrame | None
    """The watch event that reveals the failure, or None if no single event does."""


def ordered(trace: WatchTrace) -> list[PropertyFailure]:
    return [
        PropertyFailure(f"revision {after.revision} is delivered after {before.revision}", after)
        for before, after in pairwise(trace.change_events)
        if after.revision < before.revision
    ]


def unique(trace: WatchTrace) -> list[PropertyFailure]:
    seen: set[int] = set()
    failures = []
    for frame in trace.change_events:
        if frame.revision in seen:
            failures.append(PropertyFailure(f"revision {frame.revision} is delivered again", frame))
        seen.add(frame.revision)
    return failures


def atomic(trace: WatchTrace) -> list[PropertyFailure]:
    failures = []
    for frame in trace.change_events:
        written = trace.matching(trace.history.get(frame.revision, {}))
        if frame.changes != written:
            message = f"revision {frame.revision} has {format_changes(frame.changes)}, not {format_changes(written)}"
            failures.append(PropertyFailure(message, frame))
    return failures


def reliable(trace: WatchTrace) -> list[PropertyFailure]:
    """Checks that every revision that changed a watched key was delivered, in any order. Revisions in a gap that a
    `compacted` event announced are exempt.
    """
    delivered = {frame.revision for frame in trace.change_events}
    failures = []
    for after, last in _gapless_ranges(trace):
        missing = [revision for revision in trace.expected_between(after, last) if revision not in delivered]
        if missing:
            message = (
                f"{len(missing)} revisions between {after} and {last} were never delivered, {missing[0]} the first"
            )
            failures.append(
                PropertyFailure(
                    message, next((frame for frame in trace.change_events if frame.revision > missing[0]), None)
                )
            )
    return failures


def resumable(trace: WatchTrace) -> list[PropertyFailure]:
    """Checks that the first change on each resumed connection is the first change to a watched key after the revision
    that it resumed from.
    """
    failures = []
    for segment in trace.segments:
        first = next((frame for frame in segment.frames if frame.kind == CHANGE), None)
        if segment.position is None or first is None:
            continue
        due = trace.expected_between(segment.position, first.revision)
        if not due or due[0] != first.revision:
            expected = due[0] if due else "nothing"
            message = f"resumed behind {segment.position}, it began with {first.revision}, not {expected}"
            failures.append(PropertyFailure(message, first))
    return failures


def bookmarkable(trace: WatchTrace) -> list[PropertyFailure]:
    failures = []
    for segment in trace.segments:
        last = segment.position or 0
        for frame in segment.frames:
            if frame.kind not in (CHANGE, PROGRESS):
                continue
            if frame.id != frame.revision:
                failures.append(
                    PropertyFailure(f"the {frame.kind} of revision {frame.revision} has the id {frame.id}", frame)
                )
            elif frame.id < last:
                failures.append(PropertyFailure(f"the id goes back from {last} to {frame.id}", frame))
            else:
                last = frame.id
    return failures


def progress(trace: WatchTrace) -> list[PropertyFailure]:
    """Checks on each connection that a progress notification arrives only after all changes up to its revision."""
    failures = []
    for segment in trace.segments:
        after, delivered = segment.first_position, set[int]()
        for frame in segment.frames:
            if frame.kind == CHANGE:
                delivered.add(frame.revision)
            elif frame.kind == PROGRESS and after is not None:
                missing = [
                    revision for revision in trace.expected_between(after, frame.revision) if revision not in delivered
                ]
                if missing:
                    message = f"a mark at {frame.revision} came before revision {missing[0]} was delivered"
                    failures.append(PropertyFailure(message, frame))
    return failures


def chained(trace: WatchTrace) -> list[PropertyFailure]:
    failures = []
    for segment in trace.segments:
        last = segment.position if segment.position is not None else segment.first_position
        for frame in segment.frames:
            if frame.kind in (CHANGE, PROGRESS) and frame.previous != last:
                message = f"the {frame.kind} of {frame.revision} follows {frame.previous}; the one before is {last}"
                failures.append(PropertyFailure(message, frame))
            if frame.kind == CHANGE:
                last = frame.revision
    return failures


def explicit(trace: WatchTrace) -> list[PropertyFailure]:
    """Checks that the watcher skipped revisions only after a correct `compacted` event had announced the gap."""
    failures = []
    position: int | None = None
    is_announced = True
    for segment in trace.segments:
        if segment.position != position and not (segment.position is None and is_announced):
            message = f"it goes on behind {segment.position}, not {position}, and nothing was compacted"
            failures.append(PropertyFailure(message, next(iter(segment.frames), None)))
        position, is_announced = segment.position, False
        for number, frame in enumerate(segment.frames):
            if frame.kind in (CHANGE, PROGRESS):
                position = frame.revision
                continue
            if frame.id != (COMPACTED_ID if frame.kind == COMPACTED else None):
                failures.append(PropertyFailure(f"{frame.kind} has the id {frame.id}", frame))
            if number != len(segment.frames) - 1:
                failures.append(PropertyFailure(f"something follows {frame.kind}", frame))
            if frame.kind == COMPACTED:
                is_announced = True
                if position is not None and frame.revision <= position + 1:
                    message = f"compacted at {position}, although {frame.revision} and what follows is there"
                    failures.append(PropertyFailure(message, frame))
    return failures


PROPERTIES: Sequence[Callable[[WatchTrace], list[PropertyFailure]]] = (
    ordered,
    unique,
    atomic,
    reliable,
    resumable,
    bookmarkable,
    progress,
    chained,
    explicit,
)


def violations(trace: WatchTrace) -> list[ConsistencyViolation]:
    """Returns the first few violations of each watch guarantee that was broken. Each violation includes the events that
    preceded it.
    """
    reported = []
    for check in PROPERTIES:
        failures = check(trace)
        for message, frame in failures[:_SHOWN_MAX]:
            reported.append(ConsistencyViolation(f"{trace.name}: {check.__name__}: {message}", _spans(trace, frame)))
        if len(failures) > _SHOWN_MAX:
            reported.append(
                ConsistencyViolation(f"{trace.name}: {check.__name__}: and {len(failures) - _SHOWN_MAX} more")
            )
    return reported


def _spans(trace: WatchTrace, wrong: WatchFrame | None) -> list[TimelineSpan]:
    """Returns the timeline spans for the offending watch event and the events before it. Each span lasts as long as the
    watcher waited for its event.
    """
    frames = [frame for segment in trace.segments for frame in segment.frames if frame.at_ns]
    index = next((index for index, frame in enumerate(frames) if frame is wrong), -1)
    return [
        TimelineSpan(
            trace.name,
            f"{after.kind} {after.revision}",
            format_changes(after.changes),
            before.at_ns,
            after.at_ns,
            after is wrong,
        )
        for before, after in pairwise(frames[max(0, index - _SHOWN_MAX) : index + 1])
    ]


def _gapless_ranges(trace: WatchTrace) -> list[tuple[int, int]]:
    """Returns (after, last) for each range of revisions that the watcher followed without an announced gap. `after` is
    exclusive and `last` inclusive.
    """
    ranges: list[tuple[int, int]] = []
    for segment in trace.segments:
        ids = [frame.revision for frame in segment.frames if frame.kind in (CHANGE, PROGRESS)]
        start = segment.first_position if segment.position is None else segment.position
        if start is None:
            continue
        if segment.position is None or not ranges:
            ranges.append((start, start))
        after, last = ranges[-1]
        ranges[-1] = after, max([last, *ids])
    return ranges
