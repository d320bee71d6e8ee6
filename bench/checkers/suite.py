"""Runs all revision-based checkers on the records of a store's clients, watchers and lock holders."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from bench.checkers import key_history, leases, locks, revisions, watches
from bench.checkers.history import HistoryResult, LockHold, RecordedOp
from bench.checkers.violations import ConsistencyViolation
from bench.checkers.watches import WatchTrace


def check_history(
    operations: Sequence[RecordedOp],
    traces: Sequence[WatchTrace],
    lock_holds: Sequence[LockHold] = (),
    late_ns_max: int | None = None,
    history_results: Sequence[HistoryResult] = (),
    max_silent: int = 0,
) -> list[ConsistencyViolation]:
    """Returns the violations in a history that began with an empty store.

    At least one watcher's trace must cover every key (`start` and `end` empty) from the first revision on. The
    `history` of the traces is filled in here. `late_ns_max` is how long a key may outlive its lease, or None to skip
    that check. Up to `max_silent` revisions may have changed only the store's internal keys.
    """
    full_traces = [trace for trace in traces if not trace.start and not trace.end]
    frames = [frame for trace in full_traces for segment in trace.segments for frame in segment.frames]
    replay = revisions.check(operations, frames, max_silent=max_silent)
    leases.check(replay, operations, late_ns_max)
    violations = [*replay.violations, *locks.check(lock_holds), *key_history.check(replay.states, history_results)]
    for trace in traces:
        violations += watches.violations(replace(trace, history=replay.changes))
    return violations
