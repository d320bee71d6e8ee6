"""Replays a history revision by revision. 100,000 operations take seconds.

The store reports which revision each write created and which one each read saw, and a watch of all keys reports what
each revision changed. So no search is needed:

- Each operation is replayed on the state of its revision, and must give the same output and the same changes.
- Revisions respect real time. A write that returned before another one was invoked has the smaller revision. A read
  sees every revision that any client had seen before the read began, minus the staleness that it allows. A
  linearizable read of existing keys without a lease or time to live need only see those that changed its keys.
- Each revision has one cause: a write, or the expiry of leases and times to live. An operation whose outcome is unknown
  creates at most one revision. A completed write that returned no revision creates exactly one that fits its output.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from bench.checkers.attribution import RevisionAttributor
from bench.checkers.history import Changes, RecordedOp, State
from bench.checkers.outputs import OutputChecker
from bench.checkers.replay import HistoryReplay
from bench.checkers.states import RevisionObservation, RevisionObservations, VersionedState
from bench.checkers.watches import CHANGE, WatchFrame


def check(
    operations: Sequence[RecordedOp],
    frames: Sequence[WatchFrame],
    initial: State | None = None,
    revision: int = 0,
    max_silent: int = 0,
) -> HistoryReplay:
    """Checks operations by their revisions. `frames` are the events that a watcher of all keys received, over all its
    connections. The history begins with the state `initial` at `revision`. Up to `max_silent` revisions may have
    changed only the store's internal keys.
    """
    from_replies = (
        RevisionObservation(op.returned_ns, _highest_revision(op), op)
        for op in operations
        if op.returned_ns is not None
    )
    from_watches = (
        RevisionObservation(frame.at_ns, frame.revision, None)
        for frame in frames
        if frame.kind == CHANGE and frame.at_ns
    )
    replay = HistoryReplay(
        VersionedState(initial or {}, revision), RevisionObservations(chain(from_replies, from_watches))
    )
    changes: dict[int, Changes] = {}
    for frame in frames:
        if frame.kind == CHANGE and len(frame.changes) > len(changes.get(frame.revision, ())):
            # Keep the largest version of the event. The watch checker reports watchers that received less.
            changes[frame.revision] = frame.changes
    RevisionAttributor(replay, operations, changes).find(max_silent)
    OutputChecker(replay).check(operations)
    return replay


def _highest_revision(operation: RecordedOp) -> int:
    """Returns the highest revision that the operation's reply reported."""
    return max([operation.revision or 0, *operation.versions.values()])
